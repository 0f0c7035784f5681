/* Assertions that the Redis system tests share. */
#ifndef PAWL_TESTS_SYSTEM_REDIS_ASSERTIONS_H
#define PAWL_TESTS_SYSTEM_REDIS_ASSERTIONS_H
#include "lab/harness/server.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

/* Requires a pawl_error named `error` in scope. */
#define assert_ok(call)                                                                            \
    do {                                                                                           \
        int code_ = (call);                                                                        \
        if (code_) fail_msg("%s returned %d: %s", #call, code_, error.message);                    \
    } while (0)

/* Requires functions named setup and teardown. */
#define CASE(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

/* Runs a Redis command and fails the test on error. */
static inline void run_redis(const struct server *server, const char *command) {
    char *reply = server_redis(server->port, "%s", command);
    if (!reply || *reply == '-') fail_msg("%s failed: %s", command, reply ? reply : "no reply");
    free(reply);
}

/* Sums the calls in the lines of INFO commandstats that start with `prefix`. */
static inline int64_t count_calls(const struct server *server, const char *prefix) {
    char *stats = server_redis(server->port, "INFO commandstats");
    assert_non_null(stats);

    int64_t n = 0;
    for (const char *line = stats; (line = strstr(line, prefix)); line++)
        n += atoll(strchr(line, '=') + 1);
    free(stats);
    return n;
}

static inline int64_t count_script_calls(const struct server *server) {
    return count_calls(server, "cmdstat_eval");
}

static inline int64_t server_time_s(const struct server *server) {
    return server_redis_int(server->port, "EVAL return(redis.call('TIME')[1]+0) 0");
}
#endif
