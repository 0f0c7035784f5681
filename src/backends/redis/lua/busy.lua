-- The end of both acquire scripts: reports a busy lock, and optionally joins its queue.
-- The including script defines lock_key, queue_key, options, caller and value.
if not options:find(OPTION_JOIN) then
  return {redis.call('PTTL', lock_key), POSITION_NONE, value}
end

-- Join the queue, unless the caller is already in it. `position` may become an error reply.
--
-- A fractional score marks a waiter that polls. Nothing shows whether it is alive, so a dead one
-- costs a handover. To limit that cost, a waiter that polls does not join directly behind another
-- one that polls.
local polls = options:find(OPTION_POLL)
local position = redis.pcall('ZRANK', queue_key, caller)
if not position then
  local last = redis.pcall('ZRANGE', queue_key, -1, -1, 'WITHSCORES')
  local removal = redis.pcall('ZREM', queue_key, '') -- Checks that the caller can leave again.
  if last.err then
    position = last
  elseif type(removal) == 'table' then
    position = removal
  elseif polls and last[2] and last[2] % 1 ~= 0 then
    return {redis.call('PTTL', lock_key), POSITION_NONE, value}
  else
    local score = math.floor(last[2] or 0) + (polls and 1.5 or 1)
    local added = redis.pcall('ZADD', queue_key, 'NX', score, caller)
    position = type(added) == 'number' and redis.call('ZRANK', queue_key, caller) or added
  end
end

if type(position) == 'number' then
  redis.call('PEXPIRE', queue_key, QUEUE_TTL_MS)
elseif position.err:find("can't run this command") or position.err:find('NOPERM')
    or position.err:find('ACL failure') then
  position = POSITION_DENIED
elseif position.err:find('non local key') then
  position = POSITION_NONE -- The script has emptied the queue of a migrating slot.
else
  return position
end
return {redis.call('PTTL', lock_key), position, value}
