-- Shows which slots of a semaphore are held. Changes nothing.
--
-- KEYS  the locks of the slots
--
-- Returns a string with one character per key: '1' if the lock is held, and otherwise '0'.
--@include constants.lua
--@include primary.lua

require_primary()
local keys, call, zero = KEYS, redis.call, string.byte('0')
local digits = {}
for i = 1, #keys do
  digits[i] = zero + call('EXISTS', keys[i])
end
return string.char(unpack(digits))
