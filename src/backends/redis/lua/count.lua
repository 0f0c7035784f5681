-- Takes consecutive tokens from a seeded counter, without checking the server's identity. It is
-- not a function, because creating closures is a large part of the cost of a call.
--
-- Requires:
--   counter_key, n_tokens
-- Defines:
--   token  the first of them, or nil. next_token() then seeds the counter or reports the error.
local token = redis.pcall('INCR', counter_key)
if token == 1 then redis.pcall('DEL', counter_key) end -- INCR created the key.

if type(token) ~= 'number' or token <= MIN_SEEDED_TOKEN or token + n_tokens - 1 > TOKEN_MAX then
  token = nil
elseif n_tokens > 1 then
  redis.call('SET', counter_key, string.format('%.0f', token + n_tokens - 1))
end
