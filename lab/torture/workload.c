#include "lab/torture/workload.h"
#include "lab/harness/command.h"
#include "lab/harness/sandbox.h"
#include "os/clock.h"

enum { LEAK_WAIT_MS = 30000 };

const char *const workload_names[WORKLOADS] = {"locks", "slots", "readers", "sets", "bank"};

static int count_names(const struct torture_options *options) {
    int n = (int)max_i64(TORTURE_MIN_LOCKS, 2 * options->callers);
    if (options->slots) return (int)max_i64(n / options->slots, 1);
    return options->workload == WORKLOAD_SETS ? n * WORKER_MAX_NAMES : n;
}

static void format_name(int index, char ret[WORKER_NAME_SIZE]) {
    snprintf(ret, WORKER_NAME_SIZE, "lock%d", index + 1);
}

void workload_slot_name(const char *name, int slot, char ret[WORKER_NAME_SIZE]) {
    if (slot == 1)
        snprintf(ret, WORKER_NAME_SIZE, "%s", name);
    else
        snprintf(ret, WORKER_NAME_SIZE, "%.10s#%d", name, slot);
}

struct worker_request workload_choose_acquire(const struct torture_options *options,
                                              uint64_t *random) {
    struct worker_request request = {.op = WORKER_ACQUIRE};
    int n = count_names(options);
    int index = (int)torture_random_between(random, 0, n - 1);

    format_name(index, request.lock);
    if (torture_random_between(random, 0, 9) > 0)
        request.wait_ms = torture_random_between(random, 50, 6000);

    request.slots = options->slots;
    if (options->workload == WORKLOAD_READERS) request.shared = torture_random(random) % 3 > 0;
    if (options->workload != WORKLOAD_SETS) return request;

    /* A timeout would resolve a deadlock, so most sets have none. */
    if (torture_random(random) % 4 > 0) request.wait_ms = PAWL_FOREVER;

    int step = torture_random(random) % 2 ? 1 : -1;
    request.n_also = (int)torture_random_between(random, 1, WORKER_MAX_NAMES - 1);
    for (int i = 0; i < request.n_also; i++) {
        index = (index + n + step * (int)torture_random_between(random, 1, 2)) % n;
        format_name(index, request.also[i]);
    }
    return request;
}

static bool is_leaked(pawl_client *client, int index, int slot, int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = NULL;
    char base[WORKER_NAME_SIZE];
    char name[WORKER_NAME_SIZE];

    format_name(index, base);
    workload_slot_name(base, slot, name);
    options.wait_ms = wait_ms;

    int code = pawl_acquire(client, name, &options, &lock, &error);
    if (code) fprintf(stderr, "  leaked: %s: %s\n", name, error.message);
    pawl_release(lock, 0, NULL);
    return code != PAWL_OK;
}

uint64_t workload_count_leaks(const struct torture_run *run) {
    bool has_slots = run->options->workload == WORKLOAD_SLOTS;
    int first_slot = has_slots ? 0 : 1;
    int last_slot = has_slots ? run->options->slots : 1;
    uint64_t n = 0;

    pawl_client *client;
    if (pawl_open(run->clients[0].url, NULL, &client, NULL)) return 1;

    for (int index = 0; index < count_names(run->options) && !lab_interrupted; index++)
        for (int slot = first_slot; slot <= last_slot; slot++)
            n += is_leaked(client, index, slot, n == 0 ? LEAK_WAIT_MS : 0);
    pawl_close(client);
    return n;
}
