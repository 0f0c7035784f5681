-- Lists the readers of a lock. Changes nothing.
--
-- KEYS[1..3]  lock, leases and readers; see group.lua
--
-- Returns {lock value, remaining ms, lock value, remaining ms, ...}.
--@include constants.lua
local lock_key, leases_key, readers_key = KEYS[1], KEYS[2], KEYS[3]

--@include grant.lua
--@include group.lua

local now = group_time(read_grant(lock_key))
if not now then return {} end

local reply = {}
for _, owner in ipairs(redis.call('ZRANGE', leases_key, 0, -1)) do
  local value, remaining_ms = find_reader(owner, now)
  if value then
    reply[#reply + 1] = value
    reply[#reply + 1] = remaining_ms
  end
end
return reply
