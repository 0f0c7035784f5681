-- Checks that a lock still has the given grant. Changes nothing.
--
-- KEYS[1]  lock
-- ARGV[1]  grant
--
-- Returns 1 if the lock has the grant, and otherwise 0.
--@include constants.lua

-- A replica's value may be stale.
if not redis.call('INFO', 'replication'):find(INFO_PRIMARY, 1, true) then
  return redis.error_reply('PAWLREPLICA')
end

local grant = redis.pcall('GETRANGE', KEYS[1], '0', tostring(GRANT_LAST_OFFSET))
if type(grant) == 'table' and not grant.err:find('WRONGTYPE', 1, true) then return grant end
return grant == ARGV[1] and 1 or 0
