-- Constants for all Redlock scripts. The headers define the stored formats. Their offsets start at
-- 0, as in SETRANGE, so string.sub needs OFFSET + 1.
--@constants ../../../net/resp/layout.h
--@constants ../layout.h

--@define TOKEN_FORMAT '%%0%dd' % RESP_TOKEN_LEN
--@define TIME_FORMAT '%%0%dd' % RESP_TIME_LEN
--@define TTL_FORMAT '%%0%dd' % TTL_LEN
--@define ZERO_TOKEN '0' * RESP_TOKEN_LEN
--@define ZERO_TIME '0' * RESP_TIME_LEN

-- Positions in a lock value, for string.sub and for GETRANGE.
--@define OWNER_START RESP_VALUE_OWNER_OFFSET + 1
--@define OWNER_PREFIX_END RESP_VALUE_OWNER_OFFSET + OWNER_PREFIX_LEN
--@define GRANT_LAST_OFFSET RESP_GRANT_LEN - 1

-- Lua numbers are exact up to 2^53.
--@define TOKEN_LIMIT 2**53 - 192

--@define DAY_MS 24 * 60 * 60 * 1000
--@define FIXED_MAX_MS 366 * DAY_MS

-- A lock's counter may expire, because the floor is a safe replacement. Floors differ between
-- instances, so that costs an occasional commit.
--@define COUNTER_TTL_MS 60000

-- How long a free lock is reserved for one waiter.
--@define TURN_MS 500

-- A queue must outlive the longest interval between two retries of a waiter.
--@define QUEUE_TTL_MS 120000

-- INFO contains this line unless the server was recently promoted from a replica.
--@define NOT_PROMOTED 'master_replid2:' + '0' * RESP_SERVER_ID_LEN
