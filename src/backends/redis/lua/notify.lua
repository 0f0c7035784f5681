-- Publishes a message to the client of a queue member. The including script defines counter_key.
-- Returns the number of receivers (0 if the client has disconnected), or nil if PUBLISH is denied.
local function notify(waiter, message)
  local channel_prefix = counter_key:sub(1, PREFIX_LAST) .. RESP_CHANNEL_TAG
  local channel = channel_prefix .. waiter:sub(1, RESP_CLIENT_ID_LEN)
  local recipient = waiter:sub(1, RESP_OWNER_LEN)
  local receivers = redis.pcall('PUBLISH', channel, message .. ' ' .. recipient)
  return type(receivers) == 'number' and receivers or nil
end
