-- Queue operations. The including script defines queue_key and counter_key.
--
-- They use pcall, so that locks work for a user without permissions for sorted sets. A migrating
-- cluster slot also refuses commands on a queue that the script has just emptied.

-- Publishes a message to the client of a queue member. Returns the number of receivers (0 if the
-- client has disconnected), or nil if PUBLISH is denied. A waiter that polls counts as a receiver.
local function notify(waiter, message)
  local channel_prefix = counter_key:match(PREFIX_PATTERN) .. RESP_CHANNEL_TAG
  local channel = channel_prefix .. waiter:sub(1, RESP_CLIENT_ID_LEN)
  local recipient = waiter:sub(1, RESP_OWNER_LEN)
  local receivers = redis.pcall('PUBLISH', channel, message .. ' ' .. recipient)
  if receivers == 1 then return 1 end

  local score = redis.pcall('ZSCORE', queue_key, waiter)
  if type(score) == 'string' and score % 1 ~= 0 then return 1 end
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
-- waiters on the way. Returns nil at the end of the queue or at the optional member `stop_at`, and
-- false if a permission is missing.
local function notify_next(position, message, stop_at)
  while true do
    local waiter = waiter_at(position)
    if not waiter or waiter == stop_at then return nil end

    local receivers = notify(waiter, message)
    if receivers and receivers > 0 then return waiter end
    if not receivers or not dequeue(waiter) then return false end
  end
end
