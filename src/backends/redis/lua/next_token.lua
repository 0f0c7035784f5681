-- Issues fencing tokens by the rules in base/token.h. The including script defines `options` and
-- everything that counter.lua needs.
--
-- Replication and persistence can lose the latest increments of a counter, so INCR alone would
-- repeat tokens after a failover or a restart. The count rule therefore stores the identity of the
-- server that seeded the counter. A restart changes the run ID, and a promotion changes replid2 and
-- its offset. A server that finds another identity reseeds the counter from its clock, in
-- microseconds. Grants are slower than that clock, so the seed is above the tokens that were lost.
--
--     time 1000   primary A seeds the counter, and then issues 1001 to 1005
--     time 9000   replica B is promoted with the counter at 1003; it reseeds and issues 9001
--     time 9500   A is still running and issues 1006, which a fence that has seen 9001 rejects
--
-- The clock rule issues max(last + 1, now) instead. It needs no identity, so it works where INFO is
-- denied. It is weaker, because A would issue 9500 and overtake B.
--@include counter.lua

-- Returns whether the server may have lost grants since it seeded the counter.
local function needs_reseed(counter, identity)
  if counter.last < MIN_SEEDED_TOKEN or counter.run_id ~= identity.run_id then return true end

  -- A primary resets replid2 to zeros after an hour without replicas. That is not a promotion.
  return identity.replid2:find('[^0]')
    and (identity.replid2 ~= counter.replid2 or identity.offset ~= counter.offset)
end

local function next_by_count(counter, identity, candidate)
  if needs_reseed(counter, identity) then
    reseed(counter, identity, 0)
  elseif candidate > counter.since then
    return candidate
  end
  return redis.call('INCR', counter_key)
end

local function next_by_clock(counter, candidate)
  if counter.rule ~= RULE_CLOCK then
    counter.since = reseed(counter, nil, 0)
    counter.last = counter.since
  elseif candidate > counter.since then
    return candidate
  end

  local token = math.max(counter.last + 1, token_time(counter))
  redis.call('SET', identity_key, string.format(CLOCK_STATE_FORMAT, counter.since, token))
  return token
end

-- Returns a token, and '' or the NOTE_ constant for the reply. `own_value` is the caller's current
-- lock value, if any. Its token is kept unless the counter has been reseeded since.
local function next_token(own_value)
  local candidate = own_value and tonumber(own_value:sub(1, RESP_TOKEN_LEN)) or 0
  local counter = read_counter()

  local identity = counter.rule ~= RULE_CLOCK and not options:find(OPTION_CLOCK) and read_identity()
  if identity then return format_token(next_by_count(counter, identity, candidate)), '' end
  if options:find(OPTION_COUNT) then error('PAWLRULE') end

  -- A writable replica must not issue a token, and read_identity may not have checked the role.
  -- Check it if the counter key ends with a run ID, which shows that INFO is allowed and that this
  -- is no cluster.
  if #counter_suffix == RESP_SERVER_ID_LEN then require_primary() end

  if counter.rule ~= RULE_CLOCK and options:find(OPTION_KEEP_RULE) then
    local token = counter.last > 0 and redis.call('INCR', counter.key) or token_time(counter)
    return format_token(token), NOTE_CLOCK
  end

  local note = counter.rule == RULE_COUNT and NOTE_SWITCHED or NOTE_CLOCK
  return format_token(next_by_clock(counter, candidate)), note
end
