-- Reads one or more locks and their queues.
--
-- KEYS[2i-1]  lock i, counting from 1
-- KEYS[2i]    its queue of waiters
--
-- Returns {lock value, remaining ms, queue members} for each lock. A key of the wrong type yields
-- an error in its element.
local entries = {}
for i = 1, #KEYS / 2 do
  local lock_key, queue_key = KEYS[2 * i - 1], KEYS[2 * i]
  entries[i] = {
    redis.pcall('GET', lock_key),
    redis.call('PTTL', lock_key),
    redis.pcall('ZRANGE', queue_key, '0', '-1'),
  }
end
return entries
