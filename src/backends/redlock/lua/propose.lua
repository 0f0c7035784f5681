-- Included code that stores a lock with a new proposal.
--
-- Requires:
--   lock_key, counter_key, counter, hint, value, ttl, and check_voter.lua
-- Defines:
--   proposed, proposed_text

-- The proposal must exceed the counter even if the hint equals it (model b5-badhint).
local proposed = math.max(counter + 1, hint)
if proposed >= TOKEN_LIMIT then error('PAWLEXHAUSTED') end

local proposed_text = string.format(TOKEN_FORMAT, proposed)
if proposed > floor then
  floor = proposed
  redis.call('SETRANGE', meta_key, tostring(META_FLOOR_OFFSET), string.format(TOKEN_FORMAT, floor))
end
redis.call('SET', counter_key, proposed_text, 'PX', tostring(COUNTER_TTL_MS))
redis.call('SET', lock_key, proposed_text .. ':' .. value, 'PX', ttl)
