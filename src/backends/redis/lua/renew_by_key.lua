-- Renews one reader while a cluster migration has separated the keys of its lock (see group.lua).
-- The client calls the script once for each step, with that step's key:
--
--   1  lock      extends the group, and reads its time
--   2  leases    extends the reader's lease
--   3  lock      extends the group again, in case another reader shortened it before step 2
--   4  readers   checks the grant. A new group clears this key, so all steps saw the same group.
--
-- No step shortens a lease, so an interrupted renewal is safe.
--
-- KEYS[1]  the key of the step
-- ARGV[1]  grant
-- ARGV[2]  TTL in milliseconds. The prefix '>' is ignored.
-- ARGV[3]  which key it is: 'lock', 'leases' or 'readers'
-- ARGV[4]  the result of the previous step
--
-- Returns
--   the group's time   if the renewal continues
--   '1'                if the lease was renewed
--   '0'                if it is lost
--@include constants.lua
local key, caller, kind, now = KEYS[1], ARGV[1], ARGV[3], tonumber(ARGV[4])
local owner = caller:sub(VALUE_OWNER_FIRST)
local ttl_ms = tonumber(ARGV[2]:match('%d+'))
local remaining_ms = redis.call('PTTL', key)
local key_ttl_ms = math.max(ttl_ms, remaining_ms)

if kind == 'lock' then
  local value = redis.call('GET', key)
  local ends_at = value and value:match(GROUP_PATTERN)
  if not ends_at then return '0' end

  now = ends_at - remaining_ms
  local grant = string.format(GROUP_FORMAT, value:sub(1, RESP_TOKEN_LEN), now + key_ttl_ms)
  redis.call('SET', key, grant .. value:sub(RESP_GRANT_LEN + 1), 'PX', key_ttl_ms)
  return now
end

if kind == 'leases' then
  local ends_at = tonumber(redis.call('ZSCORE', key, owner))
  if not ends_at or ends_at <= now then return '0' end

  redis.call('PEXPIRE', key, key_ttl_ms)
  redis.call('ZADD', key, math.max(ends_at, now + ttl_ms), owner)
  return now
end

local value = redis.call('HGET', key, owner)
if not value or value:sub(1, RESP_GRANT_LEN) ~= caller then return '0' end

redis.call('PEXPIRE', key, key_ttl_ms)
return '1'
