-- Shows which slots of a semaphore this instance has granted. Changes nothing.
--
-- KEYS[1]  the lock of the first slot; the others append '#' and their number
-- ARGV[1]  the number of slots
--
-- Returns a string with one character per slot, starting at 0: '1' if it is held, and otherwise '0'.
local held = {}
for slot = 0, tonumber(ARGV[1]) do
  local key = slot == 1 and KEYS[1] or KEYS[1] .. '#' .. slot
  held[slot + 1] = redis.call('PTTL', key) == -2 and '0' or '1'
end
return table.concat(held)
