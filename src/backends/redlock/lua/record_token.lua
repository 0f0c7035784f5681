-- Included code that ends a lock value with a NUL byte and the token, if the proposal at its start
-- differs. Only listings read it.
--
-- Requires:
--   lock_key, proposal, token
if proposal ~= token then
  local length = #string.match(redis.call('GET', lock_key), '^%Z*')
  redis.call('SETRANGE', lock_key, length, string.char(0) .. string.format(TOKEN_FORMAT, token))
end
