-- Checks a fencing token against a resource's record, and applies the operation if it is accepted.
-- The rules are those of guard_check() in src/guard/rule.c. A rejected operation changes nothing.
-- The protocol tests run this file as it is, so it must not use embed.py's directives.
--
-- KEYS[1]  the record, a hash
-- ARGV[1]  operation: put, seal or reset
-- ARGV[2]  lock name. A reset does not use it.
-- ARGV[3]  token. For reset, the new high-water mark.
-- ARGV[4]  rule: ge, gt, or '' for the resource's rule, which is ge for a new one
-- ARGV[5]  writer
-- ARGV[6]  the lock's URL scheme, or '' if unknown
-- ARGV[7]  '1' accepts a token that is more than a day ahead, and '0' does not. These may follow:
--            ' now=MICROSECONDS'  the caller's clock, for a server that refuses TIME in scripts
--            ' keep=MILLISECONDS' the record expires after this time
-- ARGV[8]  for put, the data.
--
-- Returns
--   OK if the operation is accepted
--   {reason, now, lock, token, rule, used, written, by, at, service} if it is rejected.
--     The reason is stale, wrong-lock, local, damaged, no-token, rule or no-record.
local MAX_TOKEN = '9007199254740991' -- 2^53 - 1
local MAX_JUMP_US = 86400000000 -- One day.
local MICROSECONDS_FORMAT = '%s%06d'

local record_key = KEYS[1]
local operation, lock, token, rule = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
local writer, service, options, payload = ARGV[5], ARGV[6], ARGV[7] or '0', ARGV[8]

local has_time, time = pcall(redis.call, 'TIME')
local now = has_time and MICROSECONDS_FORMAT:format(time[1], time[2]) or options:match(' now=(%d+)')
if not now then return redis.error_reply("ERR TIME is refused; add ' now=...' to ARGV[7]") end
local keep_ms = options:match(' keep=(%d+)')

-- Fast path: an ordinary put to an existing record with the rule ge. It avoids creating closures.
if operation == 'put' and rule == '' and not keep_ms
    and #token == #MAX_TOKEN and not token:find('%D') then
  local stored_token, stored_lock, stored_rule, stored_used, stored_service =
    unpack(redis.call('HMGET', record_key, 'token', 'lock', 'rule', 'used', 'service'))
  if stored_lock == lock and stored_rule == 'ge' and stored_used == '1'
      and (service == '' or service == stored_service)
      and #stored_token == #token and stored_token <= token
      and token - stored_token <= MAX_JUMP_US and token <= MAX_TOKEN then
    redis.call('HSET', record_key, 'data', payload, 'token', token, 'by', writer,
      'at', now, 'written', '1')
    return redis.status_reply('OK')
  end
end

local fields = redis.call('HMGET', record_key,
  'lock', 'token', 'rule', 'used', 'written', 'by', 'at', 'service')
local stored_lock, stored_token, stored_rule, stored_used, stored_written,
  _, _, stored_service = unpack(fields)
local is_record = stored_token and (stored_rule == 'ge' or stored_rule == 'gt')
if not is_record and redis.call('EXISTS', record_key) == 1 then
  return redis.error_reply('PAWLRECORD')
end

local function reject(reason)
  local reply = {reason, now}
  for _, field in ipairs(fields) do reply[#reply + 1] = field or '' end
  return reply
end

-- Compares decimal strings. Converting them to Lua numbers could lose digits.
local function is_greater(left, right)
  return #left > #right or (#left == #right and left > right)
end

local is_valid_token = token:find('^[1-9]%d*$') and not is_greater(token, MAX_TOKEN)

if operation == 'reset' then
  if not stored_token then return reject('no-record') end
  if not is_valid_token then return reject('damaged') end

  redis.call('HSET', record_key, 'token', token, 'used', '0', 'by', writer, 'at', now,
    'service', '')
  return redis.status_reply('OK')
end

-- Validate the request.
if operation ~= 'put' and operation ~= 'seal' then
  return redis.error_reply('ERR the operation must be put, seal or reset')
end
if token == '' or token == '0' then return reject('no-token') end
if stored_token then
  if stored_lock ~= lock then return reject('wrong-lock') end
  if rule ~= '' and rule ~= stored_rule then return reject('rule') end
  rule = stored_rule
else
  if rule == '' then rule = 'ge' end
  if rule ~= 'ge' and rule ~= 'gt' then return reject('rule') end
end

if not is_valid_token then return reject('damaged') end
local accept_jump = options:match('^%S*') == '1'
if not accept_jump and tonumber(token) > math.max(stored_token or 0, now) + MAX_JUMP_US then
  return reject('damaged')
end

local IS_LOCAL = {file = true, mem = true}
stored_service = stored_service or ''
if IS_LOCAL[service] and stored_service ~= '' and not IS_LOCAL[stored_service] then
  return reject('local')
end

-- Compare the token with the high-water mark.
local is_put = operation == 'put'
local same_token = stored_token == token
if same_token then
  if is_put and rule == 'gt' and stored_used == '1' then return reject('stale') end
elseif stored_token and is_greater(stored_token, token) then
  return reject('stale')
end

-- Update the record. A seal does not let a token write again, and the last known service stays.
local used = is_put and '1' or '0'
if same_token and not is_put then used = stored_used or '0' end
if service == '' then service = stored_service end

if is_put then
  redis.call('HSET', record_key, 'data', payload, 'lock', lock, 'token', token,
    'rule', rule, 'used', used, 'written', '1', 'by', writer, 'at', now, 'service', service)
else
  redis.call('HSET', record_key, 'lock', lock, 'token', token, 'rule', rule,
    'used', used, 'written', stored_written or '0', 'by', writer, 'at', now, 'service', service)
end
if keep_ms then redis.call('PEXPIRE', record_key, keep_ms) end
return redis.status_reply('OK')
