-- Included code that records a confirmed lease for the voting delay of later recoveries.
--
-- Requires:
--   meta_key, leases_key, lock_key, now_ms
--   ttl          the confirmed TTL
--   longest_ttl  the stored value of the current period, which is kept up to date
if tonumber(ttl) > SHORT_TTL_MAX_MS then
  local expires_at = now_ms + redis.call('PTTL', lock_key)
  redis.call('ZADD', leases_key, string.format('%d', expires_at), lock_key)
  redis.call('PEXPIRE', leases_key, FIXED_MAX_MS)

  -- Each new entry removes up to two that expired without a release.
  local oldest = redis.call('ZRANGE', leases_key, '0', '1', 'WITHSCORES')
  for j = 1, #oldest, 2 do
    if tonumber(oldest[j + 1]) < now_ms then redis.call('ZREM', leases_key, oldest[j]) end
  end
elseif tonumber(ttl) > longest_ttl then
  longest_ttl = tonumber(ttl)
  redis.call('SETRANGE', meta_key, META_TTL_OFFSET, string.format(TTL_FORMAT, longest_ttl))
end
