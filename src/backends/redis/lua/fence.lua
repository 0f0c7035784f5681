-- Changes the fence of the application's own keys. The scripts of pawl_fence_lua check it.
--
-- KEYS[1]  the fence, a hash
-- ARGV[1]  operation: seal or reset
-- ARGV[2]  token
-- ARGV[3]  for seal, where the lock is: local, server or unknown.
--          For reset, the highest token that may be replaced.
--
-- Returns {answer, the fence's previous token}. The answer is ok, local, stale or missing.
local fence_key, operation, token = KEYS[1], ARGV[1], ARGV[2]
local stored_token, saw_server = unpack(redis.call('HMGET', fence_key, 'token', 'saw_server'))

if operation == 'reset' then
  if not stored_token then return {'missing', ''} end
  if tonumber(stored_token) > tonumber(ARGV[3]) then return {'stale', stored_token} end
  redis.call('HDEL', fence_key, 'saw_server')
else
  local origin = ARGV[3]
  if origin == 'local' and saw_server then return {'local', stored_token} end
  if tonumber(token) < tonumber(stored_token or 0) then return {'stale', stored_token} end
  if origin == 'server' then redis.call('HSET', fence_key, 'saw_server', 1) end
end

redis.call('HSET', fence_key, 'token', token)
return {'ok', stored_token or ''}
