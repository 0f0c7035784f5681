-- Queue operations. They use pcall so that locks still work for a user without permissions for
-- sorted sets. The including script defines queue_key, counter_key and client_ms.
--@include notify.lua

-- Returns the first two waiters. Either may be nil.
local function peek_queue()
  local waiters = redis.pcall('ZRANGE', queue_key, '0', '1')
  return waiters[1], waiters[2]
end

-- Returns false if the server refuses the command.
local function dequeue(waiter)
  return type(redis.pcall('ZREM', queue_key, waiter)) == 'number'
end

-- Makes the first waiter retry after delay_ms, in case the lock expires without a release.
-- Removes disconnected waiters on the way. Stops at the optional member `except`.
local function schedule_retry(delay_ms, except)
  local waiter = peek_queue()
  while waiter and waiter ~= except
      and notify(waiter, MESSAGE_RETRY_AFTER .. ' ' .. delay_ms) == 0 and dequeue(waiter) do
    waiter = peek_queue()
  end
end

local function lock_value(token, waiter)
  return token .. ':' .. waiter:sub(1, RESP_OWNER_LEN) .. client_ms .. waiter:sub(MEMBER_INFO_FIRST)
end
