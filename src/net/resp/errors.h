/* Maps Redis error replies to pawl errors. */
#ifndef PAWL_NET_RESP_ERRORS_H
#define PAWL_NET_RESP_ERRORS_H
#include "net/resp/conn.h"

/* Sets `error`. Returns OP_FAILED for a known error, which means that the request had no effect,
 * and OP_INDETERMINATE for any other. */
enum op_result resp_map_error(const struct resp_conn *conn, const char *reply, pawl_error *error);

/* Returns whether the reply has this error code, directly or wrapped in a script error. A code that
 * contains a space matches anywhere in the reply. */
bool resp_error_has_code(const char *reply, const char *code);

/* `reply` may be NULL or of any type. */
static inline bool resp_reply_has_code(const redisReply *reply, const char *code) {
    return reply && reply->type == REDIS_REPLY_ERROR && resp_error_has_code(reply->str, code);
}

/* Returns how many bytes of the reply are safe to show. Redis echoes the arguments of an unknown
 * command, and they may include a password. */
int resp_error_safe_length(const char *reply);

/* Returns whether the ACL denies the command, or the server does not offer it. */
bool resp_reply_is_restriction(const redisReply *reply);
#endif
