-- Acquires a lock or joins its queue. A free lock goes to the first waiter that is still connected.
-- If the caller already owns the lock, as after a handover or a lost reply, its lease restarts.
-- A foreign key is never overwritten, so pawl and clients that use SET NX exclude each other.
--
-- KEYS[1]  lock
-- KEYS[2]  queue
-- KEYS[3]  token counter
-- ARGV[1]  request: OWNER TIME HOLDER_INFO
-- ARGV[2]  TTL in milliseconds
-- ARGV[3]  optional: MODE_JOIN, MODE_TRUST or MODE_JOIN_TRUST
--
-- Returns
--   token                                  if the lock was acquired
--   {remaining ms, position, lock value}   if it is busy. The queue position counts from 0, or is
--                                          POSITION_NONE or POSITION_DENIED.
--@include constants.lua
local lock_key, queue_key, counter_key = KEYS[1], KEYS[2], KEYS[3]
local request, ttl_ms, mode = ARGV[1], ARGV[2], ARGV[3]

-- Fast path: the lock is free and has no waiters. This inlines the common case of next_token(),
-- because creating closures is a large part of the cost of a call.
if redis.call('EXISTS', lock_key, queue_key) == 0 then
  local trusted = mode == MODE_TRUST or mode == MODE_JOIN_TRUST
  local info = not trusted and redis.call('INFO', 'replication')
  if trusted or (info:find(INFO_PRIMARY, 1, true) and info:find(INFO_NOT_PROMOTED, 1, true)) then
    local token = redis.call('INCR', counter_key)
    if token > MIN_SEEDED_TOKEN and token <= TOKEN_MAX then
      token = string.format(TOKEN_FORMAT, token)
      redis.call('SET', lock_key, token .. ':' .. request, 'PX', ttl_ms)
      return token
    end
    if token == 1 then redis.call('DEL', counter_key) end -- next_token() reseeds it below.
  end
end

local owner = request:sub(1, RESP_OWNER_LEN)
local value = redis.call('GET', lock_key)
local already_owned = value and value:sub(VALUE_OWNER_FIRST, VALUE_OWNER_LAST) == owner

-- Fast path: the caller accepts a handover. The handover did not check the server's identity.
if already_owned then
  local info = redis.call('INFO', 'replication')
  if info:find(INFO_PRIMARY, 1, true) and info:find(INFO_NOT_PROMOTED, 1, true) then
    redis.call('PEXPIRE', lock_key, ttl_ms)
    return value:sub(1, RESP_TOKEN_LEN)
  end
end

local caller = owner .. request:sub(REQUEST_INFO_FIRST) -- The caller as a queue member.

if not value or already_owned then
  local client_ms = request:sub(REQUEST_TIME_FIRST, REQUEST_TIME_LAST)
  --@include next_token.lua

  if already_owned then
    local stored_token = value:sub(1, RESP_TOKEN_LEN)
    local token = next_token(stored_token)
    if token == stored_token then
      redis.call('PEXPIRE', lock_key, ttl_ms)
    else
      redis.call('SET', lock_key, token .. ':' .. request, 'PX', ttl_ms)
    end
    return token
  end

  --@include queue.lua

  -- Find the first waiter that is still connected.
  local waiter = peek_queue()
  while waiter and waiter ~= caller do
    local receivers = notify(waiter, MESSAGE_RETRY_NOW)
    if not receivers or not dequeue(waiter) then
      waiter = nil -- A handover is not permitted, so the caller bypasses the queue.
      break
    end
    if receivers > 0 then break end
    waiter = peek_queue()
  end

  if not waiter or waiter == caller then
    local token = next_token()
    redis.call('SET', lock_key, token .. ':' .. request, 'PX', ttl_ms)
    if waiter and dequeue(caller) then schedule_retry(ttl_ms, caller) end
    return token
  end

  value = lock_value(increment_counter() or next_token(), waiter)
  redis.call('SET', lock_key, value, 'PX', HANDOVER_MS)
  schedule_retry(HANDOVER_MS, caller)
end

-- The lock is busy.
if mode ~= MODE_JOIN and mode ~= MODE_JOIN_TRUST then
  -- A replica may still have a lock that was released on the primary.
  if not redis.call('INFO', 'replication'):find(INFO_PRIMARY, 1, true) then error('PAWLREPLICA') end
  return {redis.call('PTTL', lock_key), POSITION_NONE, value}
end

-- Join the queue, unless the caller is already in it. `position` may become an error reply.
local position = redis.pcall('ZRANK', queue_key, caller)
if not position then
  local last = redis.pcall('ZRANGE', queue_key, -1, -1, 'WITHSCORES')
  local removal = redis.pcall('ZREM', queue_key, '') -- Checks that the caller can leave again.
  if last.err then
    position = last
  elseif type(removal) == 'table' then
    position = removal
  else
    local added = redis.pcall('ZADD', queue_key, 'NX', (last[2] or 0) + 1, caller)
    position = type(added) == 'number' and redis.call('ZRANK', queue_key, caller) or added
  end
end

if type(position) == 'number' then
  redis.call('PEXPIRE', queue_key, QUEUE_TTL_MS)
elseif position.err:find("can't run this command") or position.err:find('NOPERM')
    or position.err:find('ACL failure') then
  position = POSITION_DENIED
else
  return position
end
return {redis.call('PTTL', lock_key), position, value}
