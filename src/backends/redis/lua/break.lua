-- Breaks a lock, so that its holder cannot renew it. The holder may keep working until its lease
-- ends, so the caller holds the lock for that time, with a new token.
-- A detached lock or a key without a TTL is deleted. A shared lock ends for all of its readers.
--
-- KEYS[1]  lock
-- KEYS[2]  queue
-- KEYS[3]  token counter
-- KEYS[4]  identity
-- ARGV[1]  request: OWNER TIME HOLDER_INFO
-- ARGV[2]  optional: '1' frees the lock immediately
--
-- Returns
--   {ms until the lock is free, old lock value}   if the lock was held
--   0                                             if it was free
--@include constants.lua
--@constants ../../../base/holder_info.h
local lock_key, queue_key, counter_key, identity_key = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local request, immediate = ARGV[1], ARGV[2] == '1'
local client_ms = request:sub(REQUEST_TIME_FIRST, REQUEST_TIME_LAST)
local options = OPTION_KEEP_RULE

--@include primary.lua
--@include next_token.lua
--@include queue.lua

local value = redis.call('GET', lock_key)
local remaining_ms = redis.call('PTTL', lock_key)
if not value then
  require_primary()
  return 0
end

-- Another client's lock looks like any other string, so this key may hold an application's data.
if not value:find(GRANT_PATTERN) then error('PAWLFOREIGN') end

local detached = value:find(HOLDER_INFO_DETACHED, 1, true) == RESP_VALUE_INFO_OFFSET + 1
if immediate or detached or remaining_ms < 0 then
  redis.call('DEL', lock_key)
  notify_next(0, MESSAGE_RETRY_NOW)
  return {0, value}
end

redis.call('SET', lock_key, next_token() .. ':' .. request, 'PX', math.max(remaining_ms, 1))
return {remaining_ms, value}
