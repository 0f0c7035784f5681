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
--@include primary.lua
--@include grant.lua

-- A replica may lag, and may be writable. It could then confirm a lock that the primary has granted
-- to another client.
require_primary()

local results = {}
for i, lock_key in ipairs(KEYS) do
  if read_grant(lock_key) == ARGV[2 * i - 1] then
    local ttl_ms = ARGV[2 * i]
    if ttl_ms:sub(1, 1) == '>' then
      ttl_ms = math.max(tonumber(ttl_ms:sub(2)), redis.call('PTTL', lock_key))
    end
    local reply = redis.pcall('PEXPIRE', lock_key, ttl_ms)
    if type(reply) == 'table' then return reply end
    results[i] = '1'
  else
    results[i] = '0'
  end
end
return table.concat(results)
