#include "backends/redis/call.h"
#include "net/resp/errors.h"
#include <string.h>

size_t redis_format_decimal(uint64_t value, int width, char *ret) {
    char digits[UINT64_DIGITS];
    size_t start = sizeof digits;
    for (; value || width > 0; width--) {
        digits[--start] = (char)('0' + value % 10);
        value /= 10;
    }

    memcpy(ret, digits + start, sizeof digits - start);
    return sizeof digits - start;
}

void redis_append_script(struct backend_conn *conn, const struct resp_script *script,
                         bool send_source, struct resp_args *args, int n_keys) {
    int n_args = args->n;

    args->n = 0;
    resp_arg_string(args, send_source ? "EVAL" : "EVALSHA");
    resp_arg_string(args, send_source ? script->text : script->sha);
    char key_count[UINT64_DIGITS];
    resp_arg(args, key_count, redis_format_decimal((uint64_t)n_keys, 1, key_count));
    args->n = n_args;

    resp_append(&conn->resp, args);
}

enum op_result redis_call_script(struct backend_conn *conn, const struct resp_script *script,
                                 struct resp_args *args, int n_keys, struct deadline deadline,
                                 redisReply **ret, pawl_error *error) {
    /* The first renewal sends the source, because it may have no time for a second round trip. */
    bool send_source = script == &script_renew && !conn->renew_script_loaded;

    for (;; send_source = true) {
        AUTO_REPLY reply = NULL;
        redis_append_script(conn, script, send_source, args, n_keys);
        enum op_result result = resp_flush(&conn->resp, deadline, error);
        if (result == OP_OK) result = resp_read_reply(&conn->resp, deadline, &reply, error);
        if (result != OP_OK) return result;

        if (reply->type != REDIS_REPLY_ERROR) {
            if (script == &script_renew) conn->renew_script_loaded = true;
            *ret = reply;
            reply = NULL;
            return OP_OK;
        }
        if (send_source || !resp_error_has_code(reply->str, "NOSCRIPT"))
            return resp_map_error(&conn->resp, reply->str, error);
    }
}

enum op_result redis_protocol_error(struct backend_conn *conn, pawl_error *error) {
    resp_set_error(&conn->resp, PAWL_EUNREACHABLE, "the server sent an unexpected reply", error);
    return OP_INDETERMINATE;
}
