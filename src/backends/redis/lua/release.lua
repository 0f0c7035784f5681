-- Releases a grant and hands the lock over to the first waiter that is still connected.
-- With ARGV[3], cancels a request instead: removes it from the queue and releases any grant it has.
-- If the handover fails, the lock is deleted, so a missing permission cannot keep it held.
--
-- KEYS[1]  lock
-- KEYS[2]  queue
-- KEYS[3]  token counter
-- ARGV[1]  the grant to release, or the owner to cancel
-- ARGV[2]  the client's wall clock in milliseconds
-- ARGV[3]  only to cancel: holder info
--
-- Returns
--   RELEASE_DONE           if the lock was released
--   RELEASE_NOT_NOTIFIED   if it was released, but the user is not permitted to hand it over
--   RELEASE_NOT_HELD       if the caller did not hold it
--@include constants.lua
local lock_key, queue_key, counter_key = KEYS[1], KEYS[2], KEYS[3]
local caller, client_ms, cancelled_info = ARGV[1], ARGV[2], ARGV[3]

-- Fast path: there are no waiters, or the first two are connected. It avoids creating closures.
-- Falling through to the slow path at worst skips a token and causes a spurious wakeup.
if not cancelled_info then
  local try = redis.pcall
  local has_waiters = redis.call('EXISTS', queue_key) == 1
  if try('GETRANGE', lock_key, '0', tostring(GRANT_LAST_OFFSET)) == caller then
    if not has_waiters then
      redis.call('DEL', lock_key)
      return RELEASE_DONE
    end

    local waiters = try('ZRANGE', queue_key, '0', '1')
    local first, second = waiters[1], waiters[2]
    local token = try('INCR', counter_key)
    if token == 1 then try('DEL', counter_key) end -- INCR created the key.

    if first and type(token) == 'number' and token > MIN_SEEDED_TOKEN and token <= TOKEN_MAX then
      local channel_prefix = counter_key:match(PREFIX_PATTERN) .. RESP_CHANNEL_TAG
      local owner = first:sub(1, RESP_OWNER_LEN)

      -- Redis writes to clients in reverse order, so publish the urgent message last.
      local notified = not second or try('PUBLISH',
        channel_prefix .. second:sub(1, RESP_CLIENT_ID_LEN),
        MESSAGE_RETRY_AFTER .. ' ' .. tostring(HANDOVER_MS) .. ' ' .. second:sub(1, RESP_OWNER_LEN)
      ) == 1
      notified = notified and try('PUBLISH',
        channel_prefix .. first:sub(1, RESP_CLIENT_ID_LEN),
        MESSAGE_RETRY_NOW .. ' ' .. owner
      ) == 1

      if notified and try('ZREM', queue_key, first) == 1 then
        local holder_info = first:sub(MEMBER_INFO_FIRST)
        local value = string.format(TOKEN_FORMAT, token) .. ':' .. owner .. client_ms .. holder_info
        if not try('SET', lock_key, value, 'PX', tostring(HANDOVER_MS)).ok then
          redis.call('DEL', lock_key)
        end
        return RELEASE_DONE
      end
    end
  end
end

--@include primary.lua
--@include grant.lua
--@include leave.lua

local grant = read_grant(lock_key)
if cancelled_info then leave_queue(caller .. cancelled_info, grant) end

local holder = cancelled_info and grant:sub(VALUE_OWNER_FIRST) or grant
if holder == caller then return release_lock() end

require_primary()
return RELEASE_NOT_HELD
