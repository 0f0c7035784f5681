-- Included code that reads the token and the owner at the start of a lock value.
--
-- Requires:
--   lock_key, owner
-- Defines:
--   grant  TOKEN:OWNER, or '' if the lock is free, or '?' if the key is not a string
--   owned  whether it belongs to that owner
local grant = redis.pcall('GETRANGE', lock_key, '0', tostring(GRANT_LAST_OFFSET))
if type(grant) == 'table' then
  if not string.find(grant.err, 'WRONGTYPE', 1, true) then return grant end
  grant = '?'
end
local owned = string.sub(grant, OWNER_START) == owner
