-- Reads or changes the metadata that allows an instance to vote. A recovery has three steps:
--
--   STEP_PREPARE     stores a marker on the instance that lost its data
--   STEP_BUMP_EPOCH  moves a quorum to a new epoch and returns its floors and voting delays
--   STEP_RESTORE     writes new metadata, if the marker is still there
--
-- The marker identifies one data loss, so a delayed STEP_RESTORE cannot install an old floor after
-- a second loss (model s2c). The other steps are:
--
--   STEP_READ        returns the current state
--   STEP_TRUST       lets a restarted instance vote with its existing data (durable=on)
--   STEP_ADVANCE     raises the floor and the base
--   STEP_FORCE       does the same and ends the voting delay (pawl init --floor)
--
-- KEYS[1]  metadata
-- KEYS[2]  marker
-- KEYS[3]  long leases
-- ARGV[1]  step
-- ARGV[2]  epoch
-- ARGV[3]  the client's wall clock in milliseconds
-- ARGV[4]  the markers of all prepared instances, for STEP_RESTORE
-- ARGV[5]  new floor, for STEP_RESTORE, STEP_ADVANCE and STEP_FORCE
-- ARGV[6]  voting delay in milliseconds, for STEP_RESTORE
--
-- Returns an array of:
--   1 if the step was applied, and 0 otherwise
--   the metadata, or ''
--   REPLY_VOTING or a reply of check_voter.lua
--   the instance's clock in microseconds
--   the marker after STEP_PREPARE, and '' otherwise
--   the voting delay in milliseconds that covers every lease known to this instance
--@include constants.lua
--@define MARKER_TTL_MS 60000

local meta_key, marker_key, leases_key = KEYS[1], KEYS[2], KEYS[3]
local step, new_epoch, client_ms = ARGV[1], ARGV[2], ARGV[3]
local expected_markers, requested_floor, delay_ms = ARGV[4], ARGV[5], ARGV[6]

local function voting_state()
  local epoch = ''
  --@include check_voter.lua
  return REPLY_VOTING
end

local state = voting_state()
local intact = state == REPLY_VOTING or state:sub(1, 1) == REPLY_WAITING
local meta = redis.call('GET', meta_key) or ''
local epoch = meta:sub(META_EPOCH_OFFSET + 1, META_EPOCH_END)
local time = redis.call('TIME')
local now_us = time[1] * 1000000 + time[2]
local now_ms = math.floor(now_us / 1000)
local replication = redis.call('INFO', 'replication')
local identity = redis.call('INFO', 'server'):match('run_id:(%x+)') .. ' '
  .. replication:match('master_replid:(%x+)')

-- Ignore a marker that another process wrote. It was restored from old data.
local marker = redis.call('GET', marker_key)
if marker and marker:sub(1, #identity) ~= identity then marker = nil end

-- Returns the voting delay that covers every lease known to this instance. If the instance is
-- itself in a delay, it has lost its list of long leases, so the rest of that delay counts too.
local function required_delay(current_meta)
  if current_meta == '' then return 0 end

  local last_expiry = redis.call('ZRANGE', leases_key, '-1', '-1', 'WITHSCORES')[2] or 0
  local votes_at = current_meta:sub(META_VOTES_AT_OFFSET + 1)
  return math.min(FIXED_MAX_MS, math.max(last_expiry - now_ms, votes_at - 1 - now_ms,
    current_meta:sub(META_TTL_OFFSET + 1, META_TTL_END),
    current_meta:sub(META_PREVIOUS_TTL_OFFSET + 1, META_PREVIOUS_TTL_END)))
end

local function reply(applied, new_marker)
  local current_meta = redis.call('GET', meta_key) or ''
  return {applied, current_meta, state, string.format('%d', now_us), new_marker or '',
    string.format('%d', required_delay(current_meta))}
end

local function new_floor()
  if math.abs(now_us / 1000 - client_ms) > DAY_MS then error('PAWLCLOCK') end

  local stored_floor = tonumber(meta:sub(META_FLOOR_OFFSET + 1, META_FLOOR_END)) or 0
  local floor = math.max(tonumber(requested_floor), stored_floor)
  if floor >= TOKEN_LIMIT then error('PAWLEXHAUSTED') end
  return string.format(TOKEN_FORMAT, floor)
end

local function advance_floor_and_base()
  local floor = new_floor()
  redis.call('SETRANGE', meta_key, META_FLOOR_OFFSET, floor .. ' ' .. floor)
end

local function restore_metadata()
  local floor = new_floor()
  local base, cutoff = floor, floor
  local delay = tonumber(delay_ms)
  local longest_ttl, previous_ttl = math.min(delay, SHORT_TTL_MAX_MS), 0
  local votes_at = delay > 0 and now_ms + delay + 1 or 0

  redis.call('SET', meta_key, table.concat({
    floor, base, new_epoch, identity, cutoff,
    string.format(TTL_FORMAT, longest_ttl),
    string.format(TTL_FORMAT, previous_ttl),
    string.format(TIME_FORMAT, now_ms),
    string.format(TIME_FORMAT, votes_at),
  }, ' '))
  redis.call('DEL', marker_key, leases_key)
end

-- Clients that recover the same data loss receive the same marker.
if step == STEP_PREPARE and not intact then
  marker = marker or string.format('%s %d %s', identity, now_us, new_epoch:sub(EPOCH_ID_OFFSET + 1))
  redis.call('SET', marker_key, marker, 'PX', MARKER_TTL_MS)
  return reply(1, marker)
end

-- The number must increase, so that two recoveries never share an epoch (model s2d).
if step == STEP_BUMP_EPOCH and intact
    and new_epoch:sub(1, EPOCH_NUMBER_LEN) > epoch:sub(1, EPOCH_NUMBER_LEN) then
  redis.call('SETRANGE', meta_key, META_EPOCH_OFFSET, new_epoch)
  return reply(1)
end

-- A promoted replica may lack recent writes. Since Redis 7, a primary with replicas also appears
-- as promoted after loading an RDB file, which may be outdated too. An AOF has no such effect.
local promoted = not replication:find(NOT_PROMOTED, 1, true)

if step == STEP_TRUST and state == REPLY_RESTARTED and not promoted then
  redis.call('SETRANGE', meta_key, META_RUN_ID_OFFSET, identity)
elseif step == STEP_RESTORE and not intact
    and marker and expected_markers:find(marker, 1, true) then
  restore_metadata()
elseif step == STEP_ADVANCE and intact and epoch == new_epoch then
  -- The epoch check makes all votes come from one epoch. Otherwise a recovery between two votes
  -- could restore the first voter with the old floor.
  advance_floor_and_base()
elseif step == STEP_FORCE and intact and epoch == new_epoch then
  -- The epoch check prevents a late request from ending the delay of a later recovery.
  advance_floor_and_base()
  redis.call('SETRANGE', meta_key, META_VOTES_AT_OFFSET, ZERO_TIME)
else
  return reply(0)
end

state = voting_state()
return reply(1)
