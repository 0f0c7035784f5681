-- Renews each lock that still has the given grant. Never creates a key.
--
-- KEYS[i]       lock
-- ARGV[2i - 1]  grant
-- ARGV[2i]      TTL in milliseconds. With the prefix '>', a longer TTL is kept.
--
-- Returns a string with one character per lock:
--   '1'  renewed
--   '0'  lost
--@include constants.lua
local results, any_lost = {}, false

for i, lock_key in ipairs(KEYS) do
  -- A key of another type counts as lost, and must not fail the rest of the batch.
  local grant = redis.pcall('GETRANGE', lock_key, '0', tostring(GRANT_LAST_OFFSET))
  if grant == ARGV[2 * i - 1] then
    local ttl_ms = ARGV[2 * i]
    if ttl_ms:sub(1, 1) == '>' then
      ttl_ms = math.max(tonumber(ttl_ms:sub(2)), redis.call('PTTL', lock_key))
    end
    local reply = redis.pcall('PEXPIRE', lock_key, ttl_ms)
    if type(reply) == 'table' then return reply end
    results[i] = '1'
  elseif type(grant) == 'table' and not grant.err:find('WRONGTYPE', 1, true) then
    return grant
  else
    results[i] = '0'
    any_lost = true
  end
end

-- A replica may lag, so only the primary can report a lock as lost.
if any_lost and not redis.call('INFO', 'replication'):find(INFO_PRIMARY, 1, true) then
  return redis.error_reply('PAWLREPLICA')
end
return table.concat(results)
