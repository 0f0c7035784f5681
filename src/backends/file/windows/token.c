/* The token counter of a lock directory. It follows the rules in base/token.h.
 *
 * No token exceeds the `bound` that is on the disk. A power failure can lose `last`, but it also
 * ends every connection, and the first token of a connection is above `bound`. So no boot ID is
 * needed.
 *
 * A new bound is 100 ms ahead of the clock, or 256 tokens ahead of the counter if that is more. A
 * busy counter thus flushes ten times in a second, and many short processes do not push it far
 * ahead. */
#include "base/token.h"
#include "backends/file/windows/file.h"
#include "os/clock.h"

#define RESERVED_US 100000
#define RESERVED_TOKENS 256
#define EARLIEST_US INT64_C(1577836800000000) /* 2020-01-01: an earlier clock is unset */

/* It lies within one sector, so it is replaced as a whole. */
struct counter {
    char layout[16];
    struct token_state tokens;
    uint64_t bound;
    uint64_t checksum;
};

static const struct counter new_counter = {.layout = "pawl-windows-1"};

static uint64_t checksum(const struct counter *counter) {
    return name_hash((const char *)counter, offsetof(struct counter, checksum));
}

/* After OP_OK, the caller must unlock GUARD_BYTE. */
static enum op_result lock_and_read(struct backend_conn *conn, struct deadline deadline,
                                    struct counter *ret, pawl_error *error) {
    if (!guard_lock(conn->file, deadline))
        return directory_fail(conn, "lock the token counter", error);

    if (!data_read(conn->file, ret, sizeof *ret)) {
        directory_fail(conn, "read the token counter", error);
    } else if (memcmp(ret, &(struct counter){0}, sizeof *ret) == 0) {
        *ret = new_counter;
        return OP_OK;
    } else if (memcmp(ret->layout, new_counter.layout, sizeof ret->layout) == 0 &&
               ret->checksum == checksum(ret)) {
        return OP_OK;
    } else {
        error_set(error, PAWL_EUNSAFE, conn->path,
                  "the token counter %s\\" LOCK_FILE
                  " is damaged, or is from Linux or a later pawl; use another "
                  "directory, and run pawl token advance URL --to N, where N is the highest token "
                  "that any resource has seen",
                  conn->path);
    }
    byte_unlock(conn->file, GUARD_BYTE);
    return OP_FAILED;
}

static bool write_counter(HANDLE file, struct counter counter) {
    counter.checksum = checksum(&counter);
    return data_write(file, &counter, sizeof counter);
}

/* Until the flush has ended, the new range looks used up, because this process can die first. */
static bool store(HANDLE file, struct counter *counter, int64_t now_us) {
    if (counter->tokens.last > counter->bound) {
        counter->bound = (uint64_t)max_i64(now_us + RESERVED_US,
                                           (int64_t)counter->tokens.last + RESERVED_TOKENS);
        struct counter used_up = *counter;
        used_up.tokens.last = counter->bound;
        if (!write_counter(file, used_up) || !data_flush(file)) return false;
    }
    return write_counter(file, *counter);
}

/* Issues a token, or with `advance` raises the counter to at least `to`. */
static enum op_result issue(struct backend_conn *conn, struct counter *counter, bool advance,
                            uint64_t to, pawl_error *error) {
    int64_t now_us = clock_wall_us();
    struct token_state *tokens = &counter->tokens;
    if (!tokens->since && now_us < EARLIEST_US) {
        error_set(error, PAWL_EUNSAFE, conn->path,
                  "cannot set the token counter in %s from the clock: the system time is before "
                  "2020; set the clock first",
                  conn->path);
        return OP_FAILED;
    }

    if (!conn->has_issued) tokens->last = counter->bound;
    if (advance) {
        token_advance(tokens, now_us, to);
    } else if (!token_grant(tokens, now_us)) {
        error_set(error, PAWL_EUNSAFE, conn->path, "the token counter in %s is exhausted",
                  conn->path);
        return OP_FAILED;
    }
    if (!tokens->since) tokens->since = tokens->last;

    if (!store(conn->file, counter, now_us))
        return directory_fail(conn, "write the token counter", error);
    conn->has_issued = true;
    return OP_OK;
}

enum op_result counter_next(struct backend_conn *conn, struct deadline deadline, uint64_t *ret,
                            pawl_error *error) {
    struct counter counter;
    if (lock_and_read(conn, deadline, &counter, error)) return OP_FAILED;

    enum op_result result = issue(conn, &counter, false, 0, error);
    byte_unlock(conn->file, GUARD_BYTE);
    *ret = counter.tokens.last;
    return result;
}

enum op_result counter_get_or_advance(struct backend_conn *conn, bool advance, uint64_t to,
                                      struct deadline deadline, struct token_info *ret,
                                      pawl_error *error) {
    struct counter counter;
    if (lock_and_read(conn, deadline, &counter, error)) return OP_FAILED;

    enum op_result result = advance ? issue(conn, &counter, true, to, error) : OP_OK;
    byte_unlock(conn->file, GUARD_BYTE);
    *ret = (struct token_info){counter.tokens.since, counter.tokens.last, clock_wall_us()};
    return result;
}
