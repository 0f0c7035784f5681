-- Breaks a lock, so that its holder cannot renew it. The holder may keep working until its lease
-- ends, so the caller holds the lock for that time, with a new token.
-- A key without a TTL is deleted.
--
-- KEYS[1]  lock
-- KEYS[2]  queue
-- KEYS[3]  token counter
-- ARGV[1]  request: OWNER TIME HOLDER_INFO
-- ARGV[2]  optional: '1' frees the lock immediately
--
-- Returns
--   {ms until the lock is free, old lock value}   if the lock was held
--   0                                             if it was free
--@include constants.lua
local lock_key, queue_key, counter_key = KEYS[1], KEYS[2], KEYS[3]
local request, immediate = ARGV[1], ARGV[2] == '1'
local client_ms = request:sub(REQUEST_TIME_FIRST, REQUEST_TIME_LAST)

--@include next_token.lua
--@include notify.lua

local value = redis.call('GET', lock_key)
local remaining_ms = redis.call('PTTL', lock_key)
if not value then
  if not redis.call('INFO', 'replication'):find(INFO_PRIMARY, 1, true) then
    return redis.error_reply('PAWLREPLICA')
  end
  return 0
end

if immediate or remaining_ms < 0 then
  redis.call('DEL', lock_key)
  local waiter = redis.pcall('ZRANGE', queue_key, 0, 0)[1]
  if waiter then notify(waiter, MESSAGE_RETRY_NOW) end
  return {0, value}
end

redis.call('SET', lock_key, next_token() .. ':' .. request, 'PX', math.max(remaining_ms, 1))
return {remaining_ms, value}
