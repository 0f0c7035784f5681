-- Passes a lock to a waiter. The including script also defines lock_key and client_ms.
--
-- Waiters queue in a sorted set, in order of arrival. If a free lock went to the fastest request,
-- the releasing client would usually take it again before any waiter had reacted. So the release
-- writes the first waiter's owner into the lock key, for HANDOVER_MS. To other clients, this
-- reservation is an ordinary held lock. The waiter accepts it by repeating its acquire, which
-- starts the real lease. It does not hold the lock before that reply, because a client measures its
-- lease from a request of its own.
--
--     H holds the lock, and W1 and W2 wait
--     H releases    the key names W1, which is told to retry now and leaves the queue
--                   W2 is told to retry after HANDOVER_MS
--     W1 acquires   it finds its own owner in the key, and sets its TTL
--     W2 acquires   the lock is busy; had W1 hung, the key would have expired and W2 would get it
--
-- Waiters need no heartbeat. PUBLISH returns the number of subscribers, so a script notices and
-- removes a waiter whose client has disconnected. An expiry runs no script, so waiters also retry
-- on a timer. The acquire that then finds the lock free hands it over, unless its caller is first.
-- The same applies under the clock rule, where a release only deletes the key and wakes the
-- waiter.
--@include queue.lua

-- Makes the first waiter retry after delay_ms, in case the lock expires without a release.
local function schedule_retry(delay_ms, stop_at)
  notify_next(0, MESSAGE_RETRY_AFTER .. ' ' .. delay_ms, stop_at)
end

local function lock_value(waiter_token, waiter)
  local grant = waiter_token .. ':' .. waiter:sub(1, RESP_OWNER_LEN)
  return grant .. client_ms .. waiter:sub(MEMBER_INFO_FIRST)
end

-- Reserves the lock for the first connected waiter ahead of `stop_at`, and returns the new lock
-- value. Returns nil if there is no such waiter, and false if a permission is missing.
local function hand_over(waiter_token, stop_at)
  local waiter = notify_next(0, MESSAGE_RETRY_NOW, stop_at)
  if not waiter then return waiter end

  local reservation = lock_value(waiter_token, waiter)
  if not dequeue(waiter) or redis.pcall('SET', lock_key, reservation, 'PX', HANDOVER_MS).err then
    return false
  end
  schedule_retry(HANDOVER_MS, stop_at)
  return reservation
end
