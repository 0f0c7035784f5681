-- Constants for the scripts. embed.py substitutes them at build time.
--@constants ../../../base/token.h
--@constants ../../../net/resp/layout.h
--@constants ../layout.h

-- Positions in a lock value. Lua counts from 1, and GETRANGE from 0.
--@define VALUE_OWNER_FIRST RESP_VALUE_OWNER_OFFSET + 1
--@define VALUE_OWNER_LAST RESP_GRANT_LEN
--@define GRANT_LAST_OFFSET RESP_GRANT_LEN - 1

-- Positions in a request (OWNER TIME HOLDER_INFO) and in a queue member (OWNER HOLDER_INFO).
--@define REQUEST_TIME_FIRST RESP_OWNER_LEN + 1
--@define REQUEST_TIME_LAST RESP_OWNER_LEN + RESP_TIME_LEN
--@define REQUEST_INFO_FIRST REQUEST_TIME_LAST + 1
--@define MEMBER_INFO_FIRST RESP_OWNER_LEN + 1

-- Matches the grant at the start of every lock value.
--@define GRANT_PATTERN '^' + '%d' * RESP_TOKEN_LEN + ':' + '%x' * RESP_OWNER_LEN

-- Extracts the prefix from the name of the counter key.
--@define PREFIX_PATTERN '^(.*)%' + IDENTITY_TAG

-- The grant of a group of readers. See group.lua.
--@define GROUP_FORMAT '%s:' + GROUP_MARK + '%016.0f'
--@define GROUP_PATTERN '^%d+:' + GROUP_MARK + '(' + '%d' * 16 + ')'

-- The value of the identity key. See counter.lua.
--@define CLOCK_STATE_FORMAT 'clock %016.0f %016.0f'
--@define CLOCK_STATE_PATTERN '^clock (%d+) (%d+)$'
--@define EMPTY_CLOCK_STATE 'clock 0 0'
--@define IDENTITY_FORMAT '%s %s %016.0f %s'
--@define IDENTITY_PATTERN '^(%x+) (%x+) (%d+) (%-?%d+)$'

-- Text in INFO.
--@define INFO_RUN_ID_PATTERN 'run_id:(%x+)'
--@define INFO_ROLE 'role:'
--@define INFO_PRIMARY 'role:master'
--@define INFO_NOT_PROMOTED 'master_replid2:' + '0' * RESP_SERVER_ID_LEN
--@define INFO_PROMOTION_PATTERN 'master_replid2:(%x+).-second_repl_offset:(%-?%d+)'

-- The scripts format numbers as floats, which are exact up to 2^53. Lua's integer format has only
-- 32 bits on Windows, where fakeredis may run them.
--@define TOKEN_FORMAT '%016.0f'
--@define NO_TOKEN '0' * RESP_TOKEN_LEN
--@define FAR_FUTURE_MS 10 ** RESP_TIME_LEN
--@define US_PER_S 1000000
--@define US_PER_MS 1000
--@define MAX_CLOCK_SKEW_MS TOKEN_DAY_US // US_PER_MS

-- A counter below this value was not seeded from the clock.
--@define MIN_SEEDED_TOKEN 2 ** 40

-- The time that a waiter has to accept a lock that was handed over to it.
--@define HANDOVER_MS 500

-- Waiters retry much more often than this, so only an abandoned queue expires.
--@define QUEUE_TTL_MS 120000
