/* Stored formats that the Redis and Redlock backends share. Lua scripts import these constants
 * through embed.py. Offsets count from 0.
 *
 *   owner          CLIENT_ID REQUEST_ID, in hexadecimal
 *   grant          TOKEN ':' OWNER
 *   lock value     GRANT TIME HOLDER_INFO, where TIME is the client's wall clock in milliseconds
 *   queue member   OWNER HOLDER_INFO */
#ifndef PAWL_NET_RESP_LAYOUT_H
#define PAWL_NET_RESP_LAYOUT_H

#define RESP_TOKEN_LEN 16
#define RESP_CLIENT_ID_LEN 16
#define RESP_OWNER_LEN 48
#define RESP_TIME_LEN 13
#define RESP_GRANT_LEN (RESP_TOKEN_LEN + 1 + RESP_OWNER_LEN)

#define RESP_VALUE_OWNER_OFFSET (RESP_TOKEN_LEN + 1)
#define RESP_VALUE_TIME_OFFSET RESP_GRANT_LEN
#define RESP_VALUE_INFO_OFFSET (RESP_VALUE_TIME_OFFSET + RESP_TIME_LEN)

/* The length of a run ID or replication ID in INFO. */
#define RESP_SERVER_ID_LEN 40

#define RESP_QUEUE_TAG "%q:"

/* A client receives notifications on the channel PREFIX RESP_CHANNEL_TAG CLIENT_ID. */
#define RESP_CHANNEL_TAG "%w:"

/* A notification is "g OWNER" or "n MILLISECONDS OWNER". On Redlock, the former is
 * "g RELEASED_OWNER OWNER". */
#define MESSAGE_RETRY_NOW 'g'
#define MESSAGE_RETRY_AFTER 'n'
#endif
