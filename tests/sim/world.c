#include "tests/sim/world.h"
#include "backends/mem/mem.h"
#include "core/client.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/lib/fault.h"
#include "tests/lib/lease_backend.h"
#include "tests/sim/scheduler.h"
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define CLIENTS 4
#define USERS 2
#define NAMES 2
#define ATTEMPTS_MAX 128
#define FAULTY_NS (20 * NS_PER_S) /* Faults are injected during this initial period. */
#define END_NS (200 * NS_PER_S)   /* All calls must have returned by this time. */
#define WOKEN_NS (200 * NS_PER_MS)

extern const struct backend_ops mem_backend;
bool world_traced;

const char *const invariant_names[INVARIANTS] = {
    [INVARIANT_NONE] = "none",
    [INVARIANT_ONE_HOLDER] = "holders exclude each other",
    [INVARIANT_SERVICE_AGREES] = "the service confirms every held lock",
    [INVARIANT_LOSS_IS_FINAL] = "a lost lock stays lost",
    [INVARIANT_NO_FALSE_LOSS] = "a valid lock is not reported lost",
    [INVARIANT_LOSS_REPORTED] = "each loss is reported once",
    [INVARIANT_TOKENS_INCREASE] = "tokens increase",
    [INVARIANT_LOCAL_ORDER] = "threads of one client acquire in order",
    [INVARIANT_WOKEN] = "a free lock wakes its waiter",
    [INVARIANT_CALLS_RETURN] = "every call returns",
    [INVARIANT_NO_ORPHANS] = "no orphaned holder or waiter remains",
    [INVARIANT_CONTRACT] = "the core follows its API contracts",
};

struct client {
    struct host host;
    struct fault *fault;
    pawl_client *pawl;
    int number;
    int users;  /* The number of application threads still running. */
    bool ended; /* The worker has finished too. */
};

/* One attempt to acquire a lock, as the application sees it. */
struct attempt {
    struct client *client;
    pawl_lock *lock;
    int name;
    int order;
    bool shared;
    bool is_async;
    bool pending;
    bool granted;
    bool released;
    bool lost;
    int64_t began_ns;
    int64_t last_valid_until_ns;
    int64_t token;
    int granted_events;
    int failed_events;
    int lost_events;
};

static struct {
    uint64_t seed;
    struct outcome *outcome;
    struct client clients[CLIENTS];
    struct attempt attempts[ATTEMPTS_MAX];
    int n_attempts;
    struct attempt *holders[CLIENTS * USERS];
    int n_holders;
    int64_t highest[NAMES];
    int64_t highest_exclusive[NAMES];
    int64_t start_ns;
    int64_t not_held_since_ns[NAMES];
    bool fault_free;
    bool late_requests;
    bool shared_leases;      /* All locks of a client share one lease, as on etcd. */
    struct backend *backend; /* Direct access to the service, without faults. */
    struct backend_conn *conn;
} world;

static const struct deadline no_deadline = {INT64_MAX, -1};

static void __attribute__((format(printf, 2, 3)))
report_violation(enum invariant invariant, const char *format, ...) {
    if (world.outcome->violated) return;
    world.outcome->violated = invariant;
    va_list arguments;
    va_start(arguments, format);
    int n = snprintf(world.outcome->text, sizeof world.outcome->text,
                     "at %lld ms: ", (long long)((virtual_true_ns() - world.start_ns) / NS_PER_MS));
    vsnprintf(world.outcome->text + n, sizeof world.outcome->text - (size_t)n, format, arguments);
    va_end(arguments);
}

/* Prints one line of the trace as a TAP comment. */
static void __attribute__((format(printf, 2, 3)))
trace(const struct client *client, const char *format, ...) {
    if (!world_traced) return;
    va_list arguments;
    va_start(arguments, format);
    int64_t us = (virtual_true_ns() - world.start_ns) / 1000;
    printf("# %6lld.%03lld client %d: ", (long long)(us / 1000), (long long)(us % 1000),
           client->number);
    vprintf(format, arguments);
    printf("\n");
    va_end(arguments);
}

static void trace_event(const pawl_event *event, const char *name, void *data) {
    static const char *const types[] = {"",          "granted",  "failed",  "lost",   "degraded",
                                        "recovered", "released", "waiting", "renewed"};
    trace(data, "%s %s, token %lld, code %d %s", name,
          event->type <= PAWL_EVENT_RENEWED ? types[event->type] : "?", (long long)event->token,
          event->code, event->message);
}

static void format_name(int name, char ret[32]) {
    snprintf(ret, 32, "%llu/%d", (unsigned long long)world.seed, name);
}

static bool faults_are_off(void) {
    return world.fault_free || virtual_true_ns() - world.start_ns >= FAULTY_NS;
}

/* --- invariants --- */

static bool excludes(const struct attempt *attempt, const struct attempt *other) {
    return attempt->name == other->name && !(attempt->shared && other->shared);
}

static bool held_at_service(const struct attempt *attempt) {
    return mem_backend.verify(world.conn, &attempt->lock->grant, no_deadline, NULL) == OP_OK;
}

static void check_holder(struct attempt *attempt) {
    bool held = pawl_check(attempt->lock) == PAWL_OK;
    int64_t valid_until_ns = lock_valid_until(attempt->lock);
    int64_t now = virtual_read_ns(&attempt->client->host.clock);

    /* Check the deadline as well as pawl_check, because the descriptors follow the deadline. */
    if ((held || valid_until_ns > now) && attempt->lost)
        report_violation(INVARIANT_LOSS_IS_FINAL, "client %d, token %lld", attempt->client->number,
                         (long long)attempt->token);
    if (held && !held_at_service(attempt))
        report_violation(INVARIANT_SERVICE_AGREES, "client %d, token %lld, %lld ms left",
                         attempt->client->number, (long long)attempt->token,
                         (long long)pawl_remaining_ms(attempt->lock));

    if (valid_until_ns == INT64_MIN && attempt->last_valid_until_ns > now &&
        held_at_service(attempt))
        report_violation(INVARIANT_NO_FALSE_LOSS,
                         "client %d, token %lld, %lld ms before the deadline",
                         attempt->client->number, (long long)attempt->token,
                         (long long)((attempt->last_valid_until_ns - now) / NS_PER_MS));

    attempt->last_valid_until_ns = valid_until_ns;
    if (!held) attempt->lost = world.outcome->had_loss = true;

    for (int i = 0; held && i < world.n_holders; i++) {
        const struct attempt *other = world.holders[i];
        if (other != attempt && excludes(attempt, other) && pawl_check(other->lock) == PAWL_OK)
            report_violation(INVARIANT_ONE_HOLDER, "clients %d and %d, tokens %lld and %lld",
                             attempt->client->number, other->client->number,
                             (long long)attempt->token, (long long)other->token);
    }
}

/* A shared holder weighs 1, so a total above this means that an exclusive holder is not alone. */
enum { EXCLUSIVE_WEIGHT = 1000 };

static bool count_holder(const struct lock_record *record, void *data) {
    int *weight = data;
    if (record->position == 0) *weight += record->shared ? 1 : EXCLUSIVE_WEIGHT;
    return true;
}

static void check_service(int name) {
    char text[32];
    int holders = 0;
    format_name(name, text);
    mem_backend.list(world.conn, text, count_holder, &holders, no_deadline, NULL);
    if (holders > EXCLUSIVE_WEIGHT)
        report_violation(INVARIANT_ONE_HOLDER, "the service has conflicting holders for %s", text);
}

static bool after_step(void *data) {
    (void)data;
    world.outcome->steps++;
    bool held[NAMES] = {false};

    for (int i = 0; i < world.n_holders; i++) {
        check_holder(world.holders[i]);
        held[world.holders[i]->name] = true;
    }

    for (int i = 0; i < NAMES; i++)
        if (held[i])
            world.not_held_since_ns[i] = INT64_MAX;
        else if (world.not_held_since_ns[i] == INT64_MAX)
            world.not_held_since_ns[i] = virtual_true_ns();

    struct client *client = &world.clients[sched_between(0, CLIENTS - 1)];
    if (!faults_are_off() && sched_chance(4))
        client->host.paused_until_ns =
            virtual_true_ns() + sched_between(1, sched_chance(200) ? 8000 : 800) * NS_PER_MS;
    if (sched_chance(50)) check_service((int)sched_between(0, NAMES - 1));
    if (world.late_requests && sched_chance(20)) fault_deliver_late(client->fault);
    return !world.outcome->violated;
}

/* In a run without faults, no attempt may wait longer than WOKEN_NS for a free lock. */
static bool before_step(void *data) {
    (void)data;
    int64_t now = virtual_true_ns();

    for (int i = 0; world.fault_free && i < world.n_attempts; i++) {
        const struct attempt *attempt = &world.attempts[i];
        int64_t since = world.not_held_since_ns[attempt->name];
        if (!attempt->pending || since == INT64_MAX || now - since < WOKEN_NS ||
            now - attempt->began_ns < WOKEN_NS)
            continue;
        report_violation(
            INVARIANT_WOKEN,
            "client %d has waited for %lld ms on a lock that has been free for %lld ms",
            attempt->client->number, (long long)((now - attempt->began_ns) / NS_PER_MS),
            (long long)((now - since) / NS_PER_MS));
    }
    return !world.outcome->violated;
}

/* --- grants and events --- */

static void add_holder(struct attempt *attempt) {
    int64_t token = pawl_token(attempt->lock);
    world.outcome->grants++;
    if (attempt->lock->contact) world.outcome->had_handoff = true;

    if (pawl_check(attempt->lock) == PAWL_OK &&
        token <= (attempt->shared ? world.highest_exclusive : world.highest)[attempt->name])
        report_violation(INVARIANT_TOKENS_INCREASE, "token %lld after %lld", (long long)token,
                         (long long)world.highest[attempt->name]);

    if (token > world.highest[attempt->name]) world.highest[attempt->name] = token;
    if (!attempt->shared && token > world.highest_exclusive[attempt->name])
        world.highest_exclusive[attempt->name] = token;

    for (int i = 0; i < world.n_attempts; i++) {
        const struct attempt *other = &world.attempts[i];
        if (other->pending && other->client == attempt->client && other->order < attempt->order &&
            excludes(attempt, other))
            report_violation(INVARIANT_LOCAL_ORDER, "client %d: attempt %d overtook attempt %d",
                             attempt->client->number, attempt->order, other->order);
    }

    attempt->token = token;
    attempt->last_valid_until_ns = lock_valid_until(attempt->lock);
    attempt->granted = true;
    world.holders[world.n_holders++] = attempt;
}

static void remove_holder(struct attempt *attempt) {
    for (int i = 0; i < world.n_holders; i++)
        if (world.holders[i] == attempt) world.holders[i] = world.holders[--world.n_holders];
    attempt->granted = false;
}

/* Handles the pending events of all the client's application threads. */
static void read_events(struct client *client) {
    pawl_event event = PAWL_EVENT_INIT;

    while (pawl_next_event(client->pawl, &event)) {
        struct attempt *attempt = event.user;
        if (attempt->released)
            report_violation(INVARIANT_LOSS_REPORTED, "an event arrived after the release");
        if (event.type == PAWL_EVENT_GRANTED) {
            attempt->granted_events++;
            attempt->pending = false;
            add_holder(attempt);
        } else if (event.type == PAWL_EVENT_FAILED) {
            attempt->failed_events++;
            attempt->pending = false;
        } else if (event.type == PAWL_EVENT_LOST) {
            attempt->lost_events++;
        }
        if (attempt->granted_events + attempt->failed_events > 1 ||
            attempt->lost_events > attempt->granted_events)
            report_violation(INVARIANT_LOSS_REPORTED,
                             "one lock had %d granted, %d failed and %d lost events",
                             attempt->granted_events, attempt->failed_events, attempt->lost_events);
    }
}

static bool event_is_ready(void *data) {
    struct attempt *attempt = data;
    const pawl_client *client = attempt->client->pawl;
    return !list_is_empty(&client->events) || !attempt->pending ||
           client_now(client) >= client->earliest_ns;
}

/* --- application threads --- */

static void wait_for_ms(int64_t ms) {
    sched_wait(virtual_true_ns() + ms * NS_PER_MS, NULL, NULL);
}

static void hold_lock(struct attempt *attempt) {
    struct client *client = attempt->client;
    int64_t ttl = client->pawl->options.ttl_ms;
    int64_t end =
        virtual_true_ns() + sched_between(0, sched_chance(300) ? 3 * ttl : 60) * NS_PER_MS;

    while (virtual_true_ns() < end && pawl_check(attempt->lock) == PAWL_OK) {
        wait_for_ms(sched_between(1, ttl / 4));
        if (attempt->is_async) read_events(client);
        if (attempt->is_async && pawl_check(attempt->lock) != PAWL_OK) {
            read_events(client);
            if (attempt->lost_events != 1)
                report_violation(INVARIANT_LOSS_REPORTED, "one loss produced %d events",
                                 attempt->lost_events);
        }
    }
}

static void release_lock(struct attempt *attempt) {
    pawl_error error = PAWL_ERROR_INIT;
    if (attempt->granted) remove_holder(attempt);
    attempt->released = true;
    attempt->pending = false;

    bool lost = attempt->lock->state == LOCK_LOST;
    int64_t wait_ms = sched_chance(500) ? 0 : 1000;
    trace(attempt->client, "releases attempt %d with a timeout of %lld ms", attempt->order,
          (long long)wait_ms);
    int code = pawl_release(attempt->lock, wait_ms, &error);
    if (lost && code != PAWL_ELOST)
        report_violation(INVARIANT_LOSS_REPORTED,
                         "releasing a lost lock did not return PAWL_ELOST");
}

static struct attempt *begin_attempt(struct client *client, pawl_acquire_options *options,
                                     char name[32]) {
    static const int64_t waits[] = {0, 20, 300, 3000, 10000, PAWL_FOREVER};
    if (world.n_attempts == ATTEMPTS_MAX) return NULL;
    struct attempt *attempt = &world.attempts[world.n_attempts];
    *attempt = (struct attempt){.client = client,
                                .name = (int)sched_between(0, NAMES - 1),
                                .order = world.n_attempts,
                                .shared = sched_chance(200),
                                .pending = true,
                                .began_ns = virtual_true_ns()};
    trace(client, "attempt %d of name %d%s begins", attempt->order, attempt->name,
          attempt->shared ? ", shared" : "");
    world.n_attempts++;
    options->shared = attempt->shared;
    options->wait_ms = waits[sched_between(0, 5)];
    format_name(attempt->name, name);
    return attempt;
}

static void run_blocking_attempt(struct client *client) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    char name[32];
    struct attempt *attempt = begin_attempt(client, &options, name);

    if (!attempt) return;
    int code = pawl_acquire(client->pawl, name, &options, &attempt->lock, &error);
    attempt->pending = false;
    if (code == PAWL_EINTERNAL || code == PAWL_EINVALID || code == PAWL_ECANCELLED ||
        code == PAWL_ELOST)
        report_violation(INVARIANT_CONTRACT, "acquire: %d %s", code, error.message);
    if (code) return;

    add_holder(attempt);
    hold_lock(attempt);
    release_lock(attempt);
}

static void run_async_attempt(struct client *client) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    char name[32];
    struct attempt *attempt = begin_attempt(client, &options, name);

    if (!attempt) return;
    attempt->is_async = true;
    int code = pawl_acquire_async(client->pawl, name, &options, attempt, &attempt->lock, &error);
    if (code) { /* Only a lock that is busy within this client may fail immediately. */
        attempt->pending = false;
        if (code != PAWL_EBUSY)
            report_violation(INVARIANT_CONTRACT, "acquire_async: %d %s", code, error.message);
        return;
    }

    int64_t give_up_ns =
        virtual_true_ns() + (sched_chance(100) ? sched_between(0, 2000) : 300000) * NS_PER_MS;

    while (attempt->pending && virtual_true_ns() < give_up_ns) {
        int64_t wake_ns = virtual_when_ns(&client->host.clock, client->pawl->earliest_ns);
        sched_wait(wake_ns < give_up_ns ? wake_ns : give_up_ns, event_is_ready, attempt);
        read_events(client);
    }

    if (attempt->granted) hold_lock(attempt);
    release_lock(attempt);
}

static void run_user(void *data) {
    struct client *client = data;

    for (int i = 0; i < 6 && !(faults_are_off() && !world.fault_free); i++) {
        wait_for_ms(sched_between(0, 150));
        if (sched_chance(500))
            run_blocking_attempt(client);
        else
            run_async_attempt(client);
    }

    client->users--;
}

/* --- worker thread --- */

static bool worker_should_wake(void *data) {
    const struct client *client = data;
    const pawl_client *pawl = client->pawl;
    return pawl->worker_sleeps_until_ns == INT64_MIN ||
           (notifier_worker_listens_locked(pawl) &&
            sched_fd_readable(pawl->ops->notify_fd(pawl->backend))) ||
           (client->users == 0 && pawl->n_locks == 0);
}

static void run_worker(void *data) {
    struct client *client = data;
    pawl_client *pawl = client->pawl;
    while (client->users > 0 || pawl->n_locks > 0) {
        int64_t next = worker_run(pawl);
        sched_wait(virtual_when_ns(&client->host.clock, next), worker_should_wake, client);
        pawl->worker_sleeps_until_ns = INT64_MIN;
    }
    client->ended = true;
}

/* --- the network --- */

static bool delay_message(enum fault_phase phase, int64_t deadline_ns, void *data) {
    struct client *client = data;
    int64_t now = virtual_true_ns();
    int64_t deadline = virtual_when_ns(&client->host.clock, deadline_ns);
    int64_t wake_ns =
        now + sched_between(0, faults_are_off() || sched_chance(900) ? 2000 : 400000) * 1000;

    if (faults_are_off() && !world.fault_free) fault_clear_rates(client->fault);
    bool arrives = phase != FAULT_PHASE_TIMEOUT && wake_ns < deadline;
    if (phase == FAULT_PHASE_TIMEOUT || !arrives) trace(client, "a message is lost");
    if (!arrives) wake_ns = deadline == INT64_MAX ? now + 10 * NS_PER_S : deadline;
    sched_wait(wake_ns, NULL, NULL);
    return arrives;
}

static void make_faults(struct client *client) {
    static const enum fault_op ops[] = {FAULT_ACQUIRE, FAULT_CANCEL, FAULT_RELEASE,
                                        FAULT_RENEW,   FAULT_LEASE,  FAULT_CONNECT};
    client->fault = fault_new(sched_random());
    if (!client->fault) abort();
    fault_set_delay(client->fault, delay_message, client);
    unsigned rate = world.fault_free ? 0 : (unsigned)sched_between(5, 60);

    for (int i = 0; i < 6; i++) {
        fault_set_rate(client->fault, ops[i], FAULT_REQUEST_LOST, rate);
        fault_set_rate(client->fault, ops[i], FAULT_REPLY_LOST, rate);
        fault_set_rate(client->fault, ops[i], FAULT_REFUSED, rate / 2);
        if (ops[i] == FAULT_CONNECT) continue;
        fault_set_rate(client->fault, ops[i], FAULT_DUPLICATE, ops[i] == FAULT_RELEASE ? 0 : rate);
        fault_set_rate(client->fault, ops[i], FAULT_LATE, world.late_requests ? rate / 2 : 0);
    }

    fault_set_rate(client->fault, FAULT_NOTIFY, FAULT_REQUEST_LOST, rate);
    fault_set_rate(client->fault, FAULT_NOTIFY, FAULT_REFUSED, rate / 4);
}

/* --- one seed --- */

static int64_t host_now(void *data) {
    const struct client *client = data;
    return virtual_read_ns(&client->host.clock);
}

static void make_client(struct client *client, int number) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    struct url *url;
    struct backend *instance;
    char label[2] = {(char)('0' + number), 0};

    options.label = label;
    options.observe = world_traced ? trace_event : NULL;
    options.observe_data = client;

    *client = (struct client){.number = number, .users = USERS};
    client->host.clock =
        (struct virtual_clock){sched_between(0, 1000) * NS_PER_S, sched_between(-4000, 4000)};
    make_faults(client);

    const struct backend_ops *backend =
        fault_backend(client->fault, world.shared_leases ? lease_backend() : &mem_backend);
    options.ttl_ms = sched_chance(500) ? sched_between(300, 1000) : sched_between(1000, 5000);
    if (url_parse("mem:sim", &url, &error) || backend->open(url, &instance, &error) != OP_OK ||
        client_new(backend, instance, url, &options, &client->pawl, &error))
        abort();

    client->pawl->manual = true;
    client->pawl->now = host_now;
    client->pawl->now_data = client;
    sched_spawn(&client->host, run_worker, client);
    for (int i = 0; i < USERS; i++)
        sched_spawn(&client->host, run_user, client);
}

/* The core may give up on a cancel after several attempts and one TTL. A client with three or more
 * failures is therefore allowed to leave entries at the service. */
static bool may_leave_orphans(const char *holder_info) {
    static const enum fault_kind kinds[] = {FAULT_REQUEST_LOST, FAULT_REPLY_LOST, FAULT_REFUSED};
    const char *label = strstr(holder_info, "label=");
    int failures = 0;

    for (int i = 0; label && i < 3; i++) {
        const struct fault *fault = world.clients[label[6] - '0'].fault;
        failures += fault_count(fault, FAULT_CONNECT, kinds[i]);
        if (kinds[i] != FAULT_REPLY_LOST) failures += fault_count(fault, FAULT_CANCEL, kinds[i]);
    }
    return failures >= 3;
}

static bool check_orphan(const struct lock_record *record, void *data) {
    (void)data;
    if (may_leave_orphans(record->holder_info)) return true;

    /* lease_backend.c does not remove waiters when their lease ends. */
    if (world.shared_leases && record->position) return true;

    /* The core counts the TTL from when it sent the request, so an abandoned grant may outlast the
     * core's attempts to cancel it by the network delay. */
    if (record->position)
        report_violation(INVARIANT_NO_ORPHANS, "a waiter is left in the queue of %s", record->name);
    else if (record->remaining_ms > 450)
        report_violation(INVARIANT_NO_ORPHANS, "%s has an orphaned grant that expires in %lld ms",
                         record->name, (long long)record->remaining_ms);
    return true;
}

static void open_service(void) {
    struct url *url;
    if (url_parse("mem:sim", &url, NULL) || mem_backend.open(url, &world.backend, NULL) != OP_OK ||
        mem_backend.connect(world.backend, no_deadline, &world.conn, NULL) != OP_OK)
        abort();
    url_free(url);
}

static void end_seed(bool all_ended) {
    char name[32];
    if (!all_ended && !world.outcome->violated) {
        int pending = 0;
        for (int i = 0; i < world.n_attempts; i++)
            pending += world.attempts[i].pending;
        report_violation(INVARIANT_CALLS_RETURN, "%d attempts and %d holders did not finish",
                         pending, world.n_holders);
    }

    for (int i = 0; i < NAMES && !world.late_requests; i++) {
        format_name(i, name);
        mem_backend.list(world.conn, name, check_orphan, NULL, no_deadline, NULL);
    }

    for (int i = 0; i < CLIENTS; i++) {
        struct client *client = &world.clients[i];
        if (fault_misuse_count(client->fault))
            report_violation(INVARIANT_CONTRACT, "a connection was used after it had failed");
        world.outcome->had_retry = world.outcome->had_retry || fault_retry_count(client->fault);
        for (enum fault_kind kind = FAULT_NONE; kind < FAULT_KINDS; kind++)
            world.outcome->had_cancel =
                world.outcome->had_cancel || fault_count(client->fault, FAULT_CANCEL, kind);
        /* Its threads may be inside a call, so the client cannot be closed. */
        if (world.outcome->violated) continue;
        pawl_close(client->pawl);
        fault_free(client->fault);
    }

    mem_backend.disconnect(world.conn, false);
    mem_backend.close(world.backend, false);
}

void world_run(uint64_t seed, struct outcome *ret) {
    *ret = (struct outcome){0};
    memset(&world, 0, sizeof world);
    world.seed = seed;
    world.outcome = ret;

    virtual_set_ns(INT64_C(1000000000000));
    mem_clock = virtual_true_ns;
    sched_start(seed);
    world.start_ns = virtual_true_ns();

    world.fault_free = ret->fault_free = sched_chance(250);
    world.shared_leases = sched_chance(300);
    world.late_requests = !world.fault_free && !world.shared_leases && sched_chance(500);
    for (int i = 0; i < NAMES; i++)
        world.not_held_since_ns[i] = world.start_ns;

    open_service();
    for (int i = 0; i < CLIENTS; i++)
        make_client(&world.clients[i], i);
    bool all_ended = sched_run(world.start_ns + END_NS, before_step, after_step, NULL);
    end_seed(all_ended);
}
