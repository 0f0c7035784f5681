-- Returns a section of INFO, or '' if the server or the user's ACL does not allow it. The result is
-- cached, because INFO is expensive and the server's identity cannot change during a script.
local sections = {}
local function read_info(section)
  if not sections[section] then
    local allowed, info = pcall(redis.call, 'INFO', section)
    sections[section] = allowed and info or ''
  end
  return sections[section]
end

-- Raises an error on a replica, whose data may be stale. Returns INFO replication, or ''.
local function require_primary()
  local info = read_info('replication')
  if info:find(INFO_PRIMARY, 1, true) then return info end
  if info:find(INFO_ROLE, 1, true) then error('PAWLREPLICA') end

  -- INFO does not show the role, so try a write. The write is invalid and changes nothing, but a
  -- read-only replica answers READONLY before it checks the arguments.
  if redis.pcall('PEXPIRE', KEYS[1], 'never').err:find('READONLY') then error('PAWLREPLICA') end
  return info
end
