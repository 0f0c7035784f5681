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

local proposals = {}

for i = 1, (#KEYS - 1) / 2 do
  local lock_key, counter_key = KEYS[2 * i], KEYS[2 * i + 1]
  local value, ttl, token = ARGV[3 * i - 2], tonumber(ARGV[3 * i - 1]), tonumber(ARGV[3 * i])
  local owner = string.sub(value, 1, RESP_OWNER_LEN)
  --@include read_grant.lua
  --@include parse_proposal.lua
  local free = redis.call('PTTL', lock_key) == KEY_MISSING

  if free or (owned and not proposal) then
    local counter, hint = redis.call('GET', counter_key), token
    --@include parse_counter.lua
    --@include propose.lua
    proposal = proposed
  end

  if proposal then
    --@include record_token.lua
  end
  proposals[i] = proposal or 0
end
return proposals
