-- Reads a shared lock. The including script defines lock_key, leases_key and readers_key.
--
-- The readers hold the lock key as a group, so every other client sees an ordinary holder. A count
-- of readers would not be enough. The others would keep the key alive with their renewals, and the
-- share of a reader that had crashed would never be returned. Each reader therefore has its own
-- lease.
--
--   lock key      its owner is GROUP_MARK and the end of the longest lease, at which it expires
--   leases key    a sorted set of owners, scored by the end of their lease
--   readers key   a hash from each owner to its own lock value
--
-- Leases are in milliseconds since the group was formed. The TTL of the lock key is the clock, so
-- the scripts need no TIME. The other two keys mean nothing unless the lock key holds a group.
--
-- For example, R1 forms a group with a TTL of 10000. When the lock key has 6000 left, the group's
-- time is 4000. R2 joins then with the same TTL, so its lease and the lock key end at 14000. If R2
-- releases at 5000, the key is set to expire with R1's lease again, after another 5000.

-- Returns the group's current time, or nil if the grant or lock value is not that of a group.
local function group_time(grant)
  local ends_at = grant:match(GROUP_PATTERN)
  if ends_at and redis.call('EXISTS', leases_key, readers_key) == 2 then
    return ends_at - redis.call('PTTL', lock_key)
  end
end

-- Returns a reader's lock value and the remaining time of its lease, or nil if it has no lease.
-- `reader` is an owner or a whole grant, and `now` is the result of group_time().
local function find_reader(reader, now)
  local member = reader:sub(-RESP_OWNER_LEN)
  local ends_at = now and tonumber(redis.call('ZSCORE', leases_key, member))
  local value = ends_at and ends_at > now and redis.call('HGET', readers_key, member)
  if value and (reader == member or reader == value:sub(1, RESP_GRANT_LEN)) then
    return value, ends_at - now
  end
end
