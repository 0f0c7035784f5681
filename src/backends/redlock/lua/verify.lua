-- Checks whether commit.lua would renew a lock, without extending the lease.
--
-- KEYS[1]  metadata
-- KEYS[2]  lock
-- ARGV[1]  owner
-- ARGV[2]  token, or the ceiling after a repair
--
-- Returns one of:
--   REPLY_STATUS followed by STATUS_HELD or STATUS_NOT_HELD
--   a reply of check_voter.lua
--@include constants.lua

local meta_key, lock_key = KEYS[1], KEYS[2]
local owner, token, epoch = ARGV[1], tonumber(ARGV[2]), ''
--@include check_voter.lua
--@include read_grant.lua
--@include parse_proposal.lua

local held = proposal and proposal <= token
return REPLY_STATUS .. (held and STATUS_HELD or STATUS_NOT_HELD)
