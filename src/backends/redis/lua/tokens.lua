-- Reports the token counter, after optionally advancing it. next_token.lua describes the keys.
--
-- KEYS[1]  token counter
-- ARGV[1]  the client's wall clock in milliseconds
-- ARGV[2]  optional: advance the counter to at least this value
--
-- Returns {last token, seed, stored identity, current identity, server clock in microseconds}.
--@include constants.lua
--@define SHORT_ID_LEN 16
local counter_key, client_ms, target = KEYS[1], ARGV[1], ARGV[2]
local identity_key = counter_key:sub(1, IDENTITY_KEY_LAST)

local function describe(run_id, replid2, offset)
  return run_id:sub(1, SHORT_ID_LEN) .. ' ' .. replid2:sub(1, SHORT_ID_LEN) .. ' ' .. offset
end

local identity = redis.call('GET', identity_key)
local info = redis.call('INFO', 'replication')
local time = redis.call('TIME')
if not info:find(INFO_PRIMARY, 1, true) then return redis.error_reply('PAWLREPLICA') end

local now_us = time[1] * US_PER_S + time[2]
local run_id = counter_key:sub(RUN_ID_FIRST)
local replid2, offset = info:match(INFO_PROMOTION_PATTERN)
local server_id = describe(run_id, replid2, offset)

local last, since, stored_id = '0', '0', ''
local stored_run_id, stored_replid2, stored_offset
if identity then
  stored_run_id, stored_replid2, since, stored_offset = identity:match(IDENTITY_PATTERN)
  if not stored_run_id then return redis.error_reply('PAWLNUMBERS') end
  stored_id = describe(stored_run_id, stored_replid2, stored_offset)
  last = redis.call('GET', identity_key .. ':' .. stored_run_id) or since
end

if target then
  if math.abs(now_us / US_PER_MS - client_ms) > MAX_CLOCK_SKEW_MS then
    return redis.error_reply('PAWLCLOCK')
  end

  local seed = math.max(last, since)
  if seed > now_us then seed = seed + TOKEN_RESEED_GAP end
  seed = math.max(seed, now_us, tonumber(target))
  if seed >= TOKEN_MAX then return redis.error_reply('PAWLEXHAUSTED') end

  if stored_run_id and stored_run_id ~= run_id then
    redis.call('DEL', identity_key .. ':' .. stored_run_id)
  end
  last = string.format(TOKEN_FORMAT, seed)
  since, stored_id = last, server_id
  redis.call('SET', identity_key, string.format(IDENTITY_FORMAT, run_id, replid2, seed, offset))
  redis.call('SET', counter_key, last)
end

return {last, since, stored_id, server_id, string.format('%d', now_us)}
