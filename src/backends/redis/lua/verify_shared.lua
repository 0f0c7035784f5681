-- Checks that a reader still has its lease. Changes nothing.
--
-- KEYS[1..3]  lock, leases and readers; see group.lua
-- ARGV[1]     grant
--
-- Returns 1 if the reader has the grant, and otherwise 0.
--@include constants.lua
local lock_key, leases_key, readers_key = KEYS[1], KEYS[2], KEYS[3]

--@include primary.lua
--@include grant.lua
--@include group.lua

require_primary()
return find_reader(ARGV[1], group_time(read_grant(lock_key))) and 1 or 0
