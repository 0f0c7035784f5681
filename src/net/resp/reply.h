/* Checks the shape of a reply. hiredis reads a value of another type as 0 or as empty, which could
 * pass for a busy or a free lock. */
#ifndef PAWL_NET_RESP_REPLY_H
#define PAWL_NET_RESP_REPLY_H
#include "base/shape.h"
#include "net/resp/conn.h"
#include <string.h>

/* Returns whether the reply is an array with one element for each letter of `types`:
 *
 *     a   an array
 *     i   an integer
 *     s   a string
 *     S   a string or nil
 *     n   a string with a number, as in base/shape.h */
static inline bool resp_is_array_of(const redisReply *reply, const char *types) {
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != strlen(types)) return false;

    for (size_t i = 0; types[i]; i++) {
        const redisReply *element = reply->element[i];
        bool is_string = element->type == REDIS_REPLY_STRING || element->type == REDIS_REPLY_STATUS;
        if (types[i] == 'a' && element->type != REDIS_REPLY_ARRAY) return false;
        if (types[i] == 'i' && element->type != REDIS_REPLY_INTEGER) return false;
        if (types[i] == 's' && !is_string) return false;
        if (types[i] == 'S' && !is_string && element->type != REDIS_REPLY_NIL) return false;
        if (types[i] == 'n' && !(is_string && shape_admits_value("1n", 0, element->str)))
            return false;
    }
    return true;
}

/* Returns whether the reply is an integer from 0 to `max`. */
static inline bool resp_is_code(const redisReply *reply, int max) {
    return reply->type == REDIS_REPLY_INTEGER && reply->integer >= 0 && reply->integer <= max;
}

/* Returns whether the reply is a string that has `n` flags, each '0' or '1', after `offset` other
 * bytes. */
static inline bool resp_is_flags(const redisReply *reply, size_t offset, int n) {
    return reply->type == REDIS_REPLY_STRING && (size_t)reply->len == offset + (size_t)n &&
           strspn(reply->str + offset, "01") == (size_t)n;
}
#endif
