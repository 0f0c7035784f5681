-- Grants the lock on this instance if it is free, and proposes a token.
--
-- KEYS[1]  lock
-- KEYS[2]  token counter of the lock
-- KEYS[3]  metadata
-- KEYS[4]  queue of waiters
-- KEYS[5]  turn, which reserves the lock for a waiter that was notified or has claimed it
-- KEYS[6]  long leases
-- ARGV[1]  lock value without the token: owner, time and holder info
-- ARGV[2]  TTL in milliseconds
-- ARGV[3]  hint, the lowest token to propose
-- ARGV[4]  epoch
-- ARGV[5]  optional queue member, which is added if the lock is busy, or CLAIM_TURN
-- ARGV[6]  score of the queue member
--
-- Returns one of:
--   REPLY_GRANTED .. token                          the lock was granted
--   REPLY_GRANTED .. token .. ' ' .. remaining ms   this owner already had the lock
--   {counter, remaining ms, position, lock value}   the lock is busy (position -1 if not queued)
--   a reply of check_voter.lua
--@include constants.lua
--@define HINT_TOLERANCE 2**20

local lock_key, counter_key, meta_key = KEYS[1], KEYS[2], KEYS[3]
local queue_key, turn_key, leases_key = KEYS[4], KEYS[5], KEYS[6]
local value, ttl, epoch, member = ARGV[1], ARGV[2], ARGV[4], ARGV[5]
--@include check_voter.lua

local holder, holder_key = redis.call('GET', lock_key), lock_key
local stored = redis.call('MGET', counter_key, turn_key)
local counter, turn = stored[1], stored[2]

local grant = holder
local owned = grant and grant:sub(OWNER_START, RESP_GRANT_LEN) == value:sub(1, RESP_OWNER_LEN)
--@include parse_proposal.lua
if owned and not proposal then holder = nil end -- An invalid proposal is replaced.

-- A lock that is reserved for another waiter counts as held.
local must_yield = turn
  and turn:sub(OWNER_START, OWNER_PREFIX_END) ~= value:sub(1, OWNER_PREFIX_LEN)
if must_yield and not holder then holder, holder_key = turn, turn_key end

--@include parse_counter.lua

if holder then
  local remaining_ms = redis.call('PTTL', holder_key)
  if proposal then
    return REPLY_GRANTED .. string.sub(holder, 1, RESP_TOKEN_LEN) .. ' ' .. remaining_ms
  end

  local position = -1
  if member == CLAIM_TURN then
    -- A client that releases and asks again is faster than a waiter that polls, so a starving
    -- waiter claims the next turn. The claim is short and each poll renews it, so the claim of a
    -- dead waiter ends soon.
    if not must_yield then redis.call('SET', turn_key, ZERO_TOKEN .. ':' .. value, 'PX', TURN_MS) end
  elseif member then
    redis.call('ZADD', queue_key, 'NX', ARGV[6], member)
    redis.call('PEXPIRE', queue_key, tostring(QUEUE_TTL_MS))
    position = redis.call('ZRANK', queue_key, member)
  end
  return {string.format('%d', counter), remaining_ms, position, holder}
end

-- Any hint is safe, but one far above both the floor and the clock would waste the token range.
local hint = tonumber(ARGV[3])
if hint > floor + HINT_TOLERANCE and hint > (now_ms + DAY_MS) * 1000 then hint = 0 end

--@include propose.lua
if turn then redis.call('DEL', turn_key) end
if member then redis.call('ZREM', queue_key, member) end

local longest_ttl = tonumber(string.sub(meta, META_TTL_OFFSET + 1, META_TTL_END))
--@include record_lease.lua
return REPLY_GRANTED .. proposed_text
