-- Changes the fence of the application's own keys. The scripts of pawl_fence_lua check it.
--
-- KEYS[1]  the fence, a hash
-- ARGV[1]  operation: seal or reset
-- ARGV[2]  token
-- ARGV[3]  for seal, the URL scheme of the lock, or '' if unknown.
--          For reset, the highest token that may be replaced.
--
-- Returns {answer, the fence's previous token}. The answer is ok, local, stale or missing.
local fence_key, operation, token = KEYS[1], ARGV[1], ARGV[2]
local stored_token, origin = unpack(redis.call('HMGET', fence_key, 'token', 'service'))

if operation == 'reset' then
  if not stored_token then return {'missing', ''} end
  if tonumber(stored_token) > tonumber(ARGV[3]) then return {'stale', stored_token} end
  redis.call('HDEL', fence_key, 'service')
else
  local service, is_local = ARGV[3], {file = true, mem = true}
  if is_local[service] and origin and not is_local[origin] then return {'local', stored_token} end
  if tonumber(token) < tonumber(stored_token or 0) then return {'stale', stored_token} end
  if service ~= '' then redis.call('HSET', fence_key, 'service', service) end
end

redis.call('HSET', fence_key, 'token', token)
return {'ok', stored_token or ''}
