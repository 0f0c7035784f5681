-- Queue operations. The including script defines lock_key, queue_key, counter_key and client_ms.
--
-- They use pcall, so that locks work for a user without permissions for sorted sets. A migrating
-- cluster slot also refuses commands on a queue that the script has just emptied.

-- Publishes a message to the client of a queue member. Returns the number of receivers (0 if the
-- client has disconnected), or nil if PUBLISH is denied.
local function notify(waiter, message)
  local channel_prefix = counter_key:match(PREFIX_PATTERN) .. RESP_CHANNEL_TAG
  local channel = channel_prefix .. waiter:sub(1, RESP_CLIENT_ID_LEN)
  local recipient = waiter:sub(1, RESP_OWNER_LEN)
  local receivers = redis.pcall('PUBLISH', channel, message .. ' ' .. recipient)
  return type(receivers) == 'number' and receivers or nil
end

-- Returns the waiter at a position that counts from 0, or nil.
local function waiter_at(position)
  return redis.pcall('ZRANGE', queue_key, position, position)[1]
end

-- Returns false if the server refuses the command.
local function dequeue(waiter)
  return type(redis.pcall('ZREM', queue_key, waiter)) == 'number'
end

-- Notifies the first connected waiter at or after `position`, and returns it. Removes disconnected
-- waiters on the way. Returns nil at the end of the queue or at the optional member `caller`, and
-- false if a permission is missing.
local function notify_next(position, message, caller)
  while true do
    local waiter = waiter_at(position)
    if not waiter or waiter == caller then return nil end

    local receivers = notify(waiter, message)
    if receivers and receivers > 0 then return waiter end
    if not receivers or not dequeue(waiter) then return false end
  end
end

-- Makes the first waiter retry after delay_ms, in case the lock expires without a release.
local function schedule_retry(delay_ms, caller)
  notify_next(0, MESSAGE_RETRY_AFTER .. ' ' .. delay_ms, caller)
end

local function lock_value(token, waiter)
  return token .. ':' .. waiter:sub(1, RESP_OWNER_LEN) .. client_ms .. waiter:sub(MEMBER_INFO_FIRST)
end

-- Reserves the lock for the first connected waiter ahead of `caller`, and returns the new lock
-- value. Returns nil if there is no such waiter, and false if a permission is missing.
local function hand_over(token, caller)
  local waiter = notify_next(0, MESSAGE_RETRY_NOW, caller)
  if not waiter then return waiter end

  local value = lock_value(token, waiter)
  if not dequeue(waiter) or redis.pcall('SET', lock_key, value, 'PX', HANDOVER_MS).err then
    return false
  end
  schedule_retry(HANDOVER_MS, caller)
  return value
end
