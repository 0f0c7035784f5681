/* The counter file is fixed-width text, so it is readable and one field can be updated without
 * formatting the rest. It fits in one disk sector, and a checksum detects damage. */
#include "backends/file/token.h"
#include "backends/file/digits.h"
#include "base/token.h"
#include "os/clock.h"
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <time.h>
#include <unistd.h>

#define FILE_PREFIX "pawl tokens 1\nlast "
#define BOOT_PREFIX "\nboot "

enum {
    CHECKSUM_OFFSET = 200,
    INODE_DIGITS = 20,
    BIRTH_DIGITS = 25,
};

/* A process that finds the counter locked first yields, then sleeps briefly, then sleeps longer. */
enum {
    YIELD_TRIES = 20,
    SHORT_SLEEP_TRIES = 40,
    SHORT_SLEEP_NS = 50000,
    LONG_SLEEP_NS = 1000000,
};

/* --- File format --- */

static uint64_t checksum(const char *text) {
    uint64_t hash = UINT64_C(0xcbf29ce484222325);
    uint64_t word;
    for (size_t i = 0; i < CHECKSUM_OFFSET; i += sizeof word) {
        memcpy(&word, text + i, sizeof word);
        hash = (hash ^ word) * UINT64_C(0x9E3779B97F4A7C15);
        hash ^= hash >> 32;
    }
    return hash;
}

static void put_checksum(char **cursor, const char *text) {
    uint64_t sum = checksum(text);
    put_text(cursor, "check ", 6);
    for (int i = 60; i >= 0; i -= 4)
        *(*cursor)++ = "0123456789abcdef"[sum >> i & 15];
    put_text(cursor, "\n\n", 2);
}

static void print_state(const struct counter_state *state, char ret[COUNTER_SIZE]) {
    char *cursor = ret;
    put_number(&cursor, FILE_PREFIX, TOKEN_DIGITS, state->last);
    put_number(&cursor, "\nsince ", TOKEN_DIGITS, state->since);
    put_number(&cursor, "\nbound ", TOKEN_DIGITS, state->bound);
    put_number(&cursor, "\nsynced ", TOKEN_DIGITS, state->synced);
    put_text(&cursor, BOOT_PREFIX, strlen(BOOT_PREFIX));
    put_text(&cursor, state->boot_id, BOOT_ID_LENGTH);
    put_number(&cursor, "\nfile ", INODE_DIGITS, state->ino);
    put_number(&cursor, " ", BIRTH_DIGITS, state->birth_ns);
    put_text(&cursor, "\n", 1);
    assert(cursor == ret + CHECKSUM_OFFSET);
    put_checksum(&cursor, ret);
}

/* Updates only the last token and the checksum in `text`. */
static void print_last(uint64_t last, char text[COUNTER_SIZE]) {
    char *cursor = text;
    char *sum = text + CHECKSUM_OFFSET;
    put_number(&cursor, FILE_PREFIX, TOKEN_DIGITS, last);
    put_checksum(&sum, text);
}

/* Parses `prefix` followed by exactly `digits` digits, and advances *cursor. */
static bool parse_number(const char **cursor, const char *prefix, int digits, uint64_t *ret) {
    size_t length = strlen(prefix);
    uint64_t n = 0;
    if (memcmp(*cursor, prefix, length) != 0) return false;

    *cursor += length;
    for (int i = 0; i < digits; i++, (*cursor)++) {
        if (**cursor < '0' || **cursor > '9') return false;
        n = n * 10 + (uint64_t)(**cursor - '0');
    }

    *ret = n;
    return true;
}

static bool parse_state(const char text[COUNTER_SIZE], struct counter_state *ret) {
    struct counter_state state = {0};
    const char *cursor = text;
    char expected[COUNTER_SIZE - CHECKSUM_OFFSET];
    char *end = expected;
    if (!parse_number(&cursor, FILE_PREFIX, TOKEN_DIGITS, &state.last) ||
        !parse_number(&cursor, "\nsince ", TOKEN_DIGITS, &state.since) ||
        !parse_number(&cursor, "\nbound ", TOKEN_DIGITS, &state.bound) ||
        !parse_number(&cursor, "\nsynced ", TOKEN_DIGITS, &state.synced) ||
        memcmp(cursor, BOOT_PREFIX, strlen(BOOT_PREFIX)) != 0)
        return false;

    cursor += strlen(BOOT_PREFIX);
    memcpy(state.boot_id, cursor, BOOT_ID_LENGTH);
    cursor += BOOT_ID_LENGTH;
    if (!parse_number(&cursor, "\nfile ", INODE_DIGITS, &state.ino) ||
        !parse_number(&cursor, " ", BIRTH_DIGITS, &state.birth_ns))
        return false;

    put_checksum(&end, text);
    if (memcmp(text + CHECKSUM_OFFSET, expected, sizeof expected) != 0) return false;
    if (state.since > state.last || state.last > state.bound || state.synced > state.bound ||
        state.bound > TOKEN_MAX + COUNTER_RESERVATION)
        return false;

    *ret = state;
    return true;
}

/* --- Opening and locking --- */

static int counter_error(const struct file_directory *dir, const char *action, pawl_error *error) {
    return directory_errno(dir, dir->counter_file, action, error);
}

static int create_counter(struct file_directory *dir, pawl_error *error) {
    struct counter_state empty = {.boot_id = "------------------------------------"};
    char text[COUNTER_SIZE];
    print_state(&empty, text);
    return directory_create_file(dir, dir->counter_file, text, COUNTER_SIZE, 0, true, error);
}

static int open_counter(struct file_directory *dir, pawl_error *error) {
    struct stat status;
    int fd;

    for (int tries = 0;; tries++) {
        fd = directory_openat(dir, dir->counter_file, 0);
        if (fd >= 0) break;
        if (errno != ENOENT || tries == MAX_REOPENS)
            return directory_open_error(dir, dir->counter_file, "token counter", error);
        int code = create_counter(dir, error);
        if (code) return code;
    }

    int code = directory_check_file(dir, fd, dir->counter_file, "token counter", &status, error);
    if (code) {
        close(fd);
        return code;
    }

    dir->counter = (struct counter){
        .fd = fd, .dev = status.st_dev, .ino = status.st_ino, .birth_ns = fs_birth_ns(fd)};
    return PAWL_OK;
}

int counter_ensure_open(struct file_directory *dir, pawl_error *error) {
    if (dir->counter.fd >= 0) return PAWL_OK;

    int code = directory_refresh(dir, error);
    return code ? code : open_counter(dir, error);
}

static void unlock_counter(struct file_directory *dir) {
    flock(dir->counter.fd, LOCK_UN);
}

static void close_counter(struct file_directory *dir) {
    unlock_counter(dir);
    close(dir->counter.fd);
    dir->counter.fd = -1;
}

/* The counter is normally locked for microseconds. A long wait means that its holder was
 * stopped. */
static int lock_counter(struct file_directory *dir, struct deadline deadline, pawl_error *error) {
    for (int tries = 0; flock(dir->counter.fd, LOCK_EX | LOCK_NB) != 0; tries++) {
        if (errno != EWOULDBLOCK && errno != EINTR)
            return counter_error(dir, "lock the token counter", error);
        if (tries < YIELD_TRIES) {
            sched_yield();
            continue;
        }
        if (clock_now_ns() >= deadline.at_ns)
            return error_set(error, PAWL_EUNREACHABLE, dir->counter_file,
                             "cannot lock the token counter %s/%s: timed out; use lslocks to check "
                             "whether a stopped process holds it",
                             dir->path, dir->counter_file);
        struct timespec delay = {.tv_nsec =
                                     tries < SHORT_SLEEP_TRIES ? SHORT_SLEEP_NS : LONG_SLEEP_NS};
        nanosleep(&delay, NULL);
        if (poll(&(struct pollfd){.fd = deadline.cancel_fd, .events = POLLIN}, 1, 0) > 0)
            return error_set(error, PAWL_ECANCELLED, dir->counter_file,
                             "cancelled while waiting for the token counter");
    }
    return PAWL_OK;
}

/* Returns whether the counter's path still refers to the open file. Detects its removal
 * immediately, and a rename of the file or its directory within a millisecond. */
static bool is_current(struct file_directory *dir) {
    struct counter *counter = &dir->counter;
    struct fs_inode found;
    int64_t now = clock_now_ns();
    if (now - counter->path_checked_ns < NS_PER_MS) return fd_is_linked(counter->fd);

    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", dir->path, dir->counter_file);
    counter->path_checked_ns = now;
    return fs_inode(AT_FDCWD, path, &found) && found.ino == counter->ino &&
           found.dev == counter->dev;
}

/* Locks and reads the counter. On success the caller must unlock it. */
static int lock_and_read(struct file_directory *dir, struct deadline deadline,
                         struct counter_state *ret, pawl_error *error) {
    struct counter *counter = &dir->counter;
    for (int tries = 0;; tries++) {
        int code = counter_ensure_open(dir, error);
        if (code == PAWL_OK) code = lock_counter(dir, deadline, error);
        if (code) return code;
        if (is_current(dir)) break;
        /* The file was replaced, for example by a restore. Open the new one. */
        close_counter(dir);
        if (tries == MAX_REOPENS)
            return error_set(
                error, PAWL_EUNREACHABLE, dir->counter_file,
                "cannot lock the token counter %s/%s: another process keeps replacing it",
                dir->path, dir->counter_file);
    }

    char text[COUNTER_SIZE];
    ssize_t n = pread(counter->fd, text, COUNTER_SIZE, 0);
    int code = PAWL_OK;
    if (n == COUNTER_SIZE && counter->text[0] && memcmp(text, counter->text, COUNTER_SIZE) == 0)
        *ret = counter->state;
    else if (n < 0)
        code = counter_error(dir, "read the token counter", error);
    else if (n != COUNTER_SIZE || !parse_state(text, ret))
        code = error_set(
            error, PAWL_EUNSAFE, dir->counter_file,
            "the token counter %s/%s is damaged or has another layout; to start again with "
            "rising tokens, check the system clock, remove the file, and run pawl token advance "
            "URL "
            "--to N, where N is the highest token that any resource has seen",
            dir->path, dir->counter_file);
    if (code) unlock_counter(dir);
    return code;
}

/* --- Issuing tokens --- */

static int write_state(struct file_directory *dir, const struct counter_state *state,
                       pawl_error *error) {
    struct counter *counter = &dir->counter;
    counter->state.last = state->last;
    if (counter->text[0] && memcmp(&counter->state, state, sizeof *state) == 0) {
        print_last(state->last, counter->text);
    } else {
        counter->state = *state;
        print_state(state, counter->text);
    }

    ssize_t n = counter_io.write(counter->fd, counter->text, COUNTER_SIZE, 0);
    if (n >= 0 && n != COUNTER_SIZE) errno = ENOSPC;
    return n == COUNTER_SIZE ? PAWL_OK : counter_error(dir, "write the token counter", error);
}

/* Reserves a range above `last`. The bound is flushed to disk before it is marked as synced. */
static int reserve_range(struct file_directory *dir, struct counter_state *state,
                         pawl_error *error) {
    state->bound = state->last + COUNTER_RESERVATION;
    int code = write_state(dir, state, error);
    if (code == PAWL_OK && counter_io.sync(dir->counter.fd) != 0)
        code = counter_error(dir, "sync the token counter", error);
    if (code) return code;
    state->synced = state->bound;
    return write_state(dir, state, error);
}

static int check_clock_is_set(const struct file_directory *dir, int64_t now_us, pawl_error *error) {
    if (now_us >= COUNTER_EARLIEST_US) return PAWL_OK;
    return error_set(error, PAWL_EUNSAFE, dir->counter_file,
                     "cannot set the token counter %s/%s from the clock: the system time is before "
                     "2020; set the clock first",
                     dir->path, dir->counter_file);
}

/* Returns false for a new counter, and for one that was copied from a backup. A sandbox can hide
 * the creation time from some of the processes. An unknown time therefore matches any other, or
 * those processes and the rest would reseed the counter in turns. */
static bool is_same_file(const struct file_directory *dir, const struct counter_state *state) {
    if (state->ino != dir->counter.ino) return false;
    return !state->birth_ns || !dir->counter.birth_ns || state->birth_ns == dir->counter.birth_ns;
}

static bool is_same_boot(const struct file_directory *dir, const struct counter_state *state) {
    return memcmp(state->boot_id, dir->boot_id, BOOT_ID_LENGTH) == 0;
}

/* After a quick reboot, the reserved range still ends in the future. Only the clock orders the
 * counters of different users, so such a counter waits until the clock has passed that range. */
static int wait_after_reboot(const struct file_directory *dir, const struct counter_state *state,
                             struct deadline deadline, int64_t *now_us, pawl_error *error) {
    bool is_per_user = dir->is_default || fs_is_public(&dir->status);
    if (!is_per_user || is_same_boot(dir, state)) return PAWL_OK;

    int64_t wait_us = (int64_t)state->bound + 1 - *now_us;
    if (wait_us <= 0 || wait_us > (int64_t)COUNTER_RESERVATION) return PAWL_OK;

    int64_t end_ns = clock_now_ns() + wait_us * 1000;
    bool cancelled =
        clock_wait_fd(-1, 0, min_i64(end_ns, deadline.at_ns), deadline.cancel_fd) == -1;
    if (clock_now_ns() < end_ns)
        return error_set(error, cancelled ? PAWL_ECANCELLED : PAWL_EUNREACHABLE, dir->counter_file,
                         "cannot use the token counter %s/%s so soon after a reboot; retry in 5 s",
                         dir->path, dir->counter_file);

    *now_us += wait_us;
    return PAWL_OK;
}

/* Raises the counter above any lost tokens if the machine has rebooted or the file is new or
 * restored. */
static int recover_state(const struct file_directory *dir, struct counter_state *state,
                         int64_t now_us, pawl_error *error) {
    bool same_file = is_same_file(dir, state);
    bool same_boot = is_same_boot(dir, state);
    if (same_file && same_boot) return PAWL_OK;

    struct token_state tokens = {.since = state->since,
                                 .last = same_boot ? state->last : state->bound};
    if (!same_file) {
        int code = check_clock_is_set(dir, now_us, error);
        if (code) return code;
        token_reseed(&tokens, now_us);
    }

    state->since = tokens.since;
    state->last = tokens.last;
    state->synced = 0; /* forces a flush before the next token is issued */
    state->ino = dir->counter.ino;
    state->birth_ns = dir->counter.birth_ns;
    memcpy(state->boot_id, dir->boot_id, sizeof dir->boot_id);
    return PAWL_OK;
}

static int exhausted_error(const struct file_directory *dir, pawl_error *error) {
    return error_set(error, PAWL_EUNSAFE, dir->counter_file,
                     "cannot issue a token: the counter %s/%s has reached its limit of 2^53",
                     dir->path, dir->counter_file);
}

enum op_result counter_next_token(struct file_directory *dir, struct deadline deadline,
                                  uint64_t *ret, pawl_error *error) {
    struct counter_state state;
    int64_t now;
    if (lock_and_read(dir, deadline, &state, error)) return OP_FAILED;

    int code = counter_time(dir, state.last, !is_same_file(dir, &state), 0, &now, error);
    if (code == PAWL_OK) code = wait_after_reboot(dir, &state, deadline, &now, error);
    if (code == PAWL_OK) code = recover_state(dir, &state, now, error);
    struct token_state tokens = {.since = state.since, .last = state.last};
    if (code == PAWL_OK && token_grant(&tokens, now) == 0) code = exhausted_error(dir, error);
    if (code == PAWL_OK) {
        state.last = tokens.last;
        if (tokens.last > state.synced)
            code = reserve_range(dir, &state, error);
        else
            code = write_state(dir, &state, error);
    }

    unlock_counter(dir);
    if (code) return OP_FAILED;

    assert(tokens.last <= state.synced); /* no token is issued before its range is on disk */
    *ret = tokens.last;
    return OP_OK;
}

static int advance_to(struct file_directory *dir, struct counter_state *state, uint64_t to,
                      struct deadline deadline, pawl_error *error) {
    int64_t now;
    int code = counter_time(dir, state->last, true, to, &now, error);
    if (code == PAWL_OK) code = check_clock_is_set(dir, now, error);
    if (code == PAWL_OK) code = wait_after_reboot(dir, state, deadline, &now, error);
    if (code == PAWL_OK) code = recover_state(dir, state, now, error);
    struct token_state tokens = {.since = state->since, .last = state->last};
    if (code) return code;

    token_advance(&tokens, now, to);
    if (tokens.last > TOKEN_MAX) return exhausted_error(dir, error);

    state->since = tokens.since;
    state->last = tokens.last;
    return reserve_range(dir, state, error);
}

enum op_result counter_get_or_advance(struct file_directory *dir, bool advance, uint64_t to,
                                      struct deadline deadline, struct token_info *ret,
                                      pawl_error *error) {
    struct counter_state state;
    /* Force a check of the path, because an advance of a renamed counter would be lost. */
    dir->counter.path_checked_ns = 0;
    if (lock_and_read(dir, deadline, &state, error)) return OP_FAILED;

    int code = advance ? advance_to(dir, &state, to, deadline, error) : PAWL_OK;
    unlock_counter(dir);
    if (code) return OP_FAILED;

    *ret = (struct token_info){
        .since = state.since, .last = state.last, .clock_us = counter_io.wall_us()};
    if (state.ino)
        snprintf(ret->stored_id, sizeof ret->stored_id, "%s %" PRIu64 " %" PRIu64, state.boot_id,
                 state.ino, state.birth_ns);
    snprintf(ret->server_id, sizeof ret->server_id, "%s %" PRIu64 " %" PRIu64, dir->boot_id,
             (uint64_t)dir->counter.ino,
             is_same_file(dir, &state) ? state.birth_ns : dir->counter.birth_ns);
    return OP_OK;
}
