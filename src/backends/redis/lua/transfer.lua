-- Passes a lock to another owner, with a new token. Waiters keep their places. If the caller already
-- owns the lock, as after a lost reply, its lease restarts.
--
-- KEYS     as for acquire.lua with one lock
-- ARGV[1]  request: OWNER TIME HOLDER_INFO
-- ARGV[2]  TTL in milliseconds
-- ARGV[3]  the request ID of the owner to replace
-- ARGV[4]  optional: OPTION_ letters
--
-- Returns
--   token, and possibly a NOTE_ constant   if the caller owns the lock
--   0                                      if neither owner has it
--@include constants.lua
local lock_key, queue_key, counter_key, identity_key = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local request, ttl_ms, replaced, options = ARGV[1], ARGV[2], ARGV[3], ARGV[4] or ''
local client_ms = request:sub(REQUEST_TIME_FIRST, REQUEST_TIME_LAST)

--@include primary.lua
--@include grant.lua
--@include next_token.lua
--@include queue.lua

require_primary()
local grant = read_grant(lock_key)
local already_owned = grant:sub(VALUE_OWNER_FIRST) == request:sub(1, RESP_OWNER_LEN)
if not already_owned and grant:sub(-#replaced) ~= replaced then return 0 end

-- A delayed duplicate of the request must not undo an extension of the lease.
if already_owned then ttl_ms = math.max(tonumber(ttl_ms), redis.call('PTTL', lock_key)) end

local token, note = next_token(already_owned and grant)
redis.call('SET', lock_key, token .. ':' .. request, 'PX', ttl_ms)
notify_next(0, MESSAGE_RETRY_AFTER .. ' ' .. ttl_ms)
return token .. note
