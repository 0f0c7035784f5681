-- Lists the readers of a lock. Changes nothing.
--
-- KEYS[1..3]  lock, leases and readers; see group.lua
--
-- Returns {lock value, remaining ms, lock value, remaining ms, ...}.
--@include constants.lua
local lock_key, leases_key, readers_key = KEYS[1], KEYS[2], KEYS[3]

--@include grant.lua
--@include group.lua

local grant = read_grant(lock_key)
local now = group_time(grant)

local reply = {}
for _, owner in ipairs(now and redis.call('ZRANGE', leases_key, 0, -1) or {}) do
  local value, remaining_ms = find_reader(owner, now)
  if value then
    reply[#reply + 1] = value
    reply[#reply + 1] = remaining_ms
  end
end

-- The lock key excludes others even if the records of its readers are gone.
if #reply == 0 and grant:find(GROUP_PATTERN) then
  return {redis.call('GET', lock_key), redis.call('PTTL', lock_key)}
end
return reply
