/* Several clients compete for one lock under random faults. Requests are delayed and duplicated,
 * connections break, and instances are stopped, restarted and emptied.
 *
 * Usage: redlock_adversary MODE MODULE
 *
 *   token_order       Locks are also deleted at random. Tokens must be unique, and an attempt must
 *                     get a higher token than every attempt that succeeded before it started.
 *   mutual_exclusion  Locks are not deleted. In addition, valid leases must never overlap.
 *   no_commit         Like token_order, with a broken commit.lua. A violation must be found.
 *   no_voting_delay   Like mutual_exclusion, with a broken recover.lua. A violation must be found.
 */
#include "backend.h"
#include "backends/redlock/layout.h"
#include "lab/harness/proxy.h"
#include "lab/harness/server.h"
#include "module.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/load_backend.h"
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { INSTANCE_COUNT = 3, CLIENT_COUNT = 3, TOKEN_SLOTS = 1 << 20 };

static const struct backend_ops *backend;
static struct server servers[INSTANCE_COUNT];
static struct proxy *proxies[CLIENT_COUNT][INSTANCE_COUNT];
static int goal;
static bool expect_violation;
static bool inject_data_loss;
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
static atomic_int refused;
static atomic_int attempts;
static atomic_int wiped;
static atomic_int stopped;
static atomic_int replayed;
static atomic_int dropped;
static atomic_int cut;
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

static bool faults_injected(void) {
    return replayed > 0 && cut > 0 && stopped > 0 && wiped > 1;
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
    bool mutant_caught =
        expect_violation && duplicates + out_of_order + overlaps >= (check_exclusion ? 1 : 5);
    bool done =
        atomic_fetch_add(&acquired, 1) + 1 >= goal && (expect_violation || faults_injected());
    if (done || mutant_caught) atomic_store(&finished, true);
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
            atomic_fetch_add(&refused, 1);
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

static bool has_metadata(int i) {
    char *meta = server_redis(servers[i].port, "GET adv:%%r");
    bool valid = meta && strlen(meta) == META_LEN;
    free(meta);
    return valid;
}

/* Empties an instance only if all have metadata, because recovery needs an intact quorum. */
static void wipe(int i, bool restart) {
    for (int k = 0; k < INSTANCE_COUNT; k++)
        if (!has_metadata(k)) return;
    if (restart)
        server_restart(&servers[i]);
    else
        free(server_redis(servers[i].port, "FLUSHALL"));
    atomic_fetch_add(&wiped, 1);
}

static void *inject_faults(void *data) {
    (void)data;
    while (!atomic_load(&finished)) {
        int i = (int)random_between(0, INSTANCE_COUNT - 1);
        int client = (int)random_between(0, CLIENT_COUNT - 1);
        struct proxy *proxy = proxies[client][i];
        int64_t roll = random_between(0, 999);
        if (roll < 500 && !check_exclusion) {
            free(server_redis(servers[i].port, "DEL adv:a"));
            atomic_fetch_add(&dropped, 1);
        } else if (roll < 800) {
            proxy_delay(proxy, random_between(0, 1) ? PROXY_TO_SERVER : PROXY_TO_CLIENT,
                        random_between(0, 2) ? 0 : random_between(1, 4));
        } else if (roll < 960) {
            atomic_fetch_add(&replayed, proxy_replay(proxy));
        } else if (roll < 970) {
            proxy_cut(proxy, false);
            atomic_fetch_add(&cut, 1);
        } else if (roll < 976) {
            server_kill(&servers[i], SIGSTOP);
            pause_us(random_between(1000, 15000));
            server_kill(&servers[i], SIGCONT);
            atomic_fetch_add(&stopped, 1);
        } else if (roll < (check_exclusion ? 1000 : 980) && inject_data_loss) {
            wipe(i, roll % 4 == 0);
            /* Sometimes pause until the voting delay has passed. */
            if (check_exclusion)
                pause_us(random_between(0, 2) ? random_between(0, 100000) : 3000 * ttl_ms);
        }
        pause_us(random_between(0, 800));
    }

    return NULL;
}

static void *enforce_time_limit(void *data) {
    (void)data;
    int ms_per_grant = check_exclusion ? 400 : 40;
    int64_t end_ns =
        clock_after_ms(clock_now_ns(), expect_violation ? 600000 : 900000 + ms_per_grant * goal);

    while (!atomic_load(&finished) && clock_now_ns() < end_ns)
        pause_us(20000);
    atomic_store(&finished, true);
    return NULL;
}

static struct backend *open_client(int client) {
    char text[256];
    pawl_error error = PAWL_ERROR_INIT;
    struct url *url;
    struct backend *instance;

    for (int i = 0; i < INSTANCE_COUNT; i++)
        proxies[client][i] = proxy_start(servers[i].port);
    snprintf(text, sizeof text, "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d?prefix=adv:",
             proxy_port(proxies[client][0]), proxy_port(proxies[client][1]),
             proxy_port(proxies[client][2]));
    if (url_parse(text, &url, &error) || blocking_open(backend, url, &instance, &error) != OP_OK) {
        fprintf(stderr, "%s\n", error.message);
        exit(1);
    }

    url_free(url);
    return instance;
}

static void run(void) {
    pthread_t workers[CLIENT_COUNT];
    pthread_t watcher;
    struct backend *clients[CLIENT_COUNT];

    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_start_redis(&servers[i], NULL);
    for (int client = 0; client < CLIENT_COUNT; client++)
        clients[client] = open_client(client);

    for (int client = 0; client < CLIENT_COUNT; client++)
        pthread_create(&workers[client], NULL, run_worker, clients[client]);
    pthread_create(&watcher, NULL, enforce_time_limit, NULL);

    /* Run in this thread, because servers exit with the thread that started them. */
    inject_faults(NULL);
    for (int client = 0; client < CLIENT_COUNT; client++)
        pthread_join(workers[client], NULL);
    pthread_join(watcher, NULL);

    for (int client = 0; client < CLIENT_COUNT; client++) {
        backend->conn->close(clients[client], false);
        for (int i = 0; i < INSTANCE_COUNT; i++)
            proxy_stop(proxies[client][i]);
    }

    for (int i = 0; i < INSTANCE_COUNT; i++)
        server_stop(&servers[i]);
}

static int choose_goal(void) {
    bool full = getenv("PAWL_TEST_FULL");
    if (expect_violation) return 100000;
    if (check_exclusion) return full ? 2000 : 300;
    if (getenv("PAWL_TEST_SOAK")) return 100000;
    return full ? 25000 : 5000;
}

int main(int argc, char **argv) {
    if (argc < 3) {
        fputs("usage: redlock_adversary MODE MODULE\n", stderr);
        return 2;
    }

    backend = load_backend_file(argv[2]);
    check_exclusion =
        /* Guarantees: redlock-3 */
        strcmp(argv[1], "mutual_exclusion") == 0 || strcmp(argv[1], "no_voting_delay") == 0;
    expect_violation = strcmp(argv[1], "no_commit") == 0 || strcmp(argv[1], "no_voting_delay") == 0;
    inject_data_loss = check_exclusion || !expect_violation;
    ttl_ms = check_exclusion ? 400 : 150;
    goal = choose_goal();
    issued_tokens = calloc(TOKEN_SLOTS, sizeof *issued_tokens);
    run();
    printf("# %d acquisitions of %d attempts; locks dropped %d, requests duplicated %d, "
           "connections cut %d, instances stopped %d, emptied %d, renewals %d\n",
           acquired, attempts, dropped, replayed, cut, stopped, wiped, renewed);
    printf("# duplicate tokens %d, out-of-order tokens %d, overlapping leases %d\n", duplicates,
           out_of_order, overlaps);
    bool violated = duplicates + out_of_order + overlaps > 0;
    bool exercised = acquired >= goal && faults_injected();
    bool passed = expect_violation ? violated : exercised && !violated;
    printf("%s 1 - %s\n", passed ? "ok" : "not ok", argv[1]);
    puts("1..1");
    free(issued_tokens);
    return !passed;
}
