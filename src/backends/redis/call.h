/* Calls Lua scripts by hash, and sends their source if the server has not loaded them. */
#ifndef PAWL_BACKENDS_REDIS_CALL_H
#define PAWL_BACKENDS_REDIS_CALL_H
#include "backends/redis/redis.h"

/* Callers reserve this many leading arguments for "EVALSHA HASH NUMKEYS". */
#define SCRIPT_HEADER_ARGS 3
#define UINT64_DIGITS 20

/* Writes `value` padded with zeros to `width`, without a terminator, and returns the length. Using
 * snprintf() instead would add about 10% to the client's cost of a lock. */
size_t redis_format_decimal(uint64_t value, int width, char *ret);

/* Buffers an EVALSHA command, or EVAL if `send_source` is set. */
void redis_append_script(struct backend_conn *conn, const struct resp_script *script,
                         bool send_source, struct resp_args *args, int n_keys);

/* Runs a script. On OP_OK, *ret is a reply other than an error, and the caller must free it. */
enum op_result redis_call_script(struct backend_conn *conn, const struct resp_script *script,
                                 struct resp_args *args, int n_keys, struct deadline deadline,
                                 redisReply **ret, pawl_error *error);

/* Reports a reply of the wrong shape and returns OP_INDETERMINATE. */
enum op_result redis_protocol_error(struct backend_conn *conn, pawl_error *error);
#endif
