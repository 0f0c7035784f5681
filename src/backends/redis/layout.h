/* Constants that the C code and the Lua scripts of the Redis backend share. See also
 * net/resp/layout.h. */
#ifndef PAWL_BACKENDS_REDIS_LAYOUT_H
#define PAWL_BACKENDS_REDIS_LAYOUT_H

/* The identity key is PREFIX IDENTITY_TAG. The counter key is IDENTITY_KEY ':' RUN_ID. */
#define IDENTITY_TAG "%n"
#define IDENTITY_TAG_LEN 2

/* Modes of acquire.lua. "Trust" skips the check of the server's identity (see lock.c). */
#define MODE_JOIN "j"
#define MODE_TRUST "k"
#define MODE_JOIN_TRUST "jk"

/* Queue positions that acquire.lua reports for a caller that is not in the queue. */
#define POSITION_NONE (-1)
#define POSITION_DENIED (-2)

/* Results of release.lua. */
#define RELEASE_NOT_HELD 0
#define RELEASE_DONE 1
#define RELEASE_NOT_NOTIFIED 2

/* A notification is "g OWNER" or "n MILLISECONDS OWNER". */
#define MESSAGE_RETRY_NOW 'g'
#define MESSAGE_RETRY_AFTER 'n'
#endif
