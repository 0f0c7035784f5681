/* A reference model of a guard, which the stores are compared with. */
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/contract/guard/fixture.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static char difference[1200];

struct operation {
    enum guard_operation type;
    pawl_guard_write write;
    char data[24];
};

static int random_below(unsigned *seed, int n) {
    return rand_r(seed) % n;
}

static void choose_operation(const struct mirror *mirror, unsigned *seed, struct operation *ret) {
    static const int64_t edge_tokens[] = {
        0, -1, INT64_C(9007199254740991), INT64_C(9007199254740992), 9, 10, 100, INT64_MAX};
    static const char *const services[] = {NULL, NULL, "redis", "etcd", "file", "mem"};
    static const char *const writers[] = {NULL, "a", "b \n'c'"};
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;

    if (random_below(seed, 4))
        ret->type = GUARD_WRITE;
    else
        ret->type = random_below(seed, 3) ? GUARD_SEAL : GUARD_RESET;

    /* A seal may fence all resources of its lock, so they do not share lock names. */
    static char other_lock[sizeof mirror->resource + 1];
    snprintf(other_lock, sizeof other_lock, "%s ", mirror->resource);
    write.resource = mirror->resource;
    write.lock = random_below(seed, 12) ? mirror->resource : other_lock;

    if (random_below(seed, 4)) {
        write.token = (int64_t)mirror->mark.token;
        if (random_below(seed, 2) == 0) write.token += random_below(seed, 4) - 1;
    } else {
        write.token = edge_tokens[random_below(seed, 8)];
    }

    write.rule =
        mirror->mark.rule && random_below(seed, 8) ? PAWL_RULE_DEFAULT : random_below(seed, 3);
    write.writer = writers[random_below(seed, 3)];
    write.service = services[random_below(seed, 6)];
    write.flags = random_below(seed, 8) ? 0 : PAWL_GUARD_ACCEPT_JUMP;
    ret->write = write;
    snprintf(ret->data, sizeof ret->data, "data %d", random_below(seed, 1000));
}

static int apply_to_mirror(struct mirror *mirror, const struct operation *operation) {
    const pawl_guard_write *write = &operation->write;
    struct guard_state found = {.mark = mirror->mark, .now_us = clock_wall_us()};
    struct guard_fence fence = {write->lock, write->token, write->rule, write->flags != 0,
                                write->service};
    struct guard_mark mark;

    if (operation->type == GUARD_RESET) {
        if (write->token < 1 || write->token > INT64_C(9007199254740991)) return PAWL_EINVALID;
        if (!mirror->mark.rule) return PAWL_GNORECORD;
        struct guard_request request = {.fence = {"", write->token},
                                        .writer = write->writer ? write->writer : "me"};
        guard_reset_mark(&found, &request, &mirror->mark);
        return PAWL_OK;
    }

    int code = guard_check(&found, &fence, operation->type, &mark);
    if (code) return code;
    mirror->mark = mark;
    snprintf(mirror->mark.writer, sizeof mirror->mark.writer, "%s",
             write->writer ? write->writer : "me");
    if (operation->type == GUARD_SEAL) return PAWL_OK;
    mirror->mark.written = true;
    strcpy(mirror->data, operation->data);
    return PAWL_OK;
}

static int apply_to_guard(const struct operation *operation) {
    pawl_guard_write write = operation->write;
    if (!write.writer) write.writer = "me";
    if (operation->type == GUARD_RESET)
        return pawl_guard_reset(guard, write.resource, write.token, write.writer, &error);
    if (operation->type == GUARD_SEAL) return pawl_guard_seal(guard, &write, &error);
    return pawl_guard_put(guard, &write, operation->data, strlen(operation->data), &error);
}

static bool record_matches(const struct mirror *mirror, const pawl_guard_record *record) {
    return strcmp(record->lock, mirror->mark.lock) == 0 &&
           (uint64_t)record->token == mirror->mark.token && record->rule == mirror->mark.rule &&
           (record->written != 0) == mirror->mark.written &&
           strcmp(record->writer, mirror->mark.writer) == 0 &&
           strcmp(record->service, mirror->mark.service) == 0 &&
           strcmp(record->data, mirror->data) == 0;
}

const char *mirror_step(struct mirror *mirror, unsigned *seed) {
    static const char *const names[] = {
        [GUARD_WRITE] = "put", [GUARD_SEAL] = "seal", [GUARD_RESET] = "reset"};
    static int count;
    struct operation operation;
    pawl_guard_record *record = NULL;

    /* Occasionally start over with a new resource. */
    if (!*mirror->resource || (mirror->mark.rule && random_below(seed, 30) == 0)) {
        *mirror = (struct mirror){0};
        snprintf(mirror->resource, sizeof mirror->resource, "mirror %d", ++count);
    }

    struct mirror before = *mirror;
    choose_operation(mirror, seed, &operation);
    int expected = apply_to_mirror(mirror, &operation);
    int actual = apply_to_guard(&operation);
    snprintf(difference, sizeof difference,
             "%s of %s: token %" PRId64 ", rule %d, on token %" PRIu64
             ", rule %d, used %d: got %d, expected %d",
             names[operation.type], mirror->resource, operation.write.token, operation.write.rule,
             before.mark.token, before.mark.rule, before.mark.used, actual, expected);
    if (actual != expected) return difference;

    actual = pawl_guard_get(guard, mirror->resource, &record, &error);
    bool matches = mirror->mark.rule ? actual == PAWL_OK && record_matches(mirror, record)
                                     : actual == PAWL_GNORECORD;
    if (!matches)
        strncat(difference, "; the stored record differs",
                sizeof difference - strlen(difference) - 1);
    pawl_guard_free(record);
    return matches ? NULL : difference;
}
