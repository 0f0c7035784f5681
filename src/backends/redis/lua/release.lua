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
      local channel_prefix = counter_key:sub(1, PREFIX_LAST) .. RESP_CHANNEL_TAG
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

--@include next_token.lua
--@include queue.lua

local grant = redis.pcall('GETRANGE', lock_key, '0', tostring(GRANT_LAST_OFFSET))
if type(grant) == 'table' then
  if not grant.err:find('WRONGTYPE', 1, true) then return grant end
  grant = '' -- A key of another type is not the caller's lock.
end

local held, was_first
if cancelled_info then
  held = grant:sub(VALUE_OWNER_FIRST) == caller
  was_first = redis.pcall('ZRANK', queue_key, caller .. cancelled_info) == 0
  dequeue(caller .. cancelled_info)
else
  held = grant == caller
end

if not held then
  if not redis.call('INFO', 'replication'):find(INFO_PRIMARY, 1, true) then
    return redis.error_reply('PAWLREPLICA')
  end
  if was_first then schedule_retry(grant ~= '' and redis.call('PTTL', lock_key) or 0) end
  return RELEASE_NOT_HELD
end

local first, second = peek_queue()
while first do
  local receivers = notify(first, MESSAGE_RETRY_NOW)
  if not receivers or not dequeue(first) then
    redis.call('DEL', lock_key)
    return RELEASE_NOT_NOTIFIED
  end

  if receivers > 0 then
    local issued, token = pcall(function() return increment_counter() or next_token() end)
    if not issued then break end
    if redis.pcall('SET', lock_key, lock_value(token, first), 'PX', HANDOVER_MS).err then break end

    if second and notify(second, MESSAGE_RETRY_AFTER .. ' ' .. tostring(HANDOVER_MS)) == 0 then
      schedule_retry(HANDOVER_MS)
    end
    return RELEASE_DONE
  end
  first, second = peek_queue()
end

redis.call('DEL', lock_key)
return RELEASE_DONE
