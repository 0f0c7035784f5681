-- Acquires a lock or joins its queue. A free lock goes to the first waiter that is still connected.
-- If the caller already owns the lock, as after a handover or a lost reply, its lease restarts.
-- A foreign key is never overwritten, so pawl and clients that use SET NX exclude each other.
--
-- KEYS[1]  lock
-- KEYS[2]  queue
-- KEYS[3]  token counter
-- KEYS[4]  identity
-- ARGV[1]  request: OWNER TIME HOLDER_INFO
-- ARGV[2]  TTL in milliseconds
-- ARGV[3]  how to check the server's identity: a CHECK_ constant
-- ARGV[4]  optional: OPTION_ letters
--
-- Returns
--   token, and possibly a NOTE_ constant   if the lock was acquired
--   {remaining ms, position, lock value}   if it is busy. The queue position counts from 0, or is
--                                          POSITION_NONE or POSITION_DENIED.
--@include constants.lua
local lock_key, queue_key, counter_key = KEYS[1], KEYS[2], KEYS[3]
local request, ttl_ms, check = ARGV[1], ARGV[2], ARGV[3]

-- Fast path: the lock is free and has no waiters. This inlines the common case of next_token(),
-- because creating closures is a large part of the cost of a call.
if check ~= CHECK_FULL and redis.call('EXISTS', lock_key, queue_key) == 0 then
  local trusted = check == CHECK_NONE
  if not trusted then
    local allowed, info = pcall(redis.call, 'INFO', 'replication')
    trusted = allowed and info:find(INFO_PRIMARY, 1, true) and info:find(INFO_NOT_PROMOTED, 1, true)
  end

  if trusted then
    local token = redis.call('INCR', counter_key)
    if token > MIN_SEEDED_TOKEN and token <= TOKEN_MAX then
      token = string.format(TOKEN_FORMAT, token)
      redis.call('SET', lock_key, token .. ':' .. request, 'PX', ttl_ms)
      return token
    end
    if token == 1 then redis.call('DEL', counter_key) end -- INCR created the key.
  end
end

--@include primary.lua

local owner = request:sub(1, RESP_OWNER_LEN)
local value = redis.call('GET', lock_key)
local already_owned = value and value:sub(VALUE_OWNER_FIRST, VALUE_OWNER_LAST) == owner

-- A delayed duplicate of the request must not undo an extension of the lease.
if already_owned then ttl_ms = math.max(tonumber(ttl_ms), redis.call('PTTL', lock_key)) end

-- Fast path: the caller accepts a handover. The handover did not check the server's identity.
if already_owned and check ~= CHECK_FULL and redis.call('EXISTS', counter_key) == 1
    and require_primary():find(INFO_NOT_PROMOTED, 1, true) then
  redis.call('PEXPIRE', lock_key, ttl_ms)
  return value:sub(1, RESP_TOKEN_LEN)
end

local options = ARGV[4] or ''
local caller = owner .. request:sub(REQUEST_INFO_FIRST) -- The caller as a queue member.

if not value or already_owned then
  local identity_key = KEYS[4]
  local client_ms = request:sub(REQUEST_TIME_FIRST, REQUEST_TIME_LAST)
  --@include next_token.lua

  local token, note = next_token(value)
  if already_owned or redis.call('EXISTS', queue_key) == 0 then
    redis.call('SET', lock_key, token .. ':' .. request, 'PX', ttl_ms)
    return token .. note
  end

  --@include handover.lua

  -- If a handover is not permitted, the caller bypasses the queue.
  value = hand_over(token, caller)
  if not value then
    redis.call('SET', lock_key, token .. ':' .. request, 'PX', ttl_ms)
    if dequeue(caller) then schedule_retry(ttl_ms) end
    return token .. note
  end
end

-- A replica may still have a lock that was released on the primary.
if not options:find(OPTION_JOIN) then require_primary() end
--@include busy.lua
