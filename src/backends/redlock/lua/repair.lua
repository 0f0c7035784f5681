-- Stores locks that the client holds on a quorum of other instances, unless they are busy here.
--
-- Each lock receives a new proposal, as in acquire.lua. commit.lua therefore does not confirm it
-- until the client has excluded every other token up to that proposal. See repair.h.
--
-- KEYS[1]     metadata
-- KEYS[2i]    lock i, counting from 1
-- KEYS[2i+1]  its token counter
-- ARGV[3i-2]  value of lock i without the token: owner, time and holder info
-- ARGV[3i-1]  its remaining time in milliseconds
-- ARGV[3i]    its token
--
-- Returns one of:
--   an array with the proposal for each lock, or 0 if the lock is busy
--   a reply of check_voter.lua
--@include constants.lua
--@define KEY_MISSING -2

local meta_key, epoch = KEYS[1], ''
--@include check_voter.lua

local cutoff = tonumber(string.sub(meta, META_CUTOFF_OFFSET + 1, META_CUTOFF_END))
local proposals = {}

for i = 1, (#KEYS - 1) / 2 do
  local lock_key, counter_key = KEYS[2 * i], KEYS[2 * i + 1]
  local value, ttl, token = ARGV[3 * i - 2], tonumber(ARGV[3 * i - 1]), tonumber(ARGV[3 * i])
  --@include read_grant.lua
  local owned = string.sub(grant, OWNER_START) == string.sub(value, 1, RESP_OWNER_LEN)
  local proposal = owned and tonumber(string.sub(grant, 1, RESP_TOKEN_LEN)) or 0
  local free = redis.call('PTTL', lock_key) == KEY_MISSING

  -- A proposal up to the cutoff comes from an old snapshot, and can never be confirmed.
  if free or (owned and proposal <= cutoff) then
    local counter = redis.call('GET', counter_key)
    counter = counter and math.max(tonumber(counter), base) or floor
    proposal = math.max(counter + 1, token)
    if proposal >= TOKEN_LIMIT then error('PAWLEXHAUSTED') end

    local proposal_text = string.format(TOKEN_FORMAT, proposal)
    if proposal > floor then
      floor = proposal
      redis.call('SETRANGE', meta_key, META_FLOOR_OFFSET, proposal_text)
    end
    redis.call('SET', counter_key, proposal_text, 'PX', COUNTER_TTL_MS)
    redis.call('SET', lock_key, proposal_text .. ':' .. value, 'PX', ttl)
  end

  -- pawl who must report the token, and not this higher proposal.
  if proposal > token then
    redis.call('SETRANGE', lock_key, RESP_VALUE_OWNER_OFFSET + #value,
      string.char(0) .. string.format(TOKEN_FORMAT, token))
  end
  proposals[i] = proposal
end
return proposals
