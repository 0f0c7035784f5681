-- Acquires a lock in shared mode, or joins its queue. A reader never overtakes a waiting writer.
--
-- KEYS[1..3]  lock, leases and readers; see group.lua
-- KEYS[4..6]  queue, token counter and identity
--
-- The arguments and results are those of acquire.lua for one lock. The identity is always
-- checked in full.
--@include constants.lua
local lock_key, leases_key, readers_key = KEYS[1], KEYS[2], KEYS[3]
local queue_key, counter_key, identity_key = KEYS[4], KEYS[5], KEYS[6]
local request, ttl_ms, options = ARGV[1], ARGV[2], ARGV[4] or ''

local owner = request:sub(1, RESP_OWNER_LEN)
local client_ms = request:sub(REQUEST_TIME_FIRST, REQUEST_TIME_LAST)
local caller = owner .. request:sub(REQUEST_INFO_FIRST) .. READER_MARK

--@include primary.lua
--@include next_token.lua
--@include handover.lua
--@include group_update.lua

-- Takes a queue member, or the value of a lock that was handed over to one.
local function is_reader(text)
  return text:sub(-#READER_MARK) == READER_MARK
end

local function add_reader(value, ends_at)
  local reader = value:sub(VALUE_OWNER_FIRST, VALUE_OWNER_LAST)
  redis.call('HSET', readers_key, reader, value)
  redis.call('ZADD', leases_key, ends_at, reader)
end

-- Hands the lock over to all readers at the front of the queue. Each gets its token when it
-- accepts. Returns whether a writer is waiting behind them.
local function admit_waiting_readers(now)
  while true do
    local waiter = waiter_at(0)
    if not waiter then return false end

    if not is_reader(waiter) then
      local remaining_ms = math.max(redis.call('PTTL', lock_key), 0)
      if notify(waiter, MESSAGE_RETRY_AFTER .. ' ' .. remaining_ms) ~= 0 then return true end
    elseif waiter == caller or notify(waiter, MESSAGE_RETRY_NOW) ~= 0 then
      add_reader(lock_value(NO_TOKEN, waiter), now + HANDOVER_MS)
    end
    redis.call('ZREM', queue_key, waiter)
  end
end

-- Starts a group with one reader, and returns the group's time.
local function form_group(value, lease_ms)
  -- A user who could not renew or release the lock fails here, before it is granted.
  find_reader(owner, 0)
  remove_reader(owner)

  redis.call('DEL', leases_key, readers_key) -- A broken group leaves these behind.
  add_reader(value, lease_ms)
  save_group(0)
  return 0
end

local value = redis.call('GET', lock_key)

if not value then
  local token, note = next_token()
  value = hand_over(token, caller)
  if not value then
    dequeue(caller)
    admit_waiting_readers(form_group(token .. ':' .. request, ttl_ms))
    return token .. note
  end
end

local now = group_time(value)
if is_reader(value) and value:find(GRANT_PATTERN) and not value:find(GROUP_PATTERN) then
  now = form_group(value, HANDOVER_MS)
end

if now then
  local writer_waits = admit_waiting_readers(now)
  local own_value, remaining_ms = find_reader(owner, now)
  if own_value or not writer_waits then
    local token, note = next_token(own_value)

    -- A delayed duplicate of the request must not undo an extension of the lease.
    add_reader(token .. ':' .. request, now + math.max(tonumber(ttl_ms), remaining_ms or 0))
    save_group(now)
    return token .. note
  end
end

if not options:find(OPTION_JOIN) then require_primary() end
--@include busy.lua
