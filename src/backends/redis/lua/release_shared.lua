-- Releases a shared grant, or cancels a shared request. The last reader hands the lock over.
--
-- KEYS[1..3]  lock, leases and readers; see group.lua
-- KEYS[4..5]  queue and token counter; omitted to release while the cluster slot is migrating
--
-- The arguments and results are those of release.lua for one lock.
--@include constants.lua
local lock_key, leases_key, readers_key = KEYS[1], KEYS[2], KEYS[3]
local queue_key, counter_key = KEYS[4], KEYS[5]
local caller, client_ms, cancelled_info = ARGV[1], ARGV[2], ARGV[3]
local owner = caller:sub(-RESP_OWNER_LEN)

--@include primary.lua
--@include grant.lua
--@include leave.lua
--@include group_update.lua

local function has_other_readers(now)
  local longest, ends_at = lease_at(-1)
  if longest == owner then longest, ends_at = lease_at(-2) end
  return longest and ends_at > now
end

local grant = read_grant(lock_key)
local now = group_time(grant)

if cancelled_info then
  leave_queue(owner .. cancelled_info .. READER_MARK, grant)
  if grant:sub(VALUE_OWNER_FIRST) == owner then return release_lock() end -- An unused handover.
end

if not find_reader(caller, now) then
  require_primary()
  return RELEASE_NOT_HELD
end

if has_other_readers(now) then
  remove_reader(owner)
  local remaining_ms = save_group(now)
  if queue_key then schedule_retry(remaining_ms) end
  return RELEASE_DONE
end

redis.call('DEL', leases_key, readers_key)
if queue_key then return release_lock() end

redis.call('DEL', lock_key)
return RELEASE_DONE
