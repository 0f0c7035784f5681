#include "tests/c/sim/transcript.h"
#include "api/client.h"
#include "backends/mem/mem.h"
#include "os/clock.h"
#include "tests/c/lib/lease_backend.h"
#include "tests/c/lib/session_backend.h"
#include "tests/c/sim/system.h"
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define START_NS (1000 * NS_PER_S)
#define END_NS (3000 * NS_PER_S)
#define URL "mem:story"
#define SEEDS 5 /* A transcript must not depend on the order in which threads run. */
#define SCRIPTS_MAX 8

extern const struct backend_ops mem_backend;

pawl_client *recorded;
pawl_client *rival;
struct host client_host;
struct fault *network;
struct lock_ops client_ops;
int64_t connect_ms;
int64_t rtt_ms;
bool records_watches;
char last_message[512];

static char transcript[16384]; /* Each entry begins with a newline. */
static int64_t last_tenths;
static bool story_failed;
static bool story_ended;

/* --- the transcript --- */

static void append(char *text, const char *separator, const char *addition) {
    size_t length = strlen(text);
    snprintf(text + length, sizeof transcript - length, "%s%s", separator, addition);
}

void note(const char *format, ...) {
    char text[600];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    int64_t tenths = ((virtual_true_ns() - START_NS) / NS_PER_MS + 50) / 100;
    char separator[40] = ", ";
    if (!*transcript || tenths != last_tenths)
        snprintf(separator, sizeof separator, "\n%d.%d: ", (int)(tenths / 10), (int)(tenths % 10));
    last_tenths = tenths;
    append(transcript, separator, text);
}

void forget_entries(void) {
    *transcript = 0;
}

void replace_entries_by_count(const char *text) {
    int count = 0;
    for (const char *found = transcript; (found = strstr(found, text)); found++)
        count++;

    forget_entries();
    note("%d times %s", count, text);
}

void expect_entries(int line, const char *const entries[]) {
    char expected[sizeof transcript] = "";
    for (; *entries && **entries; entries++)
        append(expected, "\n", *entries);

    if (strcmp(expected, transcript) != 0) {
        fprintf(stderr, "line %d expects:%s\nbut the transcript is:%s\n\n", line, expected,
                transcript);
        story_failed = true;
    }
    forget_entries();
}

const char *code_name(int code) {
    static const char *const names[] = {
        "OK",      "EBUSY",    "ETIMEOUT", "ECANCELLED",   "ELOST",     "EUNREACHABLE",
        "EDENIED", "EUNSAFE",  "EINVALID", "EUNSUPPORTED", "EINTERNAL", "EOVERLOAD",
        "ECLOSED", "EPENDING", "ESKIPPED", "EDEADLOCK",    "ETICKET"};
    return names[code];
}

static void record_event(const pawl_event *event, const char *name, void *data) {
    static const char *const types[] = {"",         "granted",   "failed",   "lost",
                                        "degraded", "recovered", "released", "waiting",
                                        "renewed",  "late",      "warned",   "verified"};
    static const char *const reasons[] = {"expired", "revoked", "session", "max hold", "closed"};
    (void)data;
    if (event->type > PAWL_EVENT_VERIFIED) return;

    if (*event->message) strcpy(last_message, event->message);
    bool has_code = event->type == PAWL_EVENT_FAILED || event->type == PAWL_EVENT_RELEASED;
    if (event->type == PAWL_EVENT_LOST)
        note("%s lost (%s)", name, reasons[event->reason]);
    else if (has_code && event->code)
        note("%s %s (%s)", name, types[event->type], code_name(event->code));
    else
        note("%s %s", name, types[event->type]);
}

/* --- the service --- */

static const struct backend_ops *server;
static struct {
    const char *request;
    int count;
    reply_fn *reply;
} scripts[SCRIPTS_MAX];
static int n_scripts;

void script(const char *request, int count, reply_fn *reply) {
    if (n_scripts == SCRIPTS_MAX) abort();
    scripts[n_scripts].request = request;
    scripts[n_scripts].count = count;
    scripts[n_scripts++].reply = reply;
}

static void follow_script(const char *request, call_submit_fn *usual, struct backend_conn *conn,
                          struct call *call) {
    for (int i = 0; i < n_scripts; i++) {
        if (scripts[i].count == 0 || strcmp(scripts[i].request, request) != 0) continue;
        scripts[i].count--;
        scripts[i].reply(usual, conn, call);
        return;
    }
    usual(conn, call);
}

static void serve(const char *request, const char *subject, call_submit_fn *usual,
                  struct backend_conn *conn, struct call *call) {
    note("%s%s%s", request, *subject ? " " : "", subject);
    follow_script(request, usual, conn, call);
}

static void serve_acquire(struct backend_conn *conn, struct call *call) {
    char subject[80];
    snprintf(subject, sizeof subject, "%s%s", call->request->name, call->queue ? " in queue" : "");
    serve("acquire", subject, server->lock->acquire, conn, call);
}

static void serve_transfer(struct backend_conn *conn, struct call *call) {
    serve(call->request->reserves ? "detach" : "adopt", call->request->name, server->lock->transfer,
          conn, call);
}

static void serve_cancel(struct backend_conn *conn, struct call *call) {
    serve(call->request->reserves ? "cancel ticket" : "cancel", call->request->name,
          server->lock->cancel, conn, call);
}

static void serve_release(struct backend_conn *conn, struct call *call) {
    serve("release", call->grant->request->name, server->lock->release, conn, call);
}

static void serve_verify(struct backend_conn *conn, struct call *call) {
    serve("verify", call->grant->request->name, server->lock->verify, conn, call);
}

static void serve_scan(struct backend_conn *conn, struct call *call) {
    serve("scan", "", server->lock->scan, conn, call);
}

static void serve_renew(struct backend_conn *conn, struct call *call) {
    char subject[sizeof transcript] = "";
    for (int i = 0; i < call->n_renewals; i++) {
        const struct backend_lease *lease = call->renewals[i].lease;
        append(subject, i ? "+" : "", lease->grant ? lease->grant->request->name : "lease");
    }

    char duration[40];
    int64_t ttl_ms = call->renewals->lease->ttl_ms;
    snprintf(duration, sizeof duration, "%.1f", (double)ttl_ms / 1000);
    if (ttl_ms != TTL_MS) append(subject, " for ", duration);
    serve(call->renewals->may_shorten ? "shorten" : "renew", subject, server->lease->renew, conn,
          call);
}

static void serve_create(struct backend_conn *conn, struct call *call) {
    serve("create", "lease", server->lease->create, conn, call);
}

static void serve_revoke(struct backend_conn *conn, struct call *call) {
    serve("revoke", "lease", server->lease->revoke, conn, call);
}

static void serve_sweep(struct backend_conn *conn, struct call *call) {
    serve("sweep", "", server->lease->sweep, conn, call);
}

static void serve_ping(struct backend_conn *conn, struct call *call) {
    serve("ping", "", server->session->ping, conn, call);
}

/* --- the client's backend --- */

static const struct backend_ops *sender;

static void send_acquire(struct backend_conn *conn, struct call *call) {
    follow_script("send acquire", sender->lock->acquire, conn, call);
}

static void send_release(struct backend_conn *conn, struct call *call) {
    follow_script("send release", sender->lock->release, conn, call);
}

static void send_renew(struct backend_conn *conn, struct call *call) {
    follow_script("send renew", sender->lease->renew, conn, call);
}

static void send_ping(struct backend_conn *conn, struct call *call) {
    follow_script("send ping", sender->session->ping, conn, call);
}

static void record_watch(struct backend *backend, const struct lock_grant *grant) {
    (void)backend;
    if (records_watches) note("watch %s", grant->request->name);
}

/* Returns the client's backend: the service, behind the recorder and the network. */
static const struct backend_ops *make_backend(enum story_service service) {
    static const struct session_ops session_ops = {.ping = serve_ping};
    static struct backend_ops recorder, remote;
    static struct lock_ops lock_ops;
    static struct lease_ops lease_ops, remote_lease_ops;
    static struct session_ops remote_session_ops;

    server =
        (const struct backend_ops *[]){&mem_backend, lease_backend(), session_server()}[service];
    recorder = *server;
    lock_ops = *server->lock;
    lock_ops.acquire = serve_acquire;
    lock_ops.cancel = serve_cancel;
    lock_ops.release = serve_release;
    lock_ops.verify = serve_verify;
    lock_ops.scan = serve_scan;
    recorder.lock = &lock_ops;

    if (service == SESSIONS) {
        recorder.session = &session_ops;
    } else {
        lock_ops.transfer = serve_transfer;
        lease_ops = *server->lease;
        lease_ops.renew = serve_renew;
        lease_ops.create = serve_create;
        lease_ops.revoke = serve_revoke;
        lease_ops.sweep = serve_sweep;
        recorder.lease = &lease_ops;
    }

    sender = fault_backend(network, &recorder);
    remote = *sender;
    client_ops = *sender->lock;
    client_ops.acquire = send_acquire;
    client_ops.release = send_release;
    if (service == SHARED_LEASES) client_ops.watch = record_watch;
    remote.lock = &client_ops;

    if (service == SESSIONS) {
        remote_session_ops = *sender->session;
        remote_session_ops.ping = send_ping;
        remote.session = &remote_session_ops;
    } else {
        remote_lease_ops = *sender->lease;
        remote_lease_ops.renew = send_renew;
        remote.lease = &remote_lease_ops;
    }
    return &remote;
}

/* --- the network --- */

static int64_t one_way_ns(enum fault_op op, void *data) {
    (void)data;
    return (op == FAULT_CONNECT ? connect_ms : rtt_ms) * NS_PER_MS / 2;
}

static bool network_must_wake(void *wake_ns) {
    return fault_next_ns(network) < *(int64_t *)wake_ns || story_ended;
}

/* Messages keep moving while the client is paused. */
static void *run_network(void *data) {
    while (!story_ended) {
        int64_t wake_ns = fault_next_ns(network);
        sched_wait(wake_ns, network_must_wake, &wake_ns);
        fault_run(network);
    }
    return data;
}

/* --- running --- */

static void *run_client(void *data) {
    const struct story *story = data;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = 20 * TTL_MS;
    if (client_open(&mem_backend, URL, &options, &rival, NULL)) abort();

    options.ttl_ms = TTL_MS;
    options.observe = record_event;
    if (client_open(make_backend(story->service), URL, &options, &recorded, NULL)) abort();

    story->run();
    expect(""); /* A story must check all that it has caused. */
    pawl_close(recorded);
    pawl_close(rival);
    story_ended = true;
    return NULL;
}

static bool keep_running(void *data) {
    (void)data;
    return true;
}

static bool passes(const struct story *story, uint64_t seed) {
    static struct host network_host;
    client_host = (struct host){0};
    story_failed = story_ended = records_watches = false;
    *transcript = *last_message = 0;
    n_scripts = 0;
    rtt_ms = connect_ms = 2;

    virtual_set_ns(START_NS);
    mem_clock = virtual_true_ns;
    sched_start(seed);
    system_start(0);
    system_maximize_delays();
    network = fault_new(1);
    fault_configure(network,
                    &(struct fault_options){
                        .delay_ns = one_way_ns,
                        .now_ns = virtual_true_ns,
                        .end_session = story->service == SESSIONS ? session_server_end : NULL,
                    });

    sched_spawn(&client_host, run_client, (void *)story, false);
    sched_spawn(&network_host, run_network, NULL, false);
    bool finished = sched_run(END_NS, keep_running, keep_running, NULL);

    const char *misuse = fault_get_stats(network).misuse;
    if (!misuse) misuse = session_server_take_misuse();
    if (misuse) fprintf(stderr, "%s\n", misuse);
    fault_free(network);
    mem_free_stores();
    return finished && !story_failed && !misuse;
}

int run_stories(const struct story stories[], size_t n) {
#if defined(__SANITIZE_THREAD__)
    puts("1..0 # SKIP the simulation has one real thread");
    return 0;
#endif
    int failures = 0;
    setvbuf(stdout, NULL, _IOLBF, 0);
    printf("1..%zu\n", n);

    for (size_t i = 0; i < n; i++) {
        bool ok = true;
        for (uint64_t seed = 1; ok && seed <= SEEDS; seed++)
            ok = passes(&stories[i], seed);
        printf("%s %zu - %s\n", ok ? "ok" : "not ok", i + 1, stories[i].rule);
        failures += !ok;
    }
    return failures > 0;
}
