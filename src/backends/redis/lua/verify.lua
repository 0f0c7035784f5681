-- Checks that a lock still has the given grant. Changes nothing.
--
-- KEYS[1]  lock
-- ARGV[1]  grant
--
-- Returns 1 if the lock has the grant, and otherwise 0.
--@include constants.lua
--@include primary.lua
--@include grant.lua

require_primary()
return read_grant(KEYS[1]) == ARGV[1] and 1 or 0
