-- Deletes the lock if the caller owns it, and notifies the first waiter that is still subscribed.
-- A release has the same effect as an expiry, so it is safe on an instance that does not vote.
--
-- The lock is then reserved for that waiter for TURN_MS. A reservation can only refuse requests, so
-- instances that disagree about the first waiter cause a short delay at worst.
--
-- KEYS[1]  lock
-- KEYS[2]  queue of waiters
-- KEYS[3]  turn, which stores the reservation in the format of a lock value
-- KEYS[4]  metadata
-- KEYS[5]  long leases
-- ARGV[1]  prefix of the notification channels
-- ARGV[2]  'yes' if the instance keeps all data when it restarts, and 'no' otherwise
-- ARGV[3]  owner, or its first OWNER_PREFIX_LEN characters to match any attempt
-- ARGV[4]  optional queue member of the caller, which is removed unless ARGV[5] is given
-- ARGV[5]  optional score, with which the caller rejoins the queue after a failed attempt
--
-- Returns one of:
--   the proposal  the caller owned the lock
--   0             the caller did not own it
--   -1            the instance lost data, or the lock came from an old snapshot
--@include constants.lua
--@define OWNER_PADDING '0' * (RESP_OWNER_LEN - OWNER_PREFIX_LEN)

local lock_key, queue_key, turn_key, meta_key = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local leases_key = KEYS[5]
local channel_prefix, durable = ARGV[1], ARGV[2] == 'yes'
local owner, member, score = ARGV[3], ARGV[4], ARGV[5]

local stored = redis.call('MGET', lock_key, meta_key)
local grant, meta = (stored[1] or ''):sub(1, RESP_GRANT_LEN), stored[2]
local owned = grant:sub(OWNER_START, RESP_VALUE_OWNER_OFFSET + #owner) == owner
if owned then
  redis.call('DEL', lock_key)
  redis.call('ZREM', leases_key, lock_key)
end

-- Rejoining with the original score gives all instances the same order of waiters.
if owned and score then
  redis.call('ZADD', queue_key, 'NX', score, member)
  redis.call('PEXPIRE', queue_key, QUEUE_TTL_MS)
elseif member and not score then
  redis.call('ZREM', queue_key, member)
end

-- A grant ends the reservation, so a caller that owned the lock has no turn to give up. Another
-- client may have claimed the turn, but the first queued waiter takes precedence and overwrites
-- that claim below.
local turn = not owned and redis.call('GET', turn_key)
local had_turn = turn and turn:sub(OWNER_START, OWNER_PREFIX_END) == owner:sub(1, OWNER_PREFIX_LEN)
if had_turn then redis.call('DEL', turn_key) end

-- A waiter that leaves while the lock is free also passes the turn on.
if owned or (grant == '' and (had_turn or (member and not turn))) then
  while true do
    local waiter = redis.call('ZRANGE', queue_key, '0', '0')[1]
    if not waiter then break end

    local released = owned and grant:sub(OWNER_START)
      or (owner .. OWNER_PADDING):sub(1, RESP_OWNER_LEN)
    local next_owner = waiter:sub(1, RESP_OWNER_LEN)
    local receivers = redis.pcall('PUBLISH', channel_prefix .. waiter:sub(1, RESP_CLIENT_ID_LEN),
      MESSAGE_RETRY_NOW .. ' ' .. released .. ' ' .. next_owner)

    -- Without permission to publish, the waiters find the free lock by polling.
    if type(receivers) ~= 'number' then break end

    redis.call('ZREM', queue_key, waiter)
    if receivers > 0 then
      turn = ZERO_TOKEN .. ':' .. next_owner .. ZERO_TIME .. waiter:sub(RESP_OWNER_LEN + 1)
      redis.call('SET', turn_key, turn, 'PX', TURN_MS)
      break
    end
  end
end

-- Accept the same instances as check_voter.lua and STEP_TRUST. The voting delay needs no check,
-- because all locks are then from before the cutoff.
if not meta or #meta ~= META_LEN then return -1 end

local replication = redis.call('INFO', 'replication')
local repl_id = meta:sub(META_REPL_ID_OFFSET + 1, META_REPL_ID_END)
if not replication:find('master_replid:' .. repl_id, 1, true) then
  local run_id = redis.call('INFO', 'server'):match('run_id:(%x+)')
  local restarted = run_id ~= meta:sub(META_RUN_ID_OFFSET + 1, META_RUN_ID_END)
  if (restarted and not durable) or not replication:find(NOT_PROMOTED, 1, true) then return -1 end
end
if not owned then return 0 end

--@include parse_proposal.lua
return proposal or -1
