-- Releases a grant without a handover. This works while the lock's cluster slot is migrating.
--
-- KEYS[1]  lock
-- ARGV[1]  grant
--
-- Returns RELEASE_DONE or RELEASE_NOT_HELD.
--@include constants.lua
if redis.call('GETRANGE', KEYS[1], '0', tostring(GRANT_LAST_OFFSET)) ~= ARGV[1] then
  return RELEASE_NOT_HELD
end

redis.call('DEL', KEYS[1])
return RELEASE_DONE
