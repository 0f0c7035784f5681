-- Issues fencing tokens by the rules in base/token.h.
-- The including script defines counter_key and client_ms.
--
-- The counter key is named after the server's run ID, so a restarted server has no counter. The
-- identity key records which server seeded the counter, and at which value. The counter is reseeded
-- if either key is missing, if the run ID has changed, or if the server has since been promoted.

-- Returns the next token without checking the server's identity, or nil if the counter is unusable.
local function increment_counter()
  local token = redis.call('INCR', counter_key)
  if token > MIN_SEEDED_TOKEN and token <= TOKEN_MAX then
    return string.format(TOKEN_FORMAT, token)
  end
  if token == 1 then redis.call('DEL', counter_key) end -- INCR created the key.
end

-- Checks the server's identity and returns a token. `candidate` is an optional earlier result of
-- increment_counter(). It is reused if it is still valid under the current identity.
local function next_token(candidate)
  local info = redis.call('INFO', 'replication')
  if not info:find(INFO_PRIMARY, 1, true) then error('PAWLREPLICA') end
  if info:find(INFO_NOT_PROMOTED, 1, true) then
    local token = candidate or increment_counter()
    if token then return token end
  end

  local identity_key = counter_key:sub(1, IDENTITY_KEY_LAST)
  local identity = redis.call('GET', identity_key)
  local stored_run_id, stored_replid2, since, stored_offset
  local last = 0
  if identity then
    stored_run_id, stored_replid2, since, stored_offset = identity:match(IDENTITY_PATTERN)
    if not stored_run_id then error('PAWLNUMBERS') end
    last = tonumber(redis.call('GET', identity_key .. ':' .. stored_run_id) or 0)
  end

  -- A primary resets replid2 to zeros after an hour without replicas. That is not a promotion.
  local replid2, offset = info:match(INFO_PROMOTION_PATTERN)
  local promoted = replid2:find('[^0]') and (replid2 ~= stored_replid2 or offset ~= stored_offset)
  local run_id = counter_key:sub(RUN_ID_FIRST)

  if last < MIN_SEEDED_TOKEN or stored_run_id ~= run_id or promoted then
    local time = redis.call('TIME')
    local now_us = time[1] * US_PER_S + time[2]
    if math.abs(now_us / US_PER_MS - client_ms) > MAX_CLOCK_SKEW_MS then error('PAWLCLOCK') end

    last = math.max(last, since or 0)
    last = last > now_us and last + TOKEN_RESEED_GAP or now_us
    if last >= TOKEN_MAX then error('PAWLEXHAUSTED') end

    redis.call('SET', identity_key, string.format(IDENTITY_FORMAT, run_id, replid2, last, offset))
    if stored_run_id and stored_run_id ~= run_id then
      redis.call('DEL', identity_key .. ':' .. stored_run_id)
    end
  elseif candidate and tonumber(candidate) > tonumber(since) then
    return candidate
  end

  if last >= TOKEN_MAX then error('PAWLEXHAUSTED') end
  local token = string.format(TOKEN_FORMAT, last + 1)
  redis.call('SET', counter_key, token)
  return token
end
