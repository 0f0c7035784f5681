-- Included code that returns from the script unless this instance may vote.
--
-- Requires:
--   meta_key  the metadata key
--   epoch     the client's epoch, or '' to accept any epoch
-- Defines:
--   meta, floor, base, now_ms
-- Returns early with:
--   REPLY_EMPTY                 the instance is new or was emptied
--   REPLY_RESTARTED             the instance was restarted or promoted
--   REPLY_WRONG_EPOCH .. epoch  the instance is in a different epoch
--   REPLY_WAITING .. ms         the instance was recovered, and its voting delay has not passed
--@define CLOCK_STEP_TOLERANCE_MS 60000

local meta = redis.call('GET', meta_key)
local replication = redis.call('INFO', 'replication')
local time = redis.call('TIME')
if not string.find(replication, 'role:master', 1, true) then error('PAWLREPLICA') end
if not meta then return REPLY_EMPTY end

local floor = tonumber(string.sub(meta, META_FLOOR_OFFSET + 1, META_FLOOR_END))
local base = tonumber(string.sub(meta, META_BASE_OFFSET + 1, META_BASE_END))
if not floor or not base or #meta ~= META_LEN then error('PAWLMETA') end

-- Every restart and promotion changes the replication ID. The script must check it, because a
-- delayed request can reach a different process than the one that the client connected to.
local repl_id = string.sub(meta, META_REPL_ID_OFFSET + 1, META_REPL_ID_END)
if not string.find(replication, 'master_replid:' .. repl_id, 1, true) then
  -- A primary also changes the ID after an hour without replicas, which loses no data.
  local run_id = string.match(redis.call('INFO', 'server'), 'run_id:(%x+)')
  if string.sub(meta, META_RUN_ID_OFFSET + 1, META_RUN_ID_END) ~= run_id
      or not string.find(replication, NOT_PROMOTED, 1, true) then
    return REPLY_RESTARTED
  end
  repl_id = string.match(replication, 'master_replid:(%x+)')
  redis.call('SETRANGE', meta_key, META_REPL_ID_OFFSET, repl_id)
end

if epoch ~= '' then
  local stored_epoch = string.sub(meta, META_EPOCH_OFFSET + 1, META_EPOCH_END)
  if stored_epoch ~= epoch then return REPLY_WRONG_EPOCH .. stored_epoch end
end

local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)

local votes_at = string.sub(meta, META_VOTES_AT_OFFSET + 1)
if votes_at ~= ZERO_TIME then
  local delay = votes_at - now_ms
  local started_at = tonumber(string.sub(meta, META_PERIOD_OFFSET + 1, META_PERIOD_END))

  -- A clock that was set back restarts the delay, instead of extending it by the difference.
  if now_ms < started_at then
    delay = votes_at - started_at
    redis.call('SETRANGE', meta_key, META_PERIOD_OFFSET,
      string.format(TIME_FORMAT, now_ms) .. ' ' .. string.format(TIME_FORMAT, now_ms + delay))
  end
  if delay > 0 then return REPLY_WAITING .. string.format('%d', delay) end
  redis.call('SETRANGE', meta_key, META_VOTES_AT_OFFSET, ZERO_TIME)
end

-- Start a new TTL period after a day. The leases of older periods have ended or were renewed.
-- If the clock was set back, restart the current period and keep both TTLs.
local period_age = now_ms - string.sub(meta, META_PERIOD_OFFSET + 1, META_PERIOD_END)
if period_age > DAY_MS or period_age < -CLOCK_STEP_TOLERANCE_MS then
  local ttls = string.sub(meta, META_TTL_OFFSET + 1, META_PREVIOUS_TTL_END)
  if period_age > 0 then
    ttls = string.format(TTL_FORMAT, 0) .. ' ' .. string.sub(ttls, 1, TTL_LEN)
  end

  local fields = ttls .. ' ' .. string.format(TIME_FORMAT, now_ms)
  meta = string.sub(meta, 1, META_TTL_OFFSET) .. fields .. string.sub(meta, META_PERIOD_END + 1)
  redis.call('SETRANGE', meta_key, META_TTL_OFFSET,
    string.sub(meta, META_TTL_OFFSET + 1, META_PERIOD_END))
end
