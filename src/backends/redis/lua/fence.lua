-- Changes the fence of the application's own keys. The scripts of pawl_fence_lua check it.
--
-- KEYS[1]  the fence, a hash with the fields token, backend and at, the Unix time of its last seal
-- ARGV[1]  operation: seal, strictly seal, reset or remove
-- ARGV[2]  the token. For remove, the time that the last seal must be below.
-- ARGV[3]  for a seal, the URL scheme of the lock, or '' if unknown
--
-- Returns ok, local, stale or kept.
local fence_key, operation, token, backend = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
local stored_token, origin, at = unpack(redis.call('HMGET', fence_key, 'token', 'backend', 'at'))

if operation == 'remove' then
  if not tonumber(at) or tonumber(at) >= tonumber(ARGV[2]) then return 'kept' end
  redis.call('DEL', fence_key)
  return 'ok'
end

if operation == 'reset' then
  -- A migrating slot would not let the script create the key again after a DEL. So remove only this
  -- field; the others are overwritten below.
  redis.call('HDEL', fence_key, 'backend')
else
  stored_token = stored_token or redis.call('EXISTS', fence_key) == 0 and '0' or ''
  if not stored_token:find('^%d+$') then error('PAWLFENCE') end

  local is_local = {file = true, mem = true}
  if is_local[backend] and origin and not is_local[origin] then return 'local' end
  if tonumber(token) < tonumber(stored_token) then return 'stale' end
  if operation == 'strictly seal' and token == stored_token then return 'stale' end
  if backend ~= '' then redis.call('HSET', fence_key, 'backend', backend) end
end

local has_time, time = pcall(redis.call, 'TIME')
redis.call('HSET', fence_key, 'token', token, 'at', has_time and time[1] or '')
return 'ok'
