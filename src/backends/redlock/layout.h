/* Stored formats and reply codes. The Lua scripts import these constants through embed.py. */
#ifndef PAWL_BACKENDS_REDLOCK_LAYOUT_H
#define PAWL_BACKENDS_REDLOCK_LAYOUT_H
#include "net/resp/layout.h"

/* An owner is the client ID followed by random hex digits. Each attempt changes the last four. */
#define OWNER_PREFIX_LEN (RESP_OWNER_LEN - 4)

/* An epoch is a decimal sequence number, a dot and a random ID. Each recovery starts a new one. */
#define EPOCH_NUMBER_LEN 16
#define EPOCH_ID_OFFSET (EPOCH_NUMBER_LEN + 1)
#define EPOCH_LEN (EPOCH_ID_OFFSET + 16)

#define TTL_LEN 8

/* An instance remembers the longest TTL up to this value, and longer leases one by one. See
 * recovery.h. */
#define SHORT_TTL_MAX_MS 60000

/* Each instance stores its metadata in one string of fixed-width fields, separated by spaces.
 * Offsets start at 0, and each _END is exclusive. TTLs and times are in milliseconds. */

/* The instance has never issued a token above the floor, for any lock. */
#define META_FLOOR_OFFSET 0
#define META_FLOOR_END (META_FLOOR_OFFSET + RESP_TOKEN_LEN)

/* Every new token is above the base. */
#define META_BASE_OFFSET (META_FLOOR_END + 1)
#define META_BASE_END (META_BASE_OFFSET + RESP_TOKEN_LEN)

#define META_EPOCH_OFFSET (META_BASE_END + 1)
#define META_EPOCH_END (META_EPOCH_OFFSET + EPOCH_LEN)

/* These two IDs identify the Redis process that may vote with this metadata. */
#define META_RUN_ID_OFFSET (META_EPOCH_END + 1)
#define META_RUN_ID_END (META_RUN_ID_OFFSET + RESP_SERVER_ID_LEN)
#define META_REPL_ID_OFFSET (META_RUN_ID_END + 1)
#define META_REPL_ID_END (META_REPL_ID_OFFSET + RESP_SERVER_ID_LEN)

/* The floor at the last recovery. A lock with a token up to this value comes from old data. */
#define META_CUTOFF_OFFSET (META_REPL_ID_END + 1)
#define META_CUTOFF_END (META_CUTOFF_OFFSET + RESP_TOKEN_LEN)

/* The longest short TTLs of the current and the previous period, and the start of the current
 * period. A period lasts at least a day, and a voting delay starts a new one. */
#define META_TTL_OFFSET (META_CUTOFF_END + 1)
#define META_TTL_END (META_TTL_OFFSET + TTL_LEN)
#define META_PREVIOUS_TTL_OFFSET (META_TTL_END + 1)
#define META_PREVIOUS_TTL_END (META_PREVIOUS_TTL_OFFSET + TTL_LEN)
#define META_PERIOD_OFFSET (META_PREVIOUS_TTL_END + 1)
#define META_PERIOD_END (META_PERIOD_OFFSET + RESP_TIME_LEN)

/* The instance does not vote before this time on its own clock. Zero means no delay. */
#define META_VOTES_AT_OFFSET (META_PERIOD_END + 1)
#define META_LEN (META_VOTES_AT_OFFSET + RESP_TIME_LEN)

/* The first character of a script's reply. See check_voter.lua for the last four. */
#define REPLY_GRANTED 'G'
#define REPLY_STATUS 'S' /* followed by one STATUS_ character per lock */
#define REPLY_VOTING 'V'
#define REPLY_EMPTY 'U'
#define REPLY_RESTARTED 'R'
#define REPLY_WRONG_EPOCH 'E'
#define REPLY_WAITING 'W'

#define STATUS_HELD '1'
#define STATUS_NOT_HELD '0'

/* The steps of recover.lua. */
#define STEP_READ "L"
#define STEP_PREPARE "P"
#define STEP_BUMP_EPOCH "B"
#define STEP_RESTORE "S"
#define STEP_ADVANCE "A"
#define STEP_TRUST "T"
#define STEP_FORCE "F"

/* Replaces the queue member in the request of a starving waiter that gets no notifications. */
#define CLAIM_TURN "claim"
#endif
