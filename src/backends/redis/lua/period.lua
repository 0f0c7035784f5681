-- Updates the record of once per period. See period_fn in backend.h.
--
-- KEYS[1]  the record, a string: the token, a space and the text
-- ARGV[1]  the token
-- ARGV[2]  the time to keep the record, in milliseconds
-- ARGV[3]  '1' accepts a lower token, and '0' does not
-- ARGV[4]  optional: the new text
--
-- Returns {1 if the token was accepted and otherwise 0, the previous text}.
local record = redis.call('GET', KEYS[1]) or '0 '
local token, text = record:match('^(%d+) (.*)$')
text = text or 'damaged'

if ARGV[3] ~= '1' and tonumber(ARGV[1]) < tonumber(token or 0) then return {0, text} end
redis.call('SET', KEYS[1], ARGV[1] .. ' ' .. (ARGV[4] or text), 'PX', ARGV[2])
return {1, text}
