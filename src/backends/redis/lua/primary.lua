-- Returns a section of INFO, or '' if the server or the user's ACL does not allow it.
local function read_info(section)
  local allowed, info = pcall(redis.call, 'INFO', section)
  return allowed and info or ''
end

-- Raises an error on a replica, whose data may be stale. Returns INFO replication, or ''.
local function require_primary()
  local info = read_info('replication')
  if info:find(INFO_PRIMARY, 1, true) then return info end
  if info:find(INFO_ROLE, 1, true) then error('PAWLREPLICA') end

  -- This invalid write changes nothing. A replica refuses it before it checks the arguments.
  if redis.pcall('PEXPIRE', KEYS[1], 'never').err:find('READONLY') then error('PAWLREPLICA') end
  return info
end
