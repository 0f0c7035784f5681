-- Renews the lease of one reader. Never revives an expired lease.
--
-- KEYS[1..3]  lock, leases and readers; see group.lua
-- ARGV[1]     grant
-- ARGV[2]     TTL in milliseconds. With the prefix '>', a longer lease is kept.
--
-- Returns '1' if the lease was renewed, and '0' if it is lost.
--@include constants.lua
local lock_key, leases_key, readers_key = KEYS[1], KEYS[2], KEYS[3]
local caller, ttl_ms = ARGV[1], ARGV[2]

--@include primary.lua
--@include grant.lua
--@include group_update.lua

require_primary()
local now = group_time(read_grant(lock_key))
local value, remaining_ms = find_reader(caller, now)
if not value then return '0' end

if ttl_ms:sub(1, 1) == '>' then ttl_ms = math.max(tonumber(ttl_ms:sub(2)), remaining_ms) end

-- A server that is out of memory refuses ZADD only as the first write of a script. This ZREM
-- changes nothing, but counts as a write, so that the renewal succeeds on a full server too.
redis.call('ZREM', leases_key, '')
redis.call('ZADD', leases_key, now + ttl_ms, caller:sub(VALUE_OWNER_FIRST))
save_group(now)
return '1'
