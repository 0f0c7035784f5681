-- Follows a delayed release, and tells the first waiter that is still subscribed when the lock now
-- expires.
--
-- KEYS[1]  lock
-- KEYS[2]  queue of waiters
-- ARGV[1]  prefix of the notification channels
--
-- Returns 0.
--@include constants.lua

local message = MESSAGE_RETRY_AFTER .. ' ' .. math.max(redis.call('PTTL', KEYS[1]), 0)
while true do
  local waiter = redis.call('ZRANGE', KEYS[2], '0', '0')[1]
  if not waiter then return 0 end

  local channel = ARGV[1] .. waiter:sub(1, RESP_CLIENT_ID_LEN)
  local receivers = redis.pcall('PUBLISH', channel, message .. ' ' .. waiter:sub(1, RESP_OWNER_LEN))
  if receivers ~= 0 then return 0 end

  redis.call('ZREM', KEYS[2], waiter)
end
