-- Raises the counters of one or more locks to their final tokens and restarts their leases. Clients
-- use this script to finish an acquisition or a repair, and to renew. It never creates a lock.
--
-- KEYS[1]     metadata
-- KEYS[2i]    lock i, counting from 1
-- KEYS[2i+1]  its token counter
-- KEYS[2n+2]  long leases
-- ARGV[1]     epoch, or '' for a renewal that keeps the short TTL of the acquisition
-- ARGV[3i-1]  owner of lock i
-- ARGV[3i]    its TTL in milliseconds
-- ARGV[3i+1]  its token, or its ceiling after a repair
-- ARGV[3n+2]  for a repair, the new ceiling to raise all counters to; no lease is then restarted.
--             For a delayed release, 'shorten'. Nothing else shortens a lease.
--             For an acquisition, 'acquire'. The lock value then records the token.
--
-- Returns one of:
--   REPLY_STATUS followed by STATUS_HELD or STATUS_NOT_HELD for each lock
--   a reply of check_voter.lua
--@include constants.lua

local meta_key, leases_key, epoch = KEYS[1], KEYS[#KEYS], ARGV[1]
--@include check_voter.lua

local longest_ttl = tonumber(string.sub(meta, META_TTL_OFFSET + 1, META_TTL_END))
local lock_count = (#KEYS - 2) / 2
local new_ceiling = tonumber(ARGV[3 * lock_count + 2])
local may_shorten = ARGV[3 * lock_count + 2] == 'shorten'
local is_acquisition = ARGV[3 * lock_count + 2] == 'acquire'
local statuses = {}

for i = 1, lock_count do
  local lock_key, counter_key = KEYS[2 * i], KEYS[2 * i + 1]
  local owner, ttl, token = ARGV[3 * i - 1], ARGV[3 * i], tonumber(ARGV[3 * i + 1])
  --@include read_grant.lua
  --@include parse_proposal.lua

  -- Checking the owner is not enough. A proposal above the token can come from a delayed request
  -- that ran after another client's grant (models b3 and b4).
  if proposal and proposal <= token then
    if is_acquisition then
      --@include record_token.lua
    end

    token = math.max(token, new_ceiling or 0)
    local counter = redis.call('GET', counter_key)
    --@include parse_counter.lua
    if counter < token then
      redis.call('SET', counter_key, string.format(TOKEN_FORMAT, token), 'PX', COUNTER_TTL_MS)
    end
    if token > floor then
      floor = token
      redis.call('SETRANGE', meta_key, META_FLOOR_OFFSET, string.format(TOKEN_FORMAT, floor))
    end

    if may_shorten or (not new_ceiling and redis.call('PTTL', lock_key) < tonumber(ttl)) then
      redis.call('PEXPIRE', lock_key, ttl)
    end

    -- After a delayed release, the lock has no holder that a recovery must wait for.
    if may_shorten then
      redis.call('ZREM', leases_key, lock_key)
    else
      --@include record_lease.lua
    end
    statuses[i] = STATUS_HELD
  else
    statuses[i] = STATUS_NOT_HELD
  end
end
return REPLY_STATUS .. table.concat(statuses)
