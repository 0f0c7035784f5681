/* Several clients compete for one lock, while test_redlock.py injects random faults.
 *
 * Usage: redlock_adversary MODULE TTL_MS tokens|leases
 *
 * Tokens must be unique, and an attempt must get a higher token than every attempt that succeeded
 * before it started. With "leases", locks are also held and renewed, and valid leases must never
 * overlap. The exit status is 3 after a violation. */
#include "backend.h"
#include "module.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/harness.h"
#include "tests/c/lib/load_backend.h"
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { CLIENT_COUNT = 3, TOKEN_SLOTS = 1 << 20 };

static const struct backend_ops *backend;
static bool check_exclusion;
static int64_t ttl_ms;
static struct holder {
    uint64_t token;
    int64_t deadline_ns;
} holder;
static atomic_int acquired;
static atomic_int duplicates;
static atomic_int out_of_order;
static atomic_int overlaps;
static atomic_int renewed;
static atomic_int attempts;
static atomic_bool finished;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static uint64_t *issued_tokens; /* a hash set of tokens */
static uint64_t highest_token;

static uint64_t read_highest_token(void) {
    pthread_mutex_lock(&mutex);
    uint64_t token = highest_token;
    pthread_mutex_unlock(&mutex);
    return token;
}

static int64_t lease_deadline_ns(int64_t sent_ns, int64_t remaining_ms) {
    /* The core subtracts the same drift allowance. */
    return clock_after_ms(sent_ns, remaining_ms - ttl_ms / 100 - 2);
}

/* Updates the holder's deadline. A deadline of 0 records a release. */
static void update_holder(uint64_t token, int64_t deadline_ns) {
    pthread_mutex_lock(&mutex);
    if (holder.token == token)
        holder = deadline_ns ? (struct holder){token, deadline_ns} : (struct holder){0, 0};
    pthread_mutex_unlock(&mutex);
}

/* `previous_highest` is the highest token that was granted before this attempt started. */
static void check_grant(uint64_t token, uint64_t previous_highest, int64_t deadline_ns) {
    pthread_mutex_lock(&mutex);
    int64_t now = clock_now_ns();
    if (deadline_ns > now) { /* The core would reject an expired grant. */
        if (check_exclusion && holder.token && now < holder.deadline_ns)
            atomic_fetch_add(&overlaps, 1);
        holder = (struct holder){token, deadline_ns};
    }

    size_t slot = token * UINT64_C(0x9E3779B97F4A7C15) >> 44;
    while (issued_tokens[slot] && issued_tokens[slot] != token)
        slot = (slot + 1) % TOKEN_SLOTS;
    if (issued_tokens[slot]) atomic_fetch_add(&duplicates, 1);
    issued_tokens[slot] = token;
    if (token <= previous_highest) atomic_fetch_add(&out_of_order, 1);
    if (token > highest_token) highest_token = token;
    atomic_fetch_add(&acquired, 1);
    pthread_mutex_unlock(&mutex);
}

static void pause_us(int64_t us) {
    struct timespec duration = {us / 1000000, us % 1000000 * 1000};
    ppoll(NULL, 0, &duration, NULL);
}

static struct deadline request_deadline(void) {
    return (struct deadline){clock_after_ms(clock_now_ns(), 1000), -1};
}

struct worker {
    struct backend *backend;
    struct backend_conn *conn;
};

static void disconnect_worker(struct worker *worker) {
    blocking_disconnect(backend, &worker->conn);
}

/* Drives the connection while the lock is held, so that repairs run. */
static void hold_us(struct worker *worker, int64_t us) {
    struct deadline deadline = {clock_now_ns() + us * 1000, -1};
    while (worker->conn && blocking_step(backend, worker->conn, deadline, NULL) == PAWL_OK)
        continue;
}

/* Occasionally keeps the lock for several renewals. */
static void renew_repeatedly(struct worker *worker, struct backend_lease *lease) {
    enum op_result result;
    struct backend_lease *leases[] = {lease};
    pawl_error error = PAWL_ERROR_INIT;

    for (int n = random_between(0, 7) ? 0 : (int)random_between(1, 8); n > 0 && worker->conn; n--) {
        int64_t remaining_ms = 0;
        int64_t sent_ns = clock_now_ns();
        if (blocking_renew(backend, &worker->conn, leases, 1, request_deadline(), &result,
                           &remaining_ms, &error) != OP_OK ||
            result != OP_OK)
            return;
        update_holder(lease->grant->token, lease_deadline_ns(sent_ns, remaining_ms));
        atomic_fetch_add(&renewed, 1);
        hold_us(worker, random_between(0, 30000));
    }
}

static void hold_and_release(struct worker *worker, struct lock_grant *grant,
                             struct backend_lease *lease) {
    enum op_result result = OP_INDETERMINATE;
    struct backend_lease *leases[] = {lease};
    int64_t remaining_ms;
    pawl_error error = PAWL_ERROR_INIT;
    if (random_between(0, 3) == 0) pause_us(random_between(0, 1500));
    if (random_between(0, 3) == 0)
        blocking_renew(backend, &worker->conn, leases, 1, request_deadline(), &result,
                       &remaining_ms, &error);
    if (check_exclusion && random_between(0, 7) == 0)
        hold_us(worker, random_between(0, 1000 * ttl_ms));
    if (check_exclusion) renew_repeatedly(worker, lease);
    update_holder(grant->token, 0);
    if (random_between(0, 5) && worker->conn)
        blocking_release(backend, &worker->conn, grant, request_deadline(), &error);
}

static void *run_worker(void *data) {
    struct worker worker = {.backend = data};
    while (!atomic_load(&finished)) {
        pawl_error error = PAWL_ERROR_INIT;
        struct lock_busy_info busy;
        struct lock_grant grant = {0};
        struct lock_request request = {
            .name = "a", .name_len = 1, .ttl_ms = ttl_ms, .holder_info = "host=h"};
        struct backend_lease lease = {.ttl_ms = ttl_ms, .grant = &grant};
        request.lease = &lease;
        random_bytes(request.owner, sizeof request.owner);
        if (!worker.conn && backend->conn->connect(worker.backend, request_deadline(), &worker.conn,
                                                   &error) != OP_OK) {
            worker.conn = NULL;
            pause_us(2000);
            continue;
        }
        uint64_t previous_highest = read_highest_token();
        enum op_result result = OP_REJECTED;
        int64_t sent_ns = clock_now_ns();
        for (int i = 0; i < 3 && result != OP_OK; i++) { /* Retries reuse the same request. */
            result = blocking_acquire(backend, &worker.conn, &request, false, request_deadline(),
                                      &grant, &busy, &error);
            atomic_fetch_add(&attempts, 1);
            if (result > OP_REJECTED) break;
            if (result == OP_REJECTED) pause_us(random_between(0, 300));
        }
        grant.request = &request;
        if (result == OP_OK) {
            check_grant(grant.token, previous_highest,
                        lease_deadline_ns(sent_ns, grant.remaining_ms));
            hold_and_release(&worker, &grant, &lease);
            backend->lock->free_grant(&grant, false);
        } else if (result == OP_INDETERMINATE) {
            disconnect_worker(&worker);
        }
        backend->lock->free_request(&request, false);
    }

    disconnect_worker(&worker);
    return NULL;
}

static struct backend *open_client(const char *text) {
    pawl_error error = PAWL_ERROR_INIT;
    struct url *url;
    struct backend *client;
    if (url_parse(text, &url, &error) || blocking_open(backend, url, &client, &error) != OP_OK) {
        fprintf(stderr, "%s\n", error.message);
        exit(1);
    }

    url_free(url);
    return client;
}

int main(int argc, char **argv) {
    if (argc != 4) return 2;
    backend = load_backend_file(argv[1]);
    ttl_ms = atoi(argv[2]);
    check_exclusion = strcmp(argv[3], "leases") == 0;
    issued_tokens = calloc(TOKEN_SLOTS, sizeof *issued_tokens);

    pthread_t workers[CLIENT_COUNT];
    struct backend *clients[CLIENT_COUNT];
    for (int i = 0; i < CLIENT_COUNT; i++) {
        clients[i] = open_client(harness_call("new_url"));
        pthread_create(&workers[i], NULL, run_worker, clients[i]);
    }

    while (atoi(harness_call("step %d %d", acquired, duplicates + out_of_order + overlaps)))
        continue;
    atomic_store(&finished, true);
    for (int i = 0; i < CLIENT_COUNT; i++) {
        pthread_join(workers[i], NULL);
        backend->conn->close(clients[i], false);
    }
    free(issued_tokens);

    printf("# %d grants of %d attempts, %d renewals\n", acquired, attempts, renewed);
    printf("# %d duplicate tokens, %d tokens out of order, %d overlapping leases\n", duplicates,
           out_of_order, overlaps);
    return duplicates + out_of_order + overlaps > 0 ? 3 : 0;
}
