#include "lab/scenarios/fixture.h"
#include "os/clock.h"
#include "pawl_private.h"
#include <errno.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

enum { MAX_SERVERS = 16, MAX_PROXIES = 8, MAX_WORKERS = 16, REPLY_TIMEOUT_MS = 25000 };

/* A worker and its spans in the trace. `worker` must be the first member (see actor_of). */
struct actor {
    struct worker worker;
    /* Indexes of the open spans, or -1. */
    int hold;
    int wait;
    int pause;
    int last_hold; /* the span to which writes are attributed */
    int writes;
    int64_t wait_deadline_ns;
};

struct fixture {
    const struct scenario *scenario;
    struct trace trace;
    jmp_buf exit_point;
    int64_t ttl_ms;
    char dir[64];
    char file[96];
    char guard[96];
    struct server servers[MAX_SERVERS];
    struct proxy *proxies[MAX_PROXIES];
    struct actor actors[MAX_WORKERS];
    int n_servers;
    int n_proxies;
    int n_actors;
};

static struct fixture instance; /* static, so that it stays valid after longjmp */

enum variant fixture_variant(const struct fixture *fixture) {
    return fixture->trace.variant;
}

bool fixture_has_pawl(const struct fixture *fixture) {
    return fixture->trace.variant != VARIANT_NAIVE;
}

void fixture_set_ttl(struct fixture *fixture, int64_t ms) {
    fixture->ttl_ms = ms;
}

const char *fixture_dir(const struct fixture *fixture) {
    return fixture->dir;
}

struct trace *fixture_trace(struct fixture *fixture) {
    return &fixture->trace;
}

bool fixture_bug_enabled(const char *bug) {
    const char *planted = getenv("PAWL_LAB_PLANT");
    return planted && strcmp(planted, bug) == 0;
}

/* --- the trace --- */

static void add_step(struct fixture *fixture, int64_t at, const char *format, va_list arguments) {
    char text[240];
    vsnprintf(text, sizeof text, format, arguments);
    trace_add_step(&fixture->trace, at, text);
}

#define ADD_STEP(fixture, format)                                                                  \
    do {                                                                                           \
        va_list arguments_;                                                                        \
        va_start(arguments_, format);                                                              \
        add_step(fixture, clock_now_ns(), format, arguments_);                                     \
        va_end(arguments_);                                                                        \
    } while (0)

void fixture_log(struct fixture *fixture, const char *format, ...) {
    ADD_STEP(fixture, format);
}

__attribute__((format(printf, 3, 4))) static void log_at(struct fixture *fixture, int64_t at,
                                                         const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    add_step(fixture, at, format, arguments);
    va_end(arguments);
}

void fixture_fault(struct fixture *fixture, const char *component, const char *format, ...) {
    ADD_STEP(fixture, format);
    struct span *span = trace_add_span(&fixture->trace, SPAN_FAULT, component, clock_now_ns());
    snprintf(span->text, sizeof span->text, "%.95s",
             fixture->trace.steps[fixture->trace.n_steps - 1].text);
}

void fixture_fault_end(struct fixture *fixture, const char *component, const char *format, ...) {
    ADD_STEP(fixture, format);
    for (int i = 0; i < fixture->trace.n_spans; i++) {
        struct span *span = &fixture->trace.spans[i];
        if (span->kind == SPAN_FAULT && span->to == INT64_MAX &&
            strcmp(span->actor, component) == 0)
            span->to = clock_now_ns();
    }
}

static void set_reason(struct fixture *fixture, const char *format, va_list arguments) {
    vsnprintf(fixture->trace.reason, sizeof fixture->trace.reason, format, arguments);
}

void fixture_violation(struct fixture *fixture, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    set_reason(fixture, format, arguments);
    va_end(arguments);
    trace_add_step(&fixture->trace, clock_now_ns(), fixture->trace.reason);
}

void fixture_fail(struct fixture *fixture, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    set_reason(fixture, format, arguments);
    va_end(arguments);
    fixture->trace.verdict = VERDICT_FAILED;
    longjmp(fixture->exit_point, 1);
}

void fixture_skip(struct fixture *fixture, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    set_reason(fixture, format, arguments);
    va_end(arguments);
    fixture->trace.verdict = VERDICT_SKIPPED;
    longjmp(fixture->exit_point, 1);
}

/* --- servers, proxies and workers --- */

struct server *fixture_server(struct fixture *fixture) {
    if (fixture->n_servers == MAX_SERVERS) fixture_fail(fixture, "too many servers");
    return &fixture->servers[fixture->n_servers++];
}

struct proxy *fixture_proxy(struct fixture *fixture, int port) {
    if (fixture->n_proxies == MAX_PROXIES) fixture_fail(fixture, "too many proxies");
    return fixture->proxies[fixture->n_proxies++] = proxy_start(port);
}

const char *fixture_pawl(void) {
    static char path[512];
    const char *configured = getenv("PAWL_BIN");
    const char *const candidates[] = {"pawl", "../cli/pawl"};
    char self[400];
    ssize_t n = readlink("/proc/self/exe", self, sizeof self - 1);
    if (configured && *configured) return configured;

    self[n > 0 ? n : 0] = 0;
    char *slash = strrchr(self, '/');
    if (slash) *slash = 0;

    for (int i = 0; i < 2 && slash; i++) {
        snprintf(path, sizeof path, "%s/%s", self, candidates[i]);
        if (access(path, X_OK) == 0) return path;
    }
    return "pawl";
}

void fixture_init(struct fixture *fixture, const char *url) {
    pawl_client *client;
    pawl_error error = PAWL_ERROR_INIT;
    if (!fixture_has_pawl(fixture)) return;

    int code = pawl_open(url, NULL, &client, &error);
    if (code == PAWL_EUNSUPPORTED || code == PAWL_EINVALID)
        fixture_skip(fixture, "%.200s", error.message);
    int64_t end = clock_after_ms(clock_now_ns(), 60000);
    if (!code) {
        /* On a slow machine, the first attempt can time out halfway. */
        do
            code = pawl_init(client, 10000, &error);
        while ((code == PAWL_EUNREACHABLE || code == PAWL_EUNSAFE) && clock_now_ns() < end);
    }
    if (!code || code == PAWL_EUNSUPPORTED)
        pawl_close(client);
    else
        fixture_fail(fixture, "pawl init: %.200s", error.message);
}

void fixture_sleep(int64_t ms) {
    clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), ms), -1);
}

void fixture_wait_until(struct fixture *fixture, bool (*condition)(void *), void *data, int ms,
                        const char *description) {
    if (!poll_until(condition, data, ms))
        fixture_fail(fixture, "timed out after %d ms waiting for %s", ms, description);
}

static struct actor *actor_of(struct worker *worker) {
    return (struct actor *)worker;
}

struct worker *fixture_worker(struct fixture *fixture, const char *name, const char *url) {
    if (fixture->n_actors == MAX_WORKERS) fixture_fail(fixture, "too many workers");
    struct actor *actor = &fixture->actors[fixture->n_actors++];
    bool naive = !fixture_has_pawl(fixture);
    bool guard =
        naive ? fixture->scenario->naive_uses_guard : fixture->trace.variant == VARIANT_GUARDED;
    *actor = (struct actor){.hold = -1, .wait = -1, .pause = -1, .last_hold = -1};

    struct worker_config config = {.name = name,
                                   .url = url,
                                   .naive = naive ? fixture->scenario->naive : NULL,
                                   .ttl_ms = fixture->ttl_ms,
                                   .lock = FIXTURE_LOCK,
                                   .guard = guard ? fixture->guard : NULL,
                                   .file = fixture->file};
    if (fixture_bug_enabled("open-guard")) config.guard = NULL;
    worker_start(&actor->worker, &config);
    return &actor->worker;
}

/* --- worker operations --- */

static struct worker_reply receive_reply(struct fixture *fixture, struct worker *worker,
                                         int64_t ms) {
    struct worker_reply reply;
    if (!worker_receive(worker, ms, &reply))
        fixture_fail(fixture, "worker %s did not reply", worker->name);
    return reply;
}

static struct worker_reply call_worker(struct fixture *fixture, struct worker *worker,
                                       const struct worker_request *request) {
    worker_send(worker, request);
    return receive_reply(fixture, worker, REPLY_TIMEOUT_MS);
}

/* Closes the hold at time `at`, or earlier if the worker had already lost the lock. */
static void end_hold(struct fixture *fixture, struct actor *actor, int64_t at,
                     enum history_outcome outcome) {
    if (actor->hold < 0) return;
    struct span *hold = &fixture->trace.spans[actor->hold];
    int64_t lost = worker_hold_end(&actor->worker, at);
    hold->to = lost < at ? lost : at;
    hold->outcome = lost < at ? HISTORY_LOST : outcome;
    if (hold->to < hold->from) hold->to = hold->from;
    if (lost < at) trace_add_point(&fixture->trace, POINT_LOST, actor->worker.name, hold->to);
    actor->hold = -1;
}

void worker_acquire_begin(struct fixture *fixture, struct worker *worker, int64_t wait_ms) {
    struct actor *actor = actor_of(worker);
    end_hold(fixture, actor, clock_now_ns(), HISTORY_LOST);
    fixture_log(fixture, wait_ms ? "%s requests the lock" : "%s tries to acquire the lock",
                worker->name);
    trace_add_span(&fixture->trace, SPAN_WAIT, worker->name, clock_now_ns());
    actor->wait = fixture->trace.n_spans - 1;
    actor->wait_deadline_ns = clock_after_ms(clock_now_ns(), wait_ms);
    worker_send(worker, &(struct worker_request){.op = WORKER_ACQUIRE, .wait_ms = wait_ms});
}

/* Waits for the result of an acquire. Retries while the service is unreachable, as an application
 * would. */
static struct worker_reply receive_acquire_reply(struct fixture *fixture, struct actor *actor) {
    for (;;) {
        struct worker_reply reply = receive_reply(fixture, &actor->worker, 40000);
        int64_t remaining_ms = (actor->wait_deadline_ns - clock_now_ns()) / NS_PER_MS;
        if (reply.code != PAWL_EUNREACHABLE || remaining_ms < 100) return reply;
        fixture_sleep(100);
        worker_send(&actor->worker,
                    &(struct worker_request){.op = WORKER_ACQUIRE, .wait_ms = remaining_ms - 100});
    }
}

static enum history_outcome wait_outcome(int code) {
    if (code == PAWL_EBUSY) return HISTORY_BUSY;
    return code == PAWL_ETIMEOUT ? HISTORY_TIMEOUT : HISTORY_FAILED;
}

bool worker_acquire_finish(struct fixture *fixture, struct worker *worker) {
    struct actor *actor = actor_of(worker);
    struct worker_reply reply = receive_acquire_reply(fixture, actor);
    struct span *wait = &fixture->trace.spans[actor->wait];

    actor->wait = -1;
    wait->to = reply.done_ns;
    if (reply.code) {
        wait->outcome = wait_outcome(reply.code);
        log_at(fixture, reply.done_ns, "%s fails to acquire the lock: %s", worker->name,
               *reply.text ? reply.text : pawl_strerror(reply.code));
        if (reply.code == PAWL_EUNSUPPORTED || reply.code == PAWL_EINVALID)
            fixture_skip(fixture, "%.200s", reply.text);
        return false;
    }

    /* Turn the wait into a hold. `requested` still records when the wait began. */
    wait->kind = SPAN_HOLD;
    wait->from = reply.done_ns;
    wait->to = INT64_MAX;
    wait->token = fixture_bug_enabled("old-token") ? (INT64_C(1) << 53) - reply.token : reply.token;
    wait->outcome = HISTORY_RELEASED;
    actor->hold = actor->last_hold = (int)(wait - fixture->trace.spans);

    if (reply.token)
        log_at(fixture, reply.done_ns, "%s acquires the lock with token %lld", worker->name,
               (long long)reply.token);
    else
        log_at(fixture, reply.done_ns, "%s acquires the lock", worker->name);
    return true;
}

bool worker_acquire(struct fixture *fixture, struct worker *worker, int64_t wait_ms) {
    worker_acquire_begin(fixture, worker, wait_ms);
    return worker_acquire_finish(fixture, worker);
}

bool worker_try(struct fixture *fixture, struct worker *worker) {
    return worker_acquire(fixture, worker, 0);
}

void worker_must_acquire(struct fixture *fixture, struct worker *worker, int64_t wait_ms) {
    if (!worker_acquire(fixture, worker, wait_ms))
        fixture_fail(fixture, "%s", fixture->trace.steps[fixture->trace.n_steps - 1].text);
}

bool worker_write_unchecked(struct fixture *fixture, struct worker *worker) {
    struct actor *actor = actor_of(worker);
    struct worker_request request = {.op = WORKER_WRITE};

    snprintf(request.data, sizeof request.data, "%s's value %d", worker->name, ++actor->writes);
    struct worker_reply reply = call_worker(fixture, worker, &request);
    if (reply.code && reply.code < 100)
        fixture_fail(fixture, "%s cannot write: %.150s", worker->name, reply.text);

    struct point *point = trace_add_point(
        &fixture->trace, reply.code ? POINT_REFUSED : POINT_ACCEPTED, worker->name, reply.done_ns);
    point->hold = actor->last_hold;
    snprintf(point->text, sizeof point->text, "%.159s", reply.code ? reply.text : request.data);
    fixture_log(fixture, reply.code ? "%s writes: REFUSED: %.150s" : "%s writes%s", worker->name,
                reply.code ? reply.text : "");
    return reply.code == PAWL_OK;
}

bool worker_write(struct fixture *fixture, struct worker *worker) {
    if (fixture->trace.variant == VARIANT_PAWL) {
        struct worker_reply reply =
            call_worker(fixture, worker, &(struct worker_request){.op = WORKER_CHECK});
        if (reply.code) {
            fixture_log(fixture, "%s detects that the lock is lost and does not write",
                        worker->name);
            end_hold(fixture, actor_of(worker), reply.done_ns, HISTORY_LOST);
            return false;
        }
    }
    return worker_write_unchecked(fixture, worker);
}

void worker_release(struct fixture *fixture, struct worker *worker) {
    end_hold(fixture, actor_of(worker), clock_now_ns(), HISTORY_RELEASED);
    struct worker_reply reply =
        call_worker(fixture, worker, &(struct worker_request){.op = WORKER_RELEASE});
    fixture_log(fixture, reply.code ? "%s releases the lock: %s" : "%s releases the lock%s",
                worker->name, reply.code ? reply.text : "");
}

void worker_pause(struct fixture *fixture, struct worker *worker) {
    worker_signal(worker, SIGSTOP);
    waitid(P_PID, (id_t)worker->pid, &(siginfo_t){0}, WSTOPPED);
    fixture_log(fixture, "%s is paused (SIGSTOP)", worker->name);
    trace_add_span(&fixture->trace, SPAN_PAUSE, worker->name, clock_now_ns());
    actor_of(worker)->pause = fixture->trace.n_spans - 1;
}

void worker_resume(struct fixture *fixture, struct worker *worker) {
    struct actor *actor = actor_of(worker);
    fixture->trace.spans[actor->pause].to = clock_now_ns();
    actor->pause = -1;
    fixture_log(fixture, "%s resumes", worker->name);
    worker_signal(worker, SIGCONT);
}

/* `at` must be read before the kill, because the kernel may release the lock immediately. */
static void record_death(struct fixture *fixture, struct worker *worker, int64_t at,
                         const char *cause) {
    struct actor *actor = actor_of(worker);
    if (actor->wait >= 0) {
        fixture->trace.spans[actor->wait].to = at;
        fixture->trace.spans[actor->wait].outcome = HISTORY_CANCELLED;
    }

    actor->wait = -1;
    end_hold(fixture, actor, at, HISTORY_KILLED);
    snprintf(trace_add_point(&fixture->trace, POINT_KILLED, worker->name, at)->text, 160, "%s",
             cause);
    fixture_log(fixture, "%s %s", worker->name, cause);
}

void worker_kill(struct fixture *fixture, struct worker *worker) {
    int64_t at = clock_now_ns();
    worker_signal(worker, SIGKILL);
    record_death(fixture, worker, at, "is killed (SIGKILL)");
}

void worker_vanish(struct fixture *fixture, struct worker *worker) {
    struct worker_reply reply;
    /* Wait for the delayed ACK. Otherwise the server would retransmit, receive a RST and notice the
     * disconnect. */
    fixture_sleep(600);

    int64_t at = clock_now_ns();
    worker_send(worker, &(struct worker_request){.op = WORKER_VANISH});
    if (worker_receive(worker, 5000, &reply))
        fixture_skip(fixture, "cannot emulate a power failure of %s: %s", worker->name, reply.text);
    worker_signal(worker, SIGKILL);
    record_death(fixture, worker, at, "loses power without closing its connections");
}

/* --- running a variant --- */

static void tear_down(struct fixture *fixture) {
    int64_t now = clock_now_ns();
    for (int i = 0; i < fixture->n_actors; i++) {
        if (fixture->actors[i].wait >= 0)
            fixture->trace.spans[fixture->actors[i].wait].outcome = HISTORY_CANCELLED;
        end_hold(fixture, &fixture->actors[i], now, HISTORY_RELEASED);
        worker_destroy(&fixture->actors[i].worker);
    }

    fixture->trace.ended = now;
    for (int i = 0; i < fixture->n_proxies; i++)
        proxy_stop(fixture->proxies[i]);
    for (int i = 0; i < fixture->n_servers; i++)
        server_stop(&fixture->servers[i]);
}

static void set_up(struct fixture *fixture) {
    const char *base = getenv("TMPDIR");
    snprintf(fixture->dir, sizeof fixture->dir, "%.40s/fixture-XXXXXX", base ? base : "/tmp");
    if (!mkdtemp(fixture->dir))
        fixture_fail(fixture, "cannot create %s: %s", fixture->dir, strerror(errno));

    snprintf(fixture->file, sizeof fixture->file, "%s/resource", fixture->dir);
    snprintf(fixture->guard, sizeof fixture->guard, "dir:%s/guard", fixture->dir);
    if (mkdir(fixture->guard + 4, 0700))
        fixture_fail(fixture, "cannot create %s: %s", fixture->guard + 4, strerror(errno));
}

void fixture_run(const struct scenario *scenario, enum variant variant, struct trace *ret) {
    struct fixture *fixture = &instance;
    *fixture = (struct fixture){.scenario = scenario, .ttl_ms = 2000};
    fixture->trace.variant = variant;
    fixture->trace.verdict = VERDICTS;
    snprintf(fixture->trace.scenario, sizeof fixture->trace.scenario, "%s", scenario->name);
    fixture->trace.began = clock_now_ns();

    if (setjmp(fixture->exit_point) == 0) {
        set_up(fixture);
        scenario->run(fixture);
        /* Leave a margin after the last event in the timeline. */
        fixture_sleep((clock_now_ns() - fixture->trace.began) / NS_PER_MS / 16);
    }

    tear_down(fixture);
    enum verdict early = fixture->trace.verdict;
    char reason[sizeof fixture->trace.reason];
    memcpy(reason, fixture->trace.reason, sizeof reason);

    /* Exclude the server startup from the timeline. */
    if (fixture->trace.n_steps) fixture->trace.began = fixture->trace.steps[0].at;
    trace_summarize(&fixture->trace);

    if (early != VERDICTS) {
        fixture->trace.verdict = early;
        memcpy(fixture->trace.reason, reason, sizeof reason);
    }

    enum variant saved_variant =
        fixture->trace.variant; /* longjmp may have clobbered the argument */
    bool breaks = saved_variant == VARIANT_NAIVE
                      ? scenario->naive_breaks
                      : saved_variant == VARIANT_PAWL && scenario->pawl_breaks;
    fixture->trace.expected = fixture->trace.verdict == (breaks ? VERDICT_BROKE : VERDICT_HELD) ||
                              fixture->trace.verdict == VERDICT_SKIPPED;
    *ret = fixture->trace;
}
