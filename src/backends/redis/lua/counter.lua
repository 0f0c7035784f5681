-- Reads and writes the token counter. The including script defines identity_key, counter_key and
-- client_ms, and includes primary.lua.
--
-- The identity key stores the token rule (see base/token.h), so that all clients follow one rule:
--
--   RUN_ID REPLID2 SINCE OFFSET   the count rule. That server seeded the counter at SINCE, and the
--                                 counter key has the last token.
--   clock SINCE LAST              the clock rule. There is no counter key.
local counter_suffix = counter_key and counter_key:sub(#identity_key + 2) or ''

-- Returns {run_id, replid2, offset}, or nil if this client cannot see the server's identity.
local function read_identity()
  local replid2, offset = require_primary():match(INFO_PROMOTION_PATTERN)
  local run_id = counter_suffix
  if run_id == CLUSTER_COUNTER then run_id = read_info('server'):match(INFO_RUN_ID_PATTERN) end

  if replid2 and run_id and run_id ~= '' then
    return {run_id = run_id, replid2 = replid2, offset = offset}
  end
end

-- Returns {rule, since, last}, and under the count rule also {key, run_id, replid2, offset}.
-- An unused counter has no rule.
local function read_counter()
  local text = redis.call('GET', identity_key)
  if not text then return {since = 0, last = 0} end

  local clock_since, last = text:match(CLOCK_STATE_PATTERN)
  if last then return {rule = RULE_CLOCK, since = tonumber(clock_since), last = tonumber(last)} end

  local run_id, replid2, since, offset = text:match(IDENTITY_PATTERN)
  if not run_id then error('PAWLNUMBERS') end

  -- Another server's counter has another name. The client repeats the call and declares that key.
  local key = counter_suffix == CLUSTER_COUNTER and counter_key or identity_key .. ':' .. run_id
  if key ~= counter_key and key ~= KEYS[#KEYS] then error(UNDECLARED_COUNTER .. ' ' .. run_id) end

  last = redis.call('GET', key) or '0'
  if not last:find('^%d+$') then error('PAWLNUMBERS') end

  return {
    rule = RULE_COUNT,
    since = tonumber(since),
    last = tonumber(last),
    key = key,
    run_id = run_id,
    replid2 = replid2,
    offset = offset,
  }
end

-- Returns the server's time and its resolution, both in microseconds.
local function read_clock()
  local allowed, time = pcall(redis.call, 'TIME')
  if allowed then return time[1] * US_PER_S + time[2], 1 end

  -- Without TIME, the distance to a known expiry time reveals the clock.
  local saved = redis.call('GET', identity_key)
  redis.call('SET', identity_key, saved or EMPTY_CLOCK_STATE, 'PXAT', tostring(FAR_FUTURE_MS))
  local now_ms = FAR_FUTURE_MS - redis.call('PTTL', identity_key)
  if saved then
    redis.call('SET', identity_key, saved)
  else
    redis.call('DEL', identity_key)
  end
  return now_ms * US_PER_MS, US_PER_MS
end

-- Returns the time for a token. A counter cannot be lowered, so the client's clock must agree.
local function token_time(counter)
  local now_us, resolution_us = read_clock()
  if math.abs(now_us / US_PER_MS - client_ms) > MAX_CLOCK_SKEW_MS then error('PAWLCLOCK') end

  -- A lost counter may have issued tokens during the current tick of the clock, so a new counter
  -- starts at the end of that tick.
  return counter.last == 0 and now_us + resolution_us - 1 or now_us
end

local function format_token(number)
  if number > TOKEN_MAX then error('PAWLEXHAUSTED') end
  return string.format(TOKEN_FORMAT, number)
end

-- Restarts the counter above its earlier tokens, and at least at `floor`. Selects the count rule
-- with an identity, and the clock rule without one. Returns the seed.
local function reseed(counter, identity, floor)
  local now_us = token_time(counter)
  local last = math.max(counter.last, counter.since)
  local seed = math.max(last > now_us and last + TOKEN_RESEED_GAP or now_us, floor)
  if seed >= TOKEN_MAX then error('PAWLEXHAUSTED') end

  if identity then
    redis.call('SET', identity_key,
      string.format(IDENTITY_FORMAT, identity.run_id, identity.replid2, seed, identity.offset))
    redis.call('SET', counter_key, format_token(seed))
    if counter.key and counter.key ~= counter_key then redis.call('DEL', counter.key) end
  else
    -- The fast paths of other clients increment the counter key without reading the rule. Deleting
    -- that key sends them to the slow path, which follows the clock rule.
    if counter.key then redis.call('DEL', counter.key) end
    redis.call('SET', identity_key, string.format(CLOCK_STATE_FORMAT, seed, seed))
  end
  return seed
end
