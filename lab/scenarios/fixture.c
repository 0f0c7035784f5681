#include "lab/scenarios/fixture.h"
#include "os/clock.h"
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

enum { SERVERS = 16, PROXIES = 8, WORKERS = 16, ANSWER_MS = 25000 };

struct actor { /* a worker and its record; the worker is first, so that one is found from the other
                */
    struct worker worker;
    int hold, wait, pause; /* indices of open spans; -1: none */
    int last_hold;         /* what its writes belong to */
    int writes;
    int64_t ask_until_ns;
};
struct fixture {
    const struct scenario *scenario;
    struct trace trace;
    jmp_buf out;
    int64_t ttl_ms;
    char dir[64], file[96], guard[96];
    struct server servers[SERVERS];
    struct proxy *proxies[PROXIES];
    struct actor actors[WORKERS];
    int n_servers, n_proxies, n_actors;
};

static struct fixture fixture; /* one a process */

enum variant fixture_variant(const struct fixture *s) {
    return s->trace.variant;
}
bool fixture_has_pawl(const struct fixture *s) {
    return s->trace.variant != VARIANT_NAIVE;
}
void fixture_ttl(struct fixture *s, int64_t ms) {
    s->ttl_ms = ms;
}
const char *fixture_dir(const struct fixture *s) {
    return s->dir;
}
struct trace *fixture_trace(struct fixture *s) {
    return &s->trace;
}

bool fixture_planted(const char *what) {
    const char *planted = getenv("PAWL_LAB_PLANT");
    return planted && strcmp(planted, what) == 0;
}

/* --- the record --- */

static void say(struct fixture *s, int64_t at, const char *format, va_list arguments) {
    char text[240];
    vsnprintf(text, sizeof text, format, arguments);
    trace_step(&s->trace, at, text);
}

#define SAY(s, format)                                                                             \
    do {                                                                                           \
        va_list arguments_;                                                                        \
        va_start(arguments_, format);                                                              \
        say(s, clock_now_ns(), format, arguments_);                                                \
        va_end(arguments_);                                                                        \
    } while (0)

void fixture_say(struct fixture *s, const char *format, ...) {
    SAY(s, format);
}

__attribute__((format(printf, 3, 4))) static void say_at(struct fixture *s, int64_t at,
                                                         const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    say(s, at, format, arguments);
    va_end(arguments);
}

void fixture_fault(struct fixture *s, const char *what, const char *format, ...) {
    SAY(s, format);
    struct span *span = trace_span(&s->trace, SPAN_FAULT, what, clock_now_ns());
    snprintf(span->text, sizeof span->text, "%.95s", s->trace.steps[s->trace.n_steps - 1].text);
}

void fixture_fault_over(struct fixture *s, const char *what, const char *format, ...) {
    SAY(s, format);
    for (int i = 0; i < s->trace.n_spans; i++) {
        struct span *span = &s->trace.spans[i];
        if (span->kind == SPAN_FAULT && span->to == INT64_MAX && strcmp(span->who, what) == 0)
            span->to = clock_now_ns();
    }
}

static void why(struct fixture *s, const char *format, va_list arguments) {
    vsnprintf(s->trace.why, sizeof s->trace.why, format, arguments);
}

void fixture_broke(struct fixture *s, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    why(s, format, arguments);
    va_end(arguments);
    trace_step(&s->trace, clock_now_ns(), s->trace.why);
}

void fixture_fail(struct fixture *s, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    why(s, format, arguments);
    va_end(arguments);
    s->trace.verdict = VERDICT_FAILED;
    longjmp(s->out, 1);
}

void fixture_skip(struct fixture *s, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    why(s, format, arguments);
    va_end(arguments);
    s->trace.verdict = VERDICT_SKIPPED;
    longjmp(s->out, 1);
}

/* --- parts of the stage --- */

struct server *fixture_server(struct fixture *s) {
    if (s->n_servers == SERVERS) fixture_fail(s, "too many servers");
    return &s->servers[s->n_servers++];
}

struct proxy *fixture_proxy(struct fixture *s, int port) {
    if (s->n_proxies == PROXIES) fixture_fail(s, "too many proxies");
    return s->proxies[s->n_proxies++] = proxy_start(port);
}

const char *fixture_pawl(void) {
    static char path[512];
    const char *named = getenv("PAWL_BIN"), *const places[] = {"pawl", "../cli/pawl"};
    char self[400];
    ssize_t n = readlink("/proc/self/exe", self, sizeof self - 1);
    if (named && *named) return named;
    self[n > 0 ? n : 0] = 0;
    char *slash = strrchr(self, '/');
    if (slash) *slash = 0;
    for (int i = 0; i < 2 && slash; i++) {
        snprintf(path, sizeof path, "%s/%s", self, places[i]);
        if (access(path, X_OK) == 0) return path;
    }
    return "pawl";
}

void fixture_init(struct fixture *s, const char *url) {
    pawl_client *client;
    pawl_error error = PAWL_ERROR_INIT;
    if (!fixture_has_pawl(s)) return;
    int code = pawl_open(url, NULL, &client, &error);
    if (code == PAWL_EUNSUPPORTED || code == PAWL_EINVALID)
        fixture_skip(s, "%.200s", error.message);
    int64_t end = clock_after_ms(clock_now_ns(), 60000);
    if (!code) do /* a first start on a slow machine may be half done, which is not what is shown */
            code = pawl_init(client, 10000, &error);
        while ((code == PAWL_EUNREACHABLE || code == PAWL_EUNSAFE) && clock_now_ns() < end);
    if (!code || code == PAWL_EUNSUPPORTED)
        pawl_close(client);
    else
        fixture_fail(s, "pawl init: %.200s", error.message);
}

void fixture_wait(struct fixture *s, int64_t ms) {
    (void)s;
    clock_wait_fd(-1, 0, clock_after_ms(clock_now_ns(), ms), -1);
}

void fixture_until(struct fixture *s, bool (*condition)(void *), void *data, int ms,
                   const char *what) {
    if (!poll_until(condition, data, ms)) fixture_fail(s, "waited %d ms for nothing: %s", ms, what);
}

static struct actor *actor_of(struct worker *w) {
    return (struct actor *)w;
}

struct worker *fixture_worker(struct fixture *s, const char *name, const char *url) {
    if (s->n_actors == WORKERS) fixture_fail(s, "too many workers");
    struct actor *a = &s->actors[s->n_actors++];
    bool naive = !fixture_has_pawl(s),
         guard = naive ? s->scenario->naive_is_checked : s->trace.variant == VARIANT_GUARDED;
    *a = (struct actor){.hold = -1, .wait = -1, .pause = -1, .last_hold = -1};
    struct part part = {.name = name,
                        .url = url,
                        .naive = naive ? s->scenario->naive : NULL,
                        .ttl_ms = s->ttl_ms,
                        .lock = "lock",
                        .guard = guard ? s->guard : NULL,
                        .file = s->file};
    if (fixture_planted("open-guard")) part.guard = NULL;
    worker_start(&a->worker, &part);
    return &a->worker;
}

/* --- what workers do --- */

static struct answer answer_of(struct fixture *s, struct worker *w, int64_t ms) {
    struct answer answer;
    if (!worker_answer(w, ms, &answer)) fixture_fail(s, "%s does not answer", w->name);
    return answer;
}

static struct answer ask(struct fixture *s, struct worker *w, const struct order *order) {
    worker_send(w, order);
    return answer_of(s, w, ANSWER_MS);
}

/* The hold ended at `at`, or before, if the worker knew of it. */
static void end_hold(struct fixture *s, struct actor *a, int64_t at, enum history_outcome outcome) {
    if (a->hold < 0) return;
    struct span *hold = &s->trace.spans[a->hold];
    int64_t lost = worker_hold_end(&a->worker, at);
    hold->to = lost < at ? lost : at;
    hold->outcome = lost < at ? HISTORY_LOST : outcome;
    if (hold->to < hold->from) hold->to = hold->from;
    if (lost < at) trace_point(&s->trace, POINT_LOST, a->worker.name, hold->to);
    a->hold = -1;
}

void worker_take_start(struct fixture *s, struct worker *w, int64_t wait_ms) {
    struct actor *a = actor_of(w);
    end_hold(s, a, clock_now_ns(), HISTORY_LOST);
    fixture_say(s, wait_ms ? "%s asks for the lock" : "%s asks for the lock, once", w->name);
    trace_span(&s->trace, SPAN_WAIT, w->name, clock_now_ns());
    a->wait = s->trace.n_spans - 1;
    a->ask_until_ns = clock_after_ms(clock_now_ns(), wait_ms);
    worker_send(w, &(struct order){.does = WORKER_TAKE, .wait_ms = wait_ms});
}

/* A service that is away for a while is asked again, as everybody does. */
static struct answer take_answer(struct fixture *s, struct actor *a) {
    for (;;) {
        struct answer answer = answer_of(s, &a->worker, 40000);
        int64_t left = (a->ask_until_ns - clock_now_ns()) / NS_PER_MS;
        if (answer.code != PAWL_EUNREACHABLE || left < 100) return answer;
        fixture_wait(s, 100);
        worker_send(&a->worker, &(struct order){.does = WORKER_TAKE, .wait_ms = left - 100});
    }
}

bool worker_take_end(struct fixture *s, struct worker *w) {
    struct actor *a = actor_of(w);
    struct answer answer = take_answer(s, a);
    struct span *wait = &s->trace.spans[a->wait];
    a->wait = -1;
    wait->to = answer.done_ns;
    if (answer.code) {
        wait->outcome = answer.code == PAWL_EBUSY      ? HISTORY_BUSY
                        : answer.code == PAWL_ETIMEOUT ? HISTORY_TIMEOUT
                                                       : HISTORY_FAILED;
        say_at(s, answer.done_ns, "%s does not get it: %s", w->name,
               *answer.text ? answer.text : pawl_strerror(answer.code));
        if (answer.code == PAWL_EUNSUPPORTED || answer.code == PAWL_EINVALID)
            fixture_skip(s, "%.200s", answer.text);
        return false;
    }
    wait->kind = SPAN_HOLD; /* asked stays; what came before is the wait */
    wait->from = answer.done_ns;
    wait->to = INT64_MAX;
    wait->token = fixture_planted("old-token") ? (INT64_C(1) << 53) - answer.token : answer.token;
    wait->outcome = HISTORY_RELEASED;
    a->hold = a->last_hold = (int)(wait - s->trace.spans);
    if (answer.token)
        say_at(s, answer.done_ns, "%s has it, token %lld", w->name, (long long)answer.token);
    else
        say_at(s, answer.done_ns, "%s has it", w->name);
    return true;
}

bool worker_acquire(struct fixture *s, struct worker *w, int64_t wait_ms) {
    worker_take_start(s, w, wait_ms);
    return worker_take_end(s, w);
}
bool worker_try(struct fixture *s, struct worker *w) {
    return worker_acquire(s, w, 0);
}

void worker_must_acquire(struct fixture *s, struct worker *w, int64_t wait_ms) {
    if (!worker_acquire(s, w, wait_ms))
        fixture_fail(s, "%s", s->trace.steps[s->trace.n_steps - 1].text);
}

bool worker_write_late(struct fixture *s, struct worker *w) {
    struct actor *a = actor_of(w);
    struct order order = {.does = WORKER_WRITE};
    snprintf(order.data, sizeof order.data, "%s's value %d", w->name, ++a->writes);
    struct answer answer = ask(s, w, &order);
    if (answer.code && answer.code < 100)
        fixture_fail(s, "%s cannot write: %.150s", w->name, answer.text);
    struct point *p = trace_point(&s->trace, answer.code ? POINT_REFUSED : POINT_ACCEPTED, w->name,
                                  answer.done_ns);
    p->hold = a->last_hold;
    snprintf(p->text, sizeof p->text, "%.159s", answer.code ? answer.text : order.data);
    fixture_say(s, answer.code ? "%s writes: REFUSED: %.150s" : "%s writes%s", w->name,
                answer.code ? answer.text : "");
    return answer.code == PAWL_OK;
}

bool worker_write(struct fixture *s, struct worker *w) {
    if (s->trace.variant == VARIANT_PAWL) {
        struct answer answer = ask(s, w, &(struct order){.does = WORKER_CHECK});
        if (answer.code) {
            fixture_say(s, "%s knows that it has lost the lock, and does not write", w->name);
            end_hold(s, actor_of(w), answer.done_ns, HISTORY_LOST);
            return false;
        }
    }
    return worker_write_late(s, w);
}

void worker_release(struct fixture *s, struct worker *w) {
    end_hold(s, actor_of(w), clock_now_ns(), HISTORY_RELEASED);
    struct answer answer = ask(s, w, &(struct order){.does = WORKER_RELEASE});
    fixture_say(s, answer.code ? "%s releases: %s" : "%s releases%s", w->name,
                answer.code ? answer.text : "");
}

void worker_pause(struct fixture *s, struct worker *w) {
    worker_signal(w, SIGSTOP);
    waitid(P_PID, (id_t)w->pid, &(siginfo_t){0}, WSTOPPED);
    fixture_say(s, "%s is stopped (SIGSTOP)", w->name);
    trace_span(&s->trace, SPAN_PAUSE, w->name, clock_now_ns());
    actor_of(w)->pause = s->trace.n_spans - 1;
}

void worker_resume(struct fixture *s, struct worker *w) {
    struct actor *a = actor_of(w);
    s->trace.spans[a->pause].to = clock_now_ns();
    a->pause = -1;
    fixture_say(s, "%s goes on", w->name);
    worker_signal(w, SIGCONT);
}

/* at: before it was killed, since the kernel may free its lock at once. */
static void dead(struct fixture *s, struct worker *w, int64_t at, const char *how) {
    struct actor *a = actor_of(w);
    if (a->wait >= 0)
        s->trace.spans[a->wait].to = at, s->trace.spans[a->wait].outcome = HISTORY_CANCELLED;
    a->wait = -1;
    end_hold(s, a, at, HISTORY_KILLED);
    snprintf(trace_point(&s->trace, POINT_KILLED, w->name, at)->text, 160, "%s", how);
    fixture_say(s, "%s %s", w->name, how);
}

void worker_kill(struct fixture *s, struct worker *w) {
    int64_t at = clock_now_ns();
    worker_signal(w, SIGKILL);
    dead(s, w, at, "is killed (SIGKILL)");
}

void worker_vanish(struct fixture *s, struct worker *w) {
    struct answer answer;
    /* Until the last acknowledgement has gone: else the server would send its answer again, and be
     * told. */
    fixture_wait(s, 600);
    int64_t at = clock_now_ns();
    worker_send(w, &(struct order){.does = WORKER_VANISH});
    if (worker_answer(w, 5000, &answer))
        fixture_skip(s, "%s cannot vanish: %s", w->name, answer.text);
    worker_signal(w, SIGKILL);
    dead(s, w, at, "vanishes with its host: nobody is told");
}

/* --- the play --- */

static void end_all(struct fixture *s) {
    int64_t now = clock_now_ns();
    for (int i = 0; i < s->n_actors; i++) {
        if (s->actors[i].wait >= 0) s->trace.spans[s->actors[i].wait].outcome = HISTORY_CANCELLED;
        end_hold(s, &s->actors[i], now, HISTORY_RELEASED);
        worker_end(&s->actors[i].worker);
    }
    s->trace.ended = now;
    for (int i = 0; i < s->n_proxies; i++)
        proxy_stop(s->proxies[i]);
    for (int i = 0; i < s->n_servers; i++)
        server_stop(&s->servers[i]);
}

static void set_up(struct fixture *s) {
    const char *base = getenv("TMPDIR");
    snprintf(s->dir, sizeof s->dir, "%.40s/stage-XXXXXX", base ? base : "/tmp");
    if (!mkdtemp(s->dir)) fixture_fail(s, "cannot make %s: %s", s->dir, strerror(errno));
    snprintf(s->file, sizeof s->file, "%s/resource", s->dir);
    snprintf(s->guard, sizeof s->guard, "dir:%s/guard", s->dir);
    if (mkdir(s->guard + 4, 0700))
        fixture_fail(s, "cannot make %s: %s", s->guard + 4, strerror(errno));
}

void fixture_play(const struct scenario *scenario, enum variant variant, struct trace *ret) {
    struct fixture *s = &fixture;
    *s = (struct fixture){.scenario = scenario, .ttl_ms = 2000};
    s->trace.variant = variant;
    s->trace.verdict = VERDICTS;
    snprintf(s->trace.scenario, sizeof s->trace.scenario, "%s", scenario->name);
    s->trace.began = clock_now_ns();
    if (setjmp(s->out) == 0) {
        set_up(s);
        scenario->play(s);
        fixture_wait(s, (clock_now_ns() - s->trace.began) / NS_PER_MS /
                            16); /* room behind the last event, in the picture */
    }
    end_all(s);
    enum verdict early = s->trace.verdict;
    char reason[sizeof s->trace.why];
    memcpy(reason, s->trace.why, sizeof reason);
    /* the servers' start is not part of it */
    if (s->trace.n_steps) s->trace.began = s->trace.steps[0].at;
    trace_judge(&s->trace);
    if (early != VERDICTS) {
        s->trace.verdict = early;
        memcpy(s->trace.why, reason, sizeof reason);
    }
    enum variant played = s->trace.variant; /* the argument may not survive the jump */
    bool breaks = played == VARIANT_NAIVE ? scenario->naive_breaks
                                          : played == VARIANT_PAWL && scenario->pawl_breaks;
    s->trace.expected = s->trace.verdict == (breaks ? VERDICT_BROKE : VERDICT_HELD) ||
                        s->trace.verdict == VERDICT_SKIPPED;
    *ret = s->trace;
}
