-- Returns the start of a lock's value, or '' if the key is missing or has another type.
local function read_grant(key)
  local grant = redis.pcall('GETRANGE', key, '0', tostring(GRANT_LAST_OFFSET))
  if type(grant) == 'string' then return grant end
  if grant.err:find('WRONGTYPE', 1, true) then return '' end
  return redis.call('GETRANGE', key, '0', '0') -- Raises the error.
end
