-- Changes a shared lock.
--@include group.lua

local function remove_reader(reader)
  redis.call('HDEL', readers_key, reader)
  redis.call('ZREM', leases_key, reader)
end

-- Returns the owner and the end of a lease, or nil. Rank 0 ends first, and rank -1 ends last.
local function lease_at(rank)
  local lease = redis.call('ZRANGE', leases_key, rank, rank, 'WITHSCORES')
  return lease[1], lease[2] and tonumber(lease[2])
end

-- Removes expired readers, and makes the keys expire with the longest lease, which must not have
-- ended. The lock value describes that reader. Returns the remaining time.
local function save_group(now)
  local reader, ends_at = lease_at(0)
  while ends_at <= now do
    remove_reader(reader)
    reader, ends_at = lease_at(0)
  end

  reader, ends_at = lease_at(-1)
  local value = redis.call('HGET', readers_key, reader)
  local grant = string.format(GROUP_FORMAT, value:sub(1, RESP_TOKEN_LEN), ends_at)
  local remaining_ms = ends_at - now
  redis.call('SET', lock_key, grant .. value:sub(RESP_GRANT_LEN + 1), 'PX', remaining_ms)
  redis.call('PEXPIRE', leases_key, remaining_ms)
  redis.call('PEXPIRE', readers_key, remaining_ms)
  return remaining_ms
end
