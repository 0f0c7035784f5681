-- Passes a lock to a waiter. The including script also defines lock_key and client_ms.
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
