-- Follows a delayed release, and tells the first waiter when the lock now expires.
--
-- KEYS[1]  lock
-- KEYS[2]  queue
-- KEYS[3]  token counter
--
-- Returns 0.
--@include constants.lua
local lock_key, queue_key, counter_key = KEYS[1], KEYS[2], KEYS[3]

--@include queue.lua

notify_next(0, MESSAGE_RETRY_AFTER .. ' ' .. math.max(redis.call('PTTL', lock_key), 0))
return 0
