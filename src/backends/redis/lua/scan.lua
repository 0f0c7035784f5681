-- Shows which slots of a semaphore are held. Changes nothing.
--
-- KEYS  the locks of the slots
--
-- Returns a string with one character per key: '1' if the lock is held, and otherwise '0'.
--@include constants.lua
--@include primary.lua

require_primary()
local held = {}
for i, key in ipairs(KEYS) do
  held[i] = redis.call('EXISTS', key) == 1 and '1' or '0'
end
return table.concat(held)
