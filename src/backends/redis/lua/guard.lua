-- Checks a fencing token against a resource's record, and applies the operation if it is accepted.
-- The rules are those of guard_check() in src/guard/rule.c. A rejected operation changes nothing.
-- Any Redis client can run this file as it is, so it must not use embed.py's directives.
--
-- KEYS[1]  the record, a hash
-- KEYS[2]  optional: the key that stores the default rule
-- KEYS[3]  optional: a data key of any type
-- ARGV[1]  operation: put, seal or reset
-- ARGV[2]  lock name. For reset, '' keeps the current name.
-- ARGV[3]  token. For reset, the new high-water mark.
-- ARGV[4]  sequence number without leading zeros, or 0 for none
-- ARGV[5]  rule: ge, gt, seq, or '' for the resource's rule
-- ARGV[6]  writer
-- ARGV[7]  lock service, or '' if unknown
-- ARGV[8]  '1' accepts a token that is more than a day ahead, and '0' does not. These may follow:
--            ' now=MICROSECONDS'  the caller's clock, for a server that refuses TIME in scripts
--            ' default=RULE'      the default rule, instead of KEYS[2]
-- ARGV[9]  for put, the data. With KEYS[3], a command, followed by its arguments without the key.
--          For reset, the reason.
--
-- Returns
--   OK, or the command's reply, if the operation is accepted
--   {reason, now, lock, token, seq, rule, used, written, by, at, service} if it is rejected.
--     The reason is stale, wrong-lock, damaged, no-token, rule, seq or no-record.
--     It is no-default if a new record needs the default rule and the call does not supply it.
local MAX_TOKEN = '9007199254740991' -- 2^53 - 1
local MAX_JUMP_US = 86400000000 -- One day.
local MICROSECONDS_FORMAT = '%s%06d'

local record_key, data_key = KEYS[1], KEYS[3]
local operation, lock, token, seq, rule = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local writer, service, options, payload = ARGV[6], ARGV[7], ARGV[8] or '0', ARGV[9]

local has_time, time = pcall(redis.call, 'TIME')
local now = has_time and MICROSECONDS_FORMAT:format(time[1], time[2]) or options:match(' now=(%d+)')
if not now then return redis.error_reply("ERR TIME is refused; add ' now=...' to ARGV[8]") end

-- Fast path: an ordinary put to an existing record with the rule ge. It avoids creating closures.
if operation == 'put' and seq == '0' and rule == '' and not data_key
    and #token == #MAX_TOKEN and not token:find('%D') then
  local stored_token, stored_lock, stored_rule, stored_used, stored_service =
    unpack(redis.call('HMGET', record_key, 'token', 'lock', 'rule', 'used', 'service'))
  if stored_lock == lock and stored_rule == 'ge' and stored_used == '1'
      and stored_service == service and #stored_token == #token and stored_token <= token
      and token - stored_token <= MAX_JUMP_US and token <= MAX_TOKEN then
    redis.call('HSET', record_key, 'data', payload, 'token', token, 'by', writer,
      'at', now, 'written', '1')
    return redis.status_reply('OK')
  end
end

local fields = redis.call('HMGET', record_key,
  'lock', 'token', 'seq', 'rule', 'used', 'written', 'by', 'at', 'service')
local stored_lock, stored_token, stored_seq, stored_rule, stored_used, stored_written,
  stored_writer, stored_at, stored_service = unpack(fields)
if not stored_token and redis.call('EXISTS', record_key) == 1 then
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
  if not payload then return redis.error_reply('ERR a reset needs a reason') end

  local log_field = 'reset:' .. redis.call('HINCRBY', record_key, 'resets', 1)
  local log_entry = now .. ' ' .. stored_token .. ' ' .. token .. '\n' .. payload .. '\n' .. writer
  redis.call('HSET', record_key, 'lock', lock ~= '' and lock or stored_lock, 'token', token,
    'seq', '0', 'used', '0', 'by', writer, 'at', now, 'service', '', log_field, log_entry)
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
  if rule == '' and KEYS[2] then rule = redis.call('GET', KEYS[2]) or 'ge' end
  if rule == '' then rule = options:match(' default=(%S*)') end
  if not rule then return reject('no-default') end
  if rule ~= 'ge' and rule ~= 'gt' and rule ~= 'seq' then return reject('rule') end
end

local is_put = operation == 'put'
local needs_seq, has_seq = is_put and rule == 'seq', seq ~= '0'
if needs_seq ~= has_seq or (has_seq and not seq:find('^[1-9]%d*$')) then return reject('seq') end

if not is_valid_token then return reject('damaged') end
local accept_jump = options:match('^%S*') == '1'
if not accept_jump and tonumber(token) > math.max(stored_token or 0, now) + MAX_JUMP_US then
  return reject('damaged')
end

-- Compare the token with the high-water mark.
local same_token = stored_token == token
if same_token then
  if is_put and rule == 'gt' and stored_used == '1' then return reject('stale') end
  if needs_seq and not is_greater(seq, stored_seq) then return reject('stale') end
elseif stored_token and is_greater(stored_token, token) then
  return reject('stale')
end

-- Update the record. With the same token, fields that the request does not set keep their values.
local used = is_put and '1' or '0'
if same_token then
  if not is_put then used = stored_used or '0' end
  if not needs_seq then seq = stored_seq end
  if service == '' then service = stored_service or '' end
end

if is_put and not data_key then
  redis.call('HSET', record_key, 'data', payload, 'lock', lock, 'token', token, 'seq', seq,
    'rule', rule, 'used', used, 'written', '1', 'by', writer, 'at', now, 'service', service)
  return redis.status_reply('OK')
end

redis.call('HSET', record_key, 'lock', lock, 'token', token, 'seq', seq, 'rule', rule,
  'used', used, 'written', stored_written or '0', 'by', writer, 'at', now, 'service', service)
if operation == 'seal' then return redis.status_reply('OK') end

-- Run the caller's command. unpack() raises an error if there are too many arguments.
local FIRST_COMMAND_ARG = 10
local called, reply = pcall(function()
  return redis.pcall(payload, data_key, unpack(ARGV, FIRST_COMMAND_ARG))
end)
if not called then reply = redis.error_reply('ERR ' .. tostring(reply)) end

-- Restore the record if the command failed.
if type(reply) == 'table' and reply.err then
  if stored_token then
    redis.call('HSET', record_key, 'token', stored_token, 'seq', stored_seq, 'used', stored_used,
      'by', stored_writer, 'at', stored_at, 'service', stored_service or '')
  else
    redis.call('DEL', record_key)
  end
end
return reply
