#include "api/client.h"
#include "backends/mem/mem.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/lease_backend.h"
#include "tests/c/lib/session_backend.h"
#include "tests/c/sim/model.h"
#include "tests/c/sim/system.h"
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#define FAULTY_NS (20 * NS_PER_S) /* Faults are injected during this initial period. */
#define END_NS (400 * NS_PER_S)   /* All calls must have returned by this time. */
#define URL "mem:sim"

extern const struct backend_ops mem_backend;
struct world world;
bool world_traced;

/* --- reporting --- */

struct app_attempt *find_attempt(const char *holder_info) {
    return &world.attempts[atoi(strstr(holder_info, "label=") + strlen("label="))];
}

void report_violation(enum invariant invariant, const char *format, ...) {
    static const char *const services[] = {"leases", "shared leases", "sessions"};
    static const char *const scenarios[] = {"healthy", "slow", "dead", "resets", "chaos"};
    struct outcome *outcome = world.outcome;
    if (outcome->violated) return;

    outcome->violated = invariant;
    int n = snprintf(outcome->text, sizeof outcome->text,
                     "(%s, %s) at %lld ms: ", services[world.service], scenarios[world.scenario],
                     (long long)((virtual_true_ns() - world.start_ns) / NS_PER_MS));
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(outcome->text + n, sizeof outcome->text - (size_t)n, format, arguments);
    va_end(arguments);
}

/* Prints one line of the trace as a TAP comment. */
void trace(const struct client *client, const char *format, ...) {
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
    static const char *const types[] = {"",          "granted",  "failed",    "lost",    "degraded",
                                        "recovered", "released", "waiting",   "renewed", "late",
                                        "warning",   "verified", "connected", "closed"};
    trace(data, "%s %s, token %lld, code %d %s", name, types[event->type], (long long)event->token,
          event->code, event->message);
}

static void trace_network(const char *text, void *client) {
    trace(client, "  %s", text);
}

/* --- the network --- */

static bool faults_are_on(void) {
    return virtual_true_ns() - world.start_ns < FAULTY_NS;
}

static void pause_client(struct client *client, bool whole_process, int64_t ms) {
    int64_t *until_ns = whole_process ? &client->host.paused_until_ns : &client->host.hung_until_ns;
    trace(client, "%s for %lld ms", whole_process ? "pauses" : "hangs", (long long)ms);
    *until_ns = max_i64(*until_ns, clock_after_ms(virtual_true_ns(), ms));
    if (!whole_process) return;

    /* A call that has just begun may not have read the clock yet. */
    for (struct app_attempt *attempt = world.attempts; attempt < world.attempts + world.n_attempts;
         attempt++)
        if (attempt->client == client) attempt->due_ns = clock_after_ms(attempt->due_ns, ms);
}

static int64_t choose_delay_ns(enum fault_op op, void *data) {
    struct client *client = data;
    bool chaos = world.scenario == SCENARIO_CHAOS && faults_are_on();

    /* A random pause would rarely make the client read a renewal's reply just after the deadline.
     */
    if (chaos && op == FAULT_RENEW && sched_chance(20))
        pause_client(client, true, client->ttl_ms * 3 / 4);

    if (chaos && sched_chance(100)) return sched_between(0, 400 * NS_PER_MS);
    if (world.scenario == SCENARIO_SLOW && op == FAULT_PING)
        return sched_between(0, client->ttl_ms / 8) * NS_PER_MS;
    if (world.scenario == SCENARIO_SLOW && op == FAULT_RENEW)
        return sched_between(client->ttl_ms / 10, client->ttl_ms / 5) * NS_PER_MS;
    return sched_between(client->latency_ns / 2, client->latency_ns);
}

static bool all_clients_closed(void) {
    for (int i = 0; i < CLIENTS; i++)
        if (!world.clients[i].closed) return false;
    return true;
}

static int64_t next_message_ns(void) {
    int64_t next_ns = INT64_MAX;
    for (int i = 0; i < CLIENTS; i++)
        next_ns = min_i64(next_ns, fault_next_ns(world.clients[i].fault));
    return next_ns;
}

static bool network_must_wake(void *wake_ns) {
    return next_message_ns() < *(int64_t *)wake_ns || all_clients_closed();
}

/* Messages keep moving while their sender is paused. */
static void *run_network(void *data) {
    while (!all_clients_closed()) {
        int64_t wake_ns = next_message_ns();
        sched_wait(wake_ns, network_must_wake, &wake_ns);
        for (int i = 0; i < CLIENTS; i++)
            if (fault_next_ns(world.clients[i].fault) <= virtual_true_ns())
                fault_run(world.clients[i].fault);
    }
    return data;
}

/* --- faults --- */

static void set_fault_rates(struct fault *fault) {
    unsigned rate = (unsigned)sched_between(5, 60);
    for (enum fault_op op = FAULT_CONNECT; op <= FAULT_PING; op++) {
        fault_set_rate(fault, op, FAULT_REQUEST_LOST, rate / 2);
        fault_set_rate(fault, op, FAULT_REPLY_LOST, rate / 2);
        fault_set_rate(fault, op, FAULT_RESET, rate);
        if (world.service == SERVICE_SESSIONS && op != FAULT_CONNECT) continue;

        fault_set_rate(fault, op, FAULT_REFUSED, rate / 2);
        fault_set_rate(fault, op, FAULT_DRAIN, rate / 2);
        fault_set_rate(fault, op, FAULT_DUPLICATE, op == FAULT_RELEASE ? 0 : rate);
        fault_set_rate(fault, op, FAULT_LATE, world.late_requests ? rate / 2 : 0);
    }

    fault_set_rate(fault, FAULT_NOTIFY, FAULT_REQUEST_LOST, rate);
    fault_set_rate(fault, FAULT_NOTIFY, FAULT_REFUSED, rate / 4);
}

static void inject_faults(struct client *client) {
    if (world.late_requests && sched_chance(20)) fault_deliver_late(client->fault);
    if (!faults_are_on()) {
        fault_clear_rates(client->fault);
        return;
    }

    if (world.scenario == SCENARIO_CHAOS && sched_chance(3)) {
        int64_t ms = sched_between(1, sched_chance(200) ? 8000 : 800);
        pause_client(client, sched_chance(700), ms);
    }
    if (virtual_true_ns() < client->next_fault_ns || !sched_chance(20)) return;

    /* The interval leaves time to recover, so these faults must not cost a lease. */
    if (world.scenario == SCENARIO_DEAD) {
        fault_silence_connections(client->fault);
        client->next_fault_ns = clock_after_ms(virtual_true_ns(), 2 * client->ttl_ms);
    } else if (world.scenario == SCENARIO_RESETS) {
        fault_reset_connections(client->fault);
        client->next_fault_ns = clock_after_ms(virtual_true_ns(), client->ttl_ms / 2);
    }
}

static bool after_step(void *data) {
    (void)data;
    world.outcome->steps++;
    check_holders(sched_host);
    if (sched_chance(10)) check_service();
    inject_faults(&world.clients[sched_between(0, CLIENTS - 1)]);
    return !world.outcome->violated;
}

static bool after_time_advanced(void *data) {
    (void)data;
    check_progress();
    return !world.outcome->violated;
}

/* --- one seed --- */

static void choose_world(void) {
    world.service = SERVICE_LEASES;
    if (sched_chance(500))
        world.service = sched_chance(500) ? SERVICE_SHARED_LEASES : SERVICE_SESSIONS;
    world.scenario = SCENARIO_CHAOS;
    if (sched_chance(600))
        world.scenario = (enum scenario)sched_between(SCENARIO_HEALTHY, SCENARIO_RESETS);
    world.late_requests =
        world.scenario == SCENARIO_CHAOS && world.service == SERVICE_LEASES && sched_chance(500);

    world.groups = sched_chance(300);
    world.fixed_leases = world.groups && sched_chance(500);

    /* An extension would count as a slow renewal, and delay the acquires behind it. */
    if (world.scenario == SCENARIO_SLOW) world.fixed_leases = false;

    const struct backend_ops *servers[] = {&mem_backend, lease_backend(), session_server()};
    world.server = *servers[world.service];
    world.server.caps.single_pipeline = world.server.caps.lease_scope == LEASE_SCOPE_LOCK;

    /* Small limits make calls wait inside the client. */
    if (world.scenario != SCENARIO_SLOW && sched_chance(200))
        world.server.caps.max_calls_per_conn = 4;
    if (world.server.caps.max_calls_per_conn && world.service == SERVICE_LEASES &&
        sched_chance(600)) {
        world.server.caps.max_calls_per_conn = 1;
        world.server.caps.lock_batch = 5;
        world.server.caps.single_pipeline = false;
    }
    if (sched_chance(300)) world.server.caps.renew_batch = 3;

    static struct conn_ops conn_ops;
    conn_ops = *world.server.conn;
    if (world.scenario != SCENARIO_HEALTHY && sched_chance(50)) conn_ops.subscribe = NULL;
    world.server.conn = &conn_ops;
}

static void start_client(struct client *client, int number) {
    client->number = number;
    client->host.clock.offset_ns = sched_between(0, 1000) * NS_PER_S;
    client->host.clock.fast_ppm = sched_between(-4000, 4000);
    client->ttl_ms = sched_chance(500) ? sched_between(300, 1000) : sched_between(1000, 5000);
    client->latency_ns = (world.scenario == SCENARIO_SLOW ? client->ttl_ms / 40 : 2) * NS_PER_MS;
    trace(client, "has a TTL of %lld ms", (long long)client->ttl_ms);

    struct fault_options network = {
        .delay_ns = choose_delay_ns,
        .trace = world_traced ? trace_network : NULL,
        .data = client,
        .now_ns = virtual_true_ns,
        .end_session = world.service == SERVICE_SESSIONS ? session_server_end : NULL,
        .unordered = world.service == SERVICE_SHARED_LEASES,
    };
    client->fault = fault_new(sched_random());
    fault_configure(client->fault, &network);
    if (world.scenario == SCENARIO_CHAOS) set_fault_rates(client->fault);
    if (world.scenario == SCENARIO_RESETS)
        fault_set_rate(client->fault, FAULT_ACQUIRE, FAULT_RESET, 50);

    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = client->ttl_ms;
    options.observe = sched_chance(500) ? trace_event : NULL;
    options.observe_data = client;
    sched_host = &client->host;
    if (client_open(fault_backend(client->fault, &world.server), URL, &options, &client->pawl,
                    NULL))
        abort();
    sched_spawn(&client->host, run_application, client, false);
}

static void finish_client(struct client *client) {
    struct fault_stats stats = fault_get_stats(client->fault);
    if (stats.misuse)
        report_violation(INVARIANT_CONTRACT, "client %d: %s", client->number, stats.misuse);
    if (!client->closed)
        report_violation(INVARIANT_CALLS_RETURN, "client %d did not finish", client->number);

    bool *covered = world.outcome->covered;
    covered[COVERED_RETRY] |= stats.retries > 0;
    covered[COVERED_CANCEL] |= fault_count(client->fault, FAULT_CANCEL, FAULT_NONE) > 0;
    covered[COVERED_DEEP_PIPELINE] |= stats.max_in_flight >= BURST_MAX / 2;
    covered[COVERED_BROKEN_PIPELINE] |= stats.broken_pipelines > 0;
    fault_free(client->fault);
}

void world_run(uint64_t seed, struct outcome *ret) {
    static struct host network_host;
    *ret = (struct outcome){0};
    memset(&world, 0, sizeof world);
    world.outcome = ret;
    world.start_ns = INT64_C(1000000000000);

    virtual_set_ns(world.start_ns);
    mem_clock = virtual_true_ns;
    sched_start(seed);
    system_start(sched_chance(500) ? 0 : 100);
    choose_world();
    world.tickets = world.service != SERVICE_SESSIONS && seed % 4 == 3;

    struct url *url;
    struct backend *service;
    if (url_parse(URL, &url, NULL) || blocking_open(&mem_backend, url, &service, NULL)) abort();
    if (mem_backend.conn->connect(service, (struct deadline){INT64_MAX, -1}, &world.conn, NULL))
        abort();

    for (int i = 0; i < CLIENTS; i++)
        start_client(&world.clients[i], i);
    sched_spawn(&network_host, run_network, NULL, false);
    bool finished = sched_run(world.start_ns + END_NS, after_time_advanced, after_step, NULL);

    const char *misuse = session_server_take_misuse();
    if (misuse) report_violation(INVARIANT_CONTRACT, "%s", misuse);
    for (int i = 0; i < CLIENTS; i++)
        finish_client(&world.clients[i]);
    if (!finished) report_violation(INVARIANT_CALLS_RETURN, "a thread outlives its client");
    if (system_count_fds()) report_violation(INVARIANT_CONTRACT, "a descriptor was not closed");

    blocking_disconnect(&mem_backend, &world.conn);
    mem_backend.conn->close(service, false);
    url_free(url);
    mem_free_stores();
}

void world_init(void) {
#if defined(__SANITIZE_THREAD__)
    puts("1..0 # SKIP the simulation has one real thread, so ThreadSanitizer cannot find a race");
    exit(0);
#endif
    struct outcome ignored;
    world_run(0, &ignored);
}
