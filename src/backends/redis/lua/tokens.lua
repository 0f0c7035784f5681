-- Reports the token counter, after optionally advancing it. counter.lua describes the keys.
--
-- KEYS[1]  identity
-- KEYS[2]  token counter; omitted if the locks are spread over a cluster
-- ARGV[1]  the client's wall clock in milliseconds
-- ARGV[2]  the rule that the URL selects, or ''
-- ARGV[3]  optional: advance the counter to at least this value, and apply ARGV[2]
--
-- Returns {last token, seed, stored identity, current identity, server clock in microseconds}.
-- The stored identity is RULE_CLOCK under the clock rule. The current identity is RULE_CLOCK if the
-- caller's next token would follow that rule.
--@include constants.lua
--@define SHORT_ID_LEN 16
local identity_key, counter_key = KEYS[1], KEYS[2]
local client_ms, wanted_rule, target = ARGV[1], ARGV[2], ARGV[3]

--@include primary.lua
--@include counter.lua

local function describe(identity)
  if not identity or not identity.run_id then return RULE_CLOCK end
  return string.format('%s %s %s',
    identity.run_id:sub(1, SHORT_ID_LEN), identity.replid2:sub(1, SHORT_ID_LEN), identity.offset)
end

local identity = read_identity()
local counter = read_counter()

if target and wanted_rule == RULE_COUNT then
  if not identity then error('PAWLRULE') end
elseif wanted_rule == RULE_CLOCK or counter.rule == RULE_CLOCK then
  identity = nil
end

if target then
  reseed(counter, identity, tonumber(target))
  counter = read_counter()
end

local now_us = read_clock()
return {
  string.format('%.0f', math.max(counter.last, counter.since)),
  string.format('%.0f', counter.since),
  counter.rule and describe(counter) or '',
  describe(identity),
  string.format('%.0f', now_us),
}
