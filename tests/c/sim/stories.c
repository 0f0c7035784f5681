/* When the core sends each request and reports each event. The random simulation accepts any order
 * that is safe, so it cannot notice a missing retry, an extra request or a late report.
 *
 * See transcript.h for the notation. The TTL is 30 s, and its margin 0.3 s. */
#include "api/client.h"
#include "os/clock.h"
#include "tests/c/sim/transcript.h"
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define ALWAYS 1000000

/* --- what the application does --- */

/* As PAWL_ACQUIRE_INIT, but wait_ms is 0 unless it is given. */
#define OPTIONS(...)                                                                               \
    (&(pawl_acquire_options){.size = sizeof(pawl_acquire_options), .cancel_fd = -1, __VA_ARGS__})
#define TRY OPTIONS(.wait_ms = 0)
#define WAIT OPTIONS(.wait_ms = PAWL_FOREVER)
#define FIXED OPTIONS(.fixed = 1)
#define READ OPTIONS(.wait_ms = PAWL_FOREVER, .shared = 1)
#define WAIT_FOR_SLOT(n) OPTIONS(.wait_ms = PAWL_FOREVER, .slots = (n))
#define WITH_B .also = (const char *[]){"b"}, .n_also = 1

static void pass_ms(int ms) {
    poll(NULL, 0, ms);
}

static void pause_ms(int ms) {
    client_host.paused_until_ns = clock_after_ms(virtual_true_ns(), ms);
    pass_ms(ms + 10);
}

/* Leaves time for a few round trips. */
static pawl_lock *start(const char *name, const pawl_acquire_options *options) {
    pawl_lock *lock;
    if (pawl_acquire_async(recorded, name, options, NULL, &lock, NULL)) abort();
    pass_ms(10);
    return lock;
}

static void start_together(const char *name, const pawl_acquire_options *options, int count) {
    pawl_lock *lock;
    for (int i = 0; i < count; i++)
        if (pawl_acquire_async(recorded, name, options, NULL, &lock, NULL)) abort();
    pass_ms(10);
}

/* Returns a held lock, and leaves its acquisition out of the transcript. */
static pawl_lock *hold(const char *name, const pawl_acquire_options *options) {
    pawl_lock *lock = start(name, options);
    if (pawl_check(lock)) abort();
    forget_entries();
    return lock;
}

static void release(pawl_lock *lock) {
    if (pawl_release_async(lock, NULL)) abort();
    pass_ms(10);
}

static void note_result(int code) {
    pass_ms(1); /* for the observer */
    note("returns %s", code_name(code));
}

static void note_remaining(const pawl_lock *lock) {
    note("%.1f s remain", (double)pawl_remaining_ms(lock) / 1000);
}

static void note_message(const char *part) {
    note("says '%s'", strstr(last_message, part) ? part : last_message);
}

static pawl_lock *rival_holds(const char *name) {
    pawl_lock *lock;
    if (pawl_acquire(rival, name, TRY, &lock, NULL)) abort();
    return lock;
}

static void rival_holds_slots(int n) {
    for (int slot = 1; slot <= n; slot++) {
        char name[20];
        slot_name("a", slot, name, sizeof name);
        rival_holds(name);
    }
}

static void rival_releases(pawl_lock *lock) {
    if (pawl_release(lock, 1000, NULL)) abort();
    pass_ms(10);
}

static void rival_breaks(const char *name) {
    pawl_break_result result = PAWL_BREAK_RESULT_INIT;
    if (pawl_break(rival, name, PAWL_BREAK_IMMEDIATE, 0, &result, NULL)) abort();
}

/* --- what the service does --- */

static int refusal_code = PAWL_EUNREACHABLE;

static void fail(struct call *call, enum op_result result, int code) {
    error_set(&call->error, code, NULL, "scripted failure");
    call_complete(call, result);
}

#define REPLY(name)                                                                                \
    static void name(__attribute__((unused)) call_submit_fn *serve,                                \
                     __attribute__((unused)) struct backend_conn *conn, struct call *call)

REPLY(refuse) {
    fail(call, OP_FAILED, PAWL_EUNREACHABLE);
}

REPLY(refuse_with_code) {
    fail(call, OP_FAILED, refusal_code);
}

REPLY(deny) {
    fail(call, OP_FAILED, PAWL_EDENIED);
}

REPLY(reject) {
    call_complete(call, OP_REJECTED);
}

/* The request takes effect, but the client cannot tell. */
REPLY(hide_result) {
    serve(conn, call);
    error_set(&call->error, PAWL_EUNREACHABLE, NULL, "scripted failure");
    call->result = OP_INDETERMINATE;
}

REPLY(warn) {
    serve(conn, call);
    strcpy(call->warning, "scripted warning");
}

REPLY(grant_expired) {
    serve(conn, call);
    call->grant->remaining_ms = 0;
}

REPLY(skip_first_lease) {
    serve(conn, call);
    call->renewals[0].result = OP_INDETERMINATE;
    call->renewals[0].skipped = true;
}

REPLY(forget_lease) {
    call->renewals[0].result = OP_REJECTED;
    call_complete(call, OP_OK);
}

REPLY(double_ttl) {
    struct backend_lease *lease = call->lease ? call->lease : call->renewals->lease;
    lease->ttl_ms *= 2;
    serve(conn, call);
    lease->ttl_ms /= 2;
}

REPLY(advise_long_wait) {
    serve(conn, call);
    call->busy.retry_after_ms = 3600000;
}

REPLY(advise_no_wait) {
    serve(conn, call);
    call->busy.retry_after_ms = 0;
}

REPLY(report_tie) {
    for (const char *name = call->later_names; name && *name; name += strlen(name) + 1)
        note("announces %s", name);
    call->busy = (struct lock_busy_info){.tie = true, .retry_after_ms = 200, .wake_fd = -1};
    call_complete(call, OP_REJECTED);
}

REPLY(note_ttl) {
    note("asks for %d ms", (int)call->request->ttl_ms);
    serve(conn, call);
}

REPLY(hide_holders) {
    call_complete(call, OP_OK);
}

REPLY(defer_holder) {
    serve(conn, call);
    call->busy.holder_deferred = true;
    *call->busy.holder = 0;
}

REPLY(omit_holder) {
    serve(conn, call);
    *call->busy.holder = 0;
}

/* --- what the client's backend does --- */

static void note_time(const char *what, int64_t at_ns, const struct call *call) {
    if (at_ns != INT64_MAX) note("%s in %.2f", what, (double)(at_ns - call->sent_ns) / NS_PER_S);
}

REPLY(note_deadline) {
    note_time("due", call->deadline.at_ns, call);
    serve(conn, call);
}

REPLY(note_wait) {
    if (call->request->will_wait) note("will wait");
    if (call->waited_ms) note("waited %d ms", (int)call->waited_ms);
    if (call->check_at_ns > call->sent_ns && call->check_at_ns < call->sent_ns + 9 * NS_PER_S)
        note_time("check", call->check_at_ns, call);
    serve(conn, call);
}

REPLY(note_batching) {
    if (call->may_batch) note("may batch");
    serve(conn, call);
}

REPLY(note_key_slot) {
    note("slot %d", call->request->key_slot);
    serve(conn, call);
}

REPLY(note_request) {
    const struct lock_request *request = call->request;
    note("%zu bytes%s%s%s", request->name_len, request->shared ? ", shared" : "",
         request->may_delay ? ", may delay" : "",
         strstr(request->holder_info, "my-label") ? ", labelled" : "");
    serve(conn, call);
}

REPLY(unbatch) {
    note("unbatched");
    call->unbatched = true;
    call_complete(call, OP_FAILED);
}

REPLY(unbatch_without_result) {
    note("unbatched");
    call->unbatched = true;
    call_complete(call, OP_INDETERMINATE);
}

/* The key of "k21" is {2, 1}, and that of "e21" is an estimate of it. */
static int identify(struct backend *backend, const char *name, struct lock_identity *ret,
                    pawl_error *error) {
    (void)backend;
    if (*name == 'x') return error_set(error, PAWL_EDENIED, NULL, "scripted failure");
    if (*name == 'k' || *name == 'e')
        *ret = (struct lock_identity){true, *name == 'e', {(uint8_t)name[1], (uint8_t)name[2]}};
    return PAWL_OK;
}

static bool b_is_removed;

static bool is_intact(const struct lock_grant *grant) {
    note("check %s", grant->request->name);
    return !b_is_removed || strcmp(grant->request->name, "b") != 0;
}

static int n_checks;

static bool count_check(const struct lock_grant *grant) {
    (void)grant;
    return ++n_checks;
}

/* --- renewing --- */

static void renewal_schedule(void) {
    pawl_lock *lock = start("a", TRY);
    note_remaining(lock);
    pass_ms(25000);
    note_remaining(lock);
    release(lock);
    pass_ms(60000);
    expect("0.0: acquire a, a granted, 29.7 s remain", "10.0: renew a, a renewed",
           "20.0: renew a, a renewed", "25.0: 24.7 s remain, release a, a released");
}

/* The worker sleeps until the first lock's renewal, and takes no part in a blocking acquire. */
static void renewal_after_blocking_acquire(void) {
    pawl_lock *lock;
    hold("a", TRY);
    recorded->options.observe = NULL; /* An event would wake the worker. */
    pass_ms(9000);
    note_result(pawl_acquire(recorded, "b", OPTIONS(.ttl_ms = 1500), &lock, NULL));
    pass_ms(700);
    expect("9.0: acquire b, returns OK", "9.5: renew b+a for 1.5");
}

static void renewal_backoff(void) {
    hold("a", TRY);
    script("renew", 5, refuse);
    pass_ms(11000);
    note_message("scripted failure");
    pass_ms(20000);
    expect("10.0: renew a, a degraded", "10.5: renew a", "11.0: says 'scripted failure'",
           "11.5: renew a", "13.5: renew a", "16.0: renew a",
           "18.5: renew a, a recovered, a renewed", "28.5: renew a, a renewed");
}

static void renewal_deadline(void) {
    pawl_lock *lock = hold("a", TRY);
    script("renew", ALWAYS, refuse);
    pass_ms(25000);
    forget_entries();
    pass_ms(35000);
    release(lock);
    expect("26.0: renew a", "28.5: renew a", "29.7: a lost (expired)",
           "60.0: a released (ELOST), release a");
}

static void renewal_hedge(void) {
    hold("a", TRY);
    fault_silence_connections(network);
    pass_ms(25000);
    expect("13.8: a degraded, renew a, a recovered, a renewed", "23.8: renew a, a renewed");
}

static void renewal_after_reset(void) {
    hold("a", TRY);
    fault_inject_once(network, FAULT_RENEW, FAULT_RESET);
    pass_ms(15000);
    expect("10.0: renew a, a degraded, renew a, a recovered, a renewed");

    fault_reset_connections(network);
    pass_ms(10000);
    expect("20.0: renew a, a renewed");
}

/* --- slow connections --- */

static int64_t elapsed_s(int64_t since_ns) {
    return (clock_now_ns() - since_ns + NS_PER_S / 2) / NS_PER_S;
}

static int acquire_and_release(pawl_client *client, const pawl_acquire_options *options) {
    pawl_lock *lock;
    int code = pawl_acquire(client, "a", options, &lock, NULL);
    return code ? code : pawl_release(lock, 1000, NULL);
}

static int call_acquire(pawl_client *client, int64_t wait_ms) {
    return acquire_and_release(client, OPTIONS(.wait_ms = wait_ms));
}

static int call_wait(pawl_client *client, int64_t wait_ms) {
    return call_acquire(client, wait_ms ? wait_ms : PAWL_FOREVER);
}

static int call_slots(pawl_client *client, int64_t wait_ms) {
    return acquire_and_release(client, OPTIONS(.wait_ms = wait_ms, .slots = 3));
}

static int call_set(pawl_client *client, int64_t wait_ms) {
    return acquire_and_release(client, OPTIONS(.wait_ms = wait_ms, WITH_B));
}

static int call_scan(pawl_client *client, int64_t wait_ms) {
    return pawl_scan_slots(client, "a", 3, wait_ms, (char[4]){0}, NULL);
}

static void slow_connections(void) {
    static int (*const calls[])(pawl_client *, int64_t) = {call_acquire, call_wait, call_slots,
                                                           call_set, call_scan};
    static const struct {
        bool is_first;
        int url_s;     /* the connect timeout, or 0 */
        int caller_s;  /* the timeout, or 0 */
        int connect_s; /* what the service needs */
        int ends_s;    /* the call succeeds if this equals connect_s */
    } cases[] = {
        {true, 0, 0, 8, 8},    {true, 0, 0, 19, 19},  {true, 0, 0, 99, 20}, {true, 30, 0, 25, 25},
        {true, 30, 0, 99, 30}, {true, 2, 0, 3, 2},    {true, 0, 10, 8, 8},  {true, 2, 10, 8, 8},
        {true, 0, 6, 8, 6},    {true, 30, 6, 8, 6},   {false, 0, 0, 8, 5},  {false, 30, 0, 25, 25},
        {false, 30, 6, 8, 6},  {false, 30, 10, 8, 8},
    };

    for (size_t call = 0; call < sizeof calls / sizeof *calls; call++) {
        for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
            pawl_client *client;
            if (client_open(recorded->service.ops, recorded->service.url->redacted, NULL, &client,
                            NULL))
                abort();
            client->service.caps.connect_timeout_ms = cases[i].url_s * 1000;
            connect_ms = 2;
            if (!cases[i].is_first && pawl_connect(client, 0, NULL)) abort();
            fault_reset_connections(network);
            pass_ms(10);

            connect_ms = cases[i].connect_s * 1000;
            int64_t started_ns = clock_now_ns();
            int code = calls[call](client, cases[i].caller_s * 1000);
            int64_t took_s = elapsed_s(started_ns);
            int expected = cases[i].ends_s == cases[i].connect_s ? PAWL_OK : PAWL_EUNREACHABLE;

            connect_ms = 2;
            pawl_close(client);
            forget_entries();
            if (code == expected && took_s == cases[i].ends_s) continue;
            note("call %zu, case %zu: %s after %d s", call, i, code_name(code), (int)took_s);
            expect("");
        }
    }
}

static void slow_start_with_followers(void) {
    connect_ms = 8000;
    start("a", TRY);
    start("a", TRY);
    start("a", OPTIONS(.wait_ms = 100));
    pass_ms(9000);
    expect("5.0: a failed (EUNREACHABLE)",
           "8.0: acquire a, a granted, acquire a, a failed (EBUSY)");
}

static void dead_first_connection(void) {
    connect_ms = 99000;
    start("a", OPTIONS(.wait_ms = 15000));
    pass_ms(1000);
    connect_ms = 2;
    pass_ms(5000);
    expect("5.0: acquire a, a granted");
}

static void refused_first_connection(void) {
    recorded->service.caps.connect_timeout_ms = 30000;
    fault_set_rate(network, FAULT_CONNECT, FAULT_REFUSED, 1000);
    start("a", WAIT);
    expect("0.0: a failed (EUNREACHABLE)");
}

static void slow_connection_of_holder(void) {
    recorded->service.caps.connect_timeout_ms = 60000;
    hold("a", TRY);
    connect_ms = 40000;
    fault_reset_connections(network);
    pass_ms(60000);
    expect("13.8: a degraded", "29.7: a lost (expired)");
}

static void renewal_of_broken_lock(void) {
    hold("a", TRY);
    hold("b", TRY);
    rival_breaks("a");
    pass_ms(25000);
    expect("10.0: renew a+b, a lost (revoked), b renewed", "20.0: renew b, b renewed");
}

static void renewal_batches(void) {
    hold("a", TRY);
    pass_ms(3500);
    hold("b", TRY);
    pass_ms(500);
    hold("c", TRY);
    pass_ms(11000);
    expect("10.0: renew a+b, a renewed, b renewed", "14.0: renew c, c renewed");
}

static void renewal_batch_limit(void) {
    recorded->service.caps.renew_batch = 2;
    hold("a", TRY);
    hold("b", TRY);
    hold("c", TRY);
    pass_ms(11000);
    expect("10.0: renew a+b, a renewed, b renewed, renew c, c renewed");
}

static void renewal_skipped(void) {
    hold("a", TRY);
    hold("b", TRY);
    script("renew", 1, skip_first_lease);
    pass_ms(3800);
    hold("c", TRY);
    pass_ms(11000);
    expect("10.0: renew a+b, b renewed", "10.1: renew a, a renewed", "13.8: renew c, c renewed");
}

static void renewal_after_pause(void) {
    hold("a", TRY);
    pause_ms(19000);
    expect("19.0: renew a, a renewed");
    pause_ms(21000);
    expect("40.0: a late, renew a, a renewed");
    pause_ms(29800);
    expect("69.8: a lost (expired)");
}

static void renewal_confirmed_late(void) {
    hold("a", TRY);
    rtt_ms = 200;
    pass_ms(10050);
    pause_ms(20000);
    pass_ms(20000);
    expect("10.1: renew a", "30.1: a lost (expired)");
}

static void max_hold(void) {
    pawl_lock *lock = hold("a", OPTIONS(.max_hold_ms = 15000));
    note_remaining(lock);
    pass_ms(30000);
    release(lock);
    expect("0.0: 15.0 s remain", "10.0: renew a, a renewed", "15.0: a lost (max hold), release a",
           "30.0: a released (ELOST)");
}

static void renewal_batch_deadline(void) {
    hold("a", TRY);
    pass_ms(2000);
    hold("b", TRY);
    script("send renew", 1, note_deadline);
    pass_ms(9000);
    expect("10.0: due in 21.71, renew a+b, a renewed, b renewed");
}

static void renewal_overtaken(void) {
    pawl_lock *lock = hold("a", TRY);
    rtt_ms = 12000;
    pass_ms(10100);
    rtt_ms = 2;
    pass_ms(12000);
    note_remaining(lock);
    expect("13.8: a degraded, renew a, a recovered, a renewed", "16.0: renew a",
           "22.1: 21.3 s remain");
}

static void file_checks(void) {
    client_ops.is_intact = is_intact;
    b_is_removed = false;
    pawl_lock *first = hold("a", TRY);
    pawl_lock *second = hold("b", FIXED);
    pass_ms(110);
    expect("0.1: check a, check b, check a, check b");

    b_is_removed = true;
    pass_ms(100);
    note_message("the lock file was removed");
    release(first);
    release(second);
    pass_ms(1000);
    expect("0.2: check a, check b, b lost (revoked), check a, says 'the lock file was removed', "
           "release a, a released, b released (ELOST), release b");
}

/* --- acquiring --- */

static void busy_try(void) {
    rival_holds("a");
    start("a", TRY);
    note_message("busy, held by sim-stories");
    expect("0.0: acquire a, a failed (EBUSY), says 'busy, held by sim-stories'");
}

static void busy_wait(void) {
    rival_holds("a");
    start("a", OPTIONS(.wait_ms = 4000));
    pass_ms(10000);
    note_message("(waited 4.00");
    expect("0.0: acquire a, a waiting, acquire a in queue", "2.8: acquire a in queue",
           "4.0: a failed (ETIMEOUT), cancel a", "10.0: says '(waited 4.00'");
}

static void busy_without_delay(void) {
    rival_holds("a");
    script("acquire", ALWAYS, advise_no_wait);
    start("a", OPTIONS(.wait_ms = 300));
    pass_ms(400);
    replace_entries_by_count("acquire a");
    expect("0.4: 75 times acquire a");
}

static void handover(void) {
    pawl_lock *other = rival_holds("a");
    pawl_lock *lock = start("a", WAIT);
    pass_ms(2000);
    rival_releases(other);
    note_remaining(lock);
    expect("0.0: acquire a, a waiting, acquire a in queue",
           "2.0: acquire a in queue, a granted, 29.7 s remain");
}

static void acquire_backoff(void) {
    script("acquire", ALWAYS, refuse);
    start("a", OPTIONS(.wait_ms = 6000));
    pass_ms(10000);
    note_message("scripted failure");
    expect("0.0: acquire a, a degraded", "0.1: acquire a, a degraded", "0.2: acquire a, a degraded",
           "0.4: acquire a, a degraded", "0.8: acquire a, a degraded", "1.6: acquire a, a degraded",
           "3.2: acquire a, a degraded", "5.2: acquire a, a degraded", "5.9: acquire a, a degraded",
           "6.0: a failed (EUNREACHABLE)", "10.0: says 'scripted failure'");
}

static void acquire_error_codes(void) {
    static const int codes[] = {PAWL_EUNREACHABLE, PAWL_EBUSY, PAWL_ETIMEOUT, PAWL_ELOST,
                                PAWL_EUNSAFE};
    script("acquire", ALWAYS, refuse_with_code);
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++) {
        refusal_code = codes[i];
        start("a", TRY);
        pass_ms(1000);
    }
    expect("0.0: acquire a, a failed (EUNREACHABLE)", "1.0: acquire a, a failed (EUNREACHABLE)",
           "2.0: acquire a, a failed (EUNREACHABLE)", "3.0: acquire a, a failed (EUNREACHABLE)",
           "4.0: acquire a", "4.1: a failed (EUNSAFE)");
}

static void wait_through_outage(void) {
    pawl_lock *other = rival_holds("a");
    start("a", WAIT);
    forget_entries();
    script("acquire", 2, refuse);
    rival_releases(other);
    pass_ms(1000);
    expect("0.0: acquire a in queue, a degraded", "0.1: acquire a in queue, a degraded",
           "0.2: acquire a in queue, a recovered, a granted");

    script("acquire", 1, refuse);
    start("b", OPTIONS(.wait_ms = 1000));
    pass_ms(1000);
    expect("1.0: acquire b in queue, b degraded",
           "1.1: acquire b in queue, b recovered, b granted");
}

static void cancel_after_hidden_grant(void) {
    script("acquire", 1, hide_result);
    pawl_lock *lock = start("a", OPTIONS(.wait_ms = PAWL_FOREVER, .ttl_ms = 4000));
    release(lock);
    pass_ms(20000);
    expect("0.0: acquire a, a degraded, a failed (ECANCELLED), cancel a, a released",
           "0.1: cancel a", "0.2: cancel a", "0.4: cancel a", "0.8: cancel a", "1.6: cancel a",
           "3.2: cancel a", "4.9: cancel a");
}

static void late_grants(void) {
    script("acquire", 4, grant_expired);
    start("a", TRY);
    note_message("granted too late: the reply took 2 ms");
    expect("0.0: acquire a, a failed (EUNREACHABLE), release a, says 'granted too late: the reply "
           "took 2 ms'");

    start("a", WAIT);
    pass_ms(100);
    note_message("the ttl is 30000 ms including a safety margin of 302 ms");
    expect("0.0: acquire a, release a, acquire a, release a, acquire a, a failed (EUNREACHABLE), "
           "release a",
           "0.1: says 'the ttl is 30000 ms including a safety margin of 302 ms'");
}

static void late_grant_with_failed_release(void) {
    script("acquire", 1, grant_expired);
    script("release", 1, refuse);
    start("a", OPTIONS(.wait_ms = 1000));
    pass_ms(2000);
    expect("0.0: acquire a, release a, a degraded",
           "0.1: release a, acquire a, a recovered, a granted");
}

static void behind_own_holder(void) {
    pawl_lock *first = hold("a", TRY);
    start("a", WAIT);
    pass_ms(1000);
    release(first);
    expect("0.1: acquire a, a waiting, acquire a in queue",
           "1.0: release a, acquire a in queue, a released, a granted");

    start("a", TRY);
    note_message("held by this process");
    start("a", OPTIONS(.wait_ms = 500));
    pass_ms(1000);
    expect("1.0: acquire a, a failed (EBUSY), says 'held by this process'",
           "1.1: acquire a in queue, a waiting", "1.5: a failed (ETIMEOUT), cancel a");
}

/* The waiter needs a lease of its own, so the release overtakes its first request. */
static void timeout_after_own_holder_left(void) {
    pawl_lock *first = hold("a", TRY);
    rtt_ms = 200;
    start("a", OPTIONS(.wait_ms = 370, .ttl_ms = 20000));
    pass_ms(100);
    release(first);
    pass_ms(270);
    forget_entries();
    note_message("(pid ");
    expect("0.4: says '(pid '");
}

static void behind_own_holder_without_queue(void) {
    recorded->service.caps.fifo = false;
    pawl_lock *first = hold("a", TRY);
    start("a", WAIT);
    pass_ms(3000);
    release(first);
    expect("0.1: verify a", "3.0: release a, a released, acquire a, a granted");
}

static void behind_own_broken_holder(void) {
    hold("a", TRY);
    rival_breaks("a");
    start("a", TRY);
    expect("0.0: acquire a, a lost (revoked), a granted");
}

static void behind_own_waiter(void) {
    rival_holds("a");
    start("a", WAIT);
    forget_entries();
    start("a", TRY);
    note_message("held by sim-stories");
    expect("0.0: a failed (EBUSY), says 'held by sim-stories'");

    pass_ms(3000);
    start("a", TRY);
    expect("3.0: acquire a in queue, a failed (EBUSY)");
}

static void behind_own_waiter_in_outage(void) {
    script("acquire", ALWAYS, refuse);
    start("a", OPTIONS(.wait_ms = 300));
    start("a", TRY);
    note_message("scripted failure");
    pass_ms(1000);
    expect("0.0: acquire a, a degraded, a failed (EUNREACHABLE), says 'scripted failure'",
           "0.1: acquire a, a degraded", "0.2: acquire a, a degraded, acquire a, a degraded",
           "0.3: a failed (EUNREACHABLE)");
}

static void behind_own_slow_request(void) {
    rival_holds("a");
    rtt_ms = 1000;
    start("a", OPTIONS(.wait_ms = 1500));
    start("a", TRY);
    start("a", OPTIONS(.wait_ms = 200));
    pass_ms(5000);
    expect("0.5: acquire a", "1.0: a failed (EBUSY), a failed (ETIMEOUT), a waiting",
           "1.5: a failed (ETIMEOUT), acquire a in queue", "2.5: cancel a");
}

static void behind_own_fixed_lease(void) {
    hold("a", FIXED);
    rival_breaks("a");
    start("a", WAIT);
    expect("0.0: acquire a, a granted, a lost (revoked)");
}

static void readers_and_writer(void) {
    pawl_lock *first = start("a", READ);
    pawl_lock *second = start("a", READ);
    pawl_lock *writer = start("a", WAIT);
    pass_ms(1000);
    expect("0.0: acquire a, a granted, acquire a, a granted, acquire a, a waiting, acquire a in "
           "queue");

    start("a", READ);
    start("a", OPTIONS(.shared = 1));
    release(first);
    release(second);
    pass_ms(1000);
    release(writer);
    expect("1.0: a failed (EBUSY)",
           "1.1: release a, a released, release a, acquire a in queue, a released, a granted",
           "1.2: acquire a in queue, a waiting",
           "2.1: release a, acquire a in queue, a released, a granted");
}

static void reader_behind_own_try(void) {
    pawl_lock *lock;
    if (pawl_acquire(rival, "a", READ, &lock, NULL)) abort();
    if (pawl_acquire_async(recorded, "a", TRY, NULL, &lock, NULL)) abort();
    start("a", OPTIONS(.shared = 1));
    expect("0.0: acquire a, a failed (EBUSY), acquire a, a granted");
}

static void own_wait_warning(void) {
    hold("a", OPTIONS(.ttl_ms = 10 * TTL_MS));
    start("a", OPTIONS(.wait_ms = PAWL_FOREVER, .ttl_ms = 10 * TTL_MS));
    pass_ms(25000);
    note_message("locks are not reentrant");
    expect("0.1: acquire a, a waiting, acquire a in queue", "10.0: a warned",
           "25.0: says 'locks are not reentrant'");
}

static void acquire_ties(void) {
    script("acquire", 7, report_tie);
    start("a", TRY);
    pass_ms(1000);
    expect("0.0: acquire a", "0.2: acquire a", "0.4: acquire a", "0.6: acquire a",
           "0.8: acquire a, a failed (EBUSY)");

    start("a", TRY);
    pass_ms(1000);
    expect("1.0: acquire a", "1.2: acquire a", "1.4: acquire a, a granted");
}

static void acquire_without_reply(void) {
    release(hold("a", TRY));
    forget_entries();
    rtt_ms = 100000;
    start("a", TRY);
    start("b", OPTIONS(.wait_ms = 1000));
    start("c", OPTIONS(.wait_ms = 9000));
    start("d", WAIT);
    pass_ms(20000);
    expect("3.0: acquire a, acquire b, acquire c, acquire d",
           "5.0: a failed (EUNREACHABLE), b failed (EUNREACHABLE)", "5.1: d failed (EUNREACHABLE)",
           "9.0: c failed (EUNREACHABLE)");
}

static void wait_through_denial(void) {
    pawl_lock *other = rival_holds("a");
    start("a", WAIT);
    script("acquire", ALWAYS, deny);
    rival_releases(other);
    pass_ms(119000);
    forget_entries();
    pass_ms(3000);
    expect("119.4: acquire a in queue, a degraded",
           "121.4: acquire a in queue, a failed (EDENIED), cancel a");

    start("b", WAIT);
    expect("122.0: acquire b in queue, b failed (EDENIED)");
}

static void warnings(void) {
    script("acquire", 1, warn);
    script("renew", 1, warn);
    script("release", 1, warn);
    pawl_lock *lock = start("a", FIXED);
    note_message("scripted warning");
    expect("0.0: acquire a, a warned, a granted, says 'scripted warning'");

    lock = hold("b", FIXED);
    note_result(pawl_extend(lock, TTL_MS, 1000, NULL));
    expect("0.0: renew b, b renewed, b warned, returns OK");

    release(hold("c", TRY));
    expect("0.0: release c, c warned, c released");
}

static void arguments_of_wait(void) {
    rival_holds("a");
    script("send acquire", ALWAYS, note_wait);
    start("a", TRY);
    start("a", OPTIONS(.wait_ms = 2000));
    pass_ms(3000);
    expect("0.0: acquire a, a failed (EBUSY), check in 0.75, acquire a, a waiting, waited 3 ms, "
           "check in 0.74, acquire a in queue",
           "0.8: waited 749 ms, acquire a in queue", "2.0: a failed (ETIMEOUT), cancel a");

    start("a", OPTIONS(.wait_ms = 2001));
    pass_ms(3000);
    expect("3.0: will wait, check in 0.75, acquire a in queue, a waiting",
           "3.8: waited 750 ms, acquire a in queue", "5.0: a failed (ETIMEOUT), cancel a");
}

static void deadlines_of_calls(void) {
    script("send acquire", ALWAYS, note_deadline);
    script("send release", ALWAYS, note_deadline);
    release(start("a", TRY));
    start("a", WAIT);
    note_result(pawl_release(start("b", OPTIONS(.wait_ms = 9000)), 700, NULL));
    expect("0.0: due in 5.00, acquire a, a granted, due in 5.00, release a, a released, due in "
           "5.00, acquire a, a granted, due in 5.00, acquire b, b granted, due in 0.70, release b, "
           "b released, returns OK");
}

static void arguments_of_request(void) {
    script("send acquire", ALWAYS, note_request);
    start("a", OPTIONS(.label = "my-label"));
    start("bb", OPTIONS(.shared = 1));
    recorded->options.flags |= PAWL_DELAYS_RELEASES;
    start("c", OPTIONS(.label = "my-label", .shared = 1, WITH_B));
    expect("0.0: 1 bytes, labelled, acquire a, a granted, 2 bytes, shared, acquire bb, bb granted, "
           "1 bytes, shared, may delay, labelled, acquire b, 1 bytes, shared, may delay, labelled, "
           "acquire c, c granted");
}

static void batching(void) {
    script("send acquire", 1, unbatch);
    script("send acquire", ALWAYS, note_batching);
    script("send release", 1, unbatch);
    script("send release", ALWAYS, note_batching);
    release(start("a", TRY));
    expect("0.0: unbatched, acquire a, a granted, unbatched, release a, a released");

    release(start("a", TRY));
    expect("0.0: may batch, acquire a, a granted, may batch, release a, a released");

    rival_holds("a");
    start("a", WAIT);
    expect("0.0: may batch, acquire a, a waiting, may batch", "0.1: acquire a in queue");
}

static void batch_without_result(void) {
    script("send acquire", 1, unbatch_without_result);
    rival_holds("a");
    start("a", TRY);
    pass_ms(1000);
    expect("0.0: unbatched, acquire a, a failed (EBUSY), cancel a");
}

static void deferred_holder(void) {
    rival_holds("a");
    script("acquire", 1, defer_holder);
    script("acquire", 1, warn);
    script("acquire", ALWAYS, omit_holder);
    start("a", OPTIONS(.wait_ms = 2000));
    pass_ms(3000);
    note_message("held by sim-stories");
    expect("0.0: acquire a, acquire a in queue, a warned, a waiting", "0.8: acquire a in queue",
           "2.0: a failed (ETIMEOUT), cancel a", "3.0: says 'held by sim-stories'");
}

static void tries_behind_own_grant(void) {
    rtt_ms = 1000;
    start("a", TRY);
    start("a", TRY);
    start("a", OPTIONS(.wait_ms = 1400));
    start("a", TRY);
    pass_ms(5000);
    expect("0.5: acquire a", "1.0: a granted, a failed (EBUSY)", "1.4: a failed (ETIMEOUT)",
           "1.5: acquire a", "2.0: a failed (EBUSY)");
}

static void behind_own_silent_waiter(void) {
    rival_holds("a");
    script("acquire", ALWAYS, advise_long_wait);
    start("a", WAIT);
    pass_ms(8000);
    forget_entries();
    rtt_ms = 100000;
    start("a", TRY);
    pass_ms(8500);
    expect("11.0: acquire a in queue", "16.0: a failed (EUNREACHABLE)");
}

/* --- releasing --- */

static void release_backoff(void) {
    pawl_lock *lock = hold("a", OPTIONS(.ttl_ms = 9000));
    script("release", ALWAYS, refuse);
    release(lock);
    pass_ms(30000);
    expect("0.0: release a, release a, release a", "0.1: release a", "0.2: release a",
           "0.3: release a", "0.7: release a", "1.3: release a", "2.6: release a", "4.6: release a",
           "4.9: release a, a released (EUNREACHABLE)", "6.9: release a", "8.9: release a",
           "10.9: release a");
}

static void release_denied(void) {
    pawl_lock *lock = hold("a", TRY);
    script("release", 1, deny);
    release(lock);
    pass_ms(1000);
    expect("0.0: release a, a released (EDENIED), release a");
}

static void release_finds_nothing(void) {
    script("release", 1, hide_result);
    release(hold("a", TRY));
    pass_ms(100);
    expect("0.0: release a, release a, a released");

    pawl_lock *lock = hold("a", TRY);
    rival_breaks("a");
    script("release", 1, refuse);
    release(lock);
    pass_ms(100);
    expect("0.1: release a, release a, a released (ELOST)");
}

static void release_without_reply(void) {
    pawl_lock *lock = hold("a", TRY);
    rtt_ms = 1600;
    note_result(pawl_release(lock, 500, NULL));
    pass_ms(10000);
    expect("0.5: a released (EUNREACHABLE), release a, returns EUNREACHABLE", "1.3: release a");
}

static void shutdown_releases(void) {
    rival_holds("c");
    hold("a", TRY);
    hold("b", FIXED);
    start("c", WAIT);
    forget_entries();
    pawl_shutdown(recorded);
    expect("0.0: a lost (closed), b lost (closed), c failed (ECLOSED), release a, cancel c");
}

static void shut_down(void) {
    pawl_shutdown(recorded);
    note("returns");
}

static void shutdown_without_reply(void) {
    hold("a", TRY);
    rtt_ms = 100000;
    shut_down();
    expect("0.0: a lost (closed)", "1.0: release a, returns");
}

static void shutdown_with_failing_release(void) {
    hold("a", TRY);
    script("release", ALWAYS, refuse);
    shut_down();
    note_message("the client has been shut down");
    expect("0.0: a lost (closed), release a, returns, says 'the client has been shut down'");
}

static void lost_lock_with_max_hold(void) {
    hold("a", OPTIONS(.max_hold_ms = 15000));
    rival_breaks("a");
    pass_ms(20000);
    expect("10.0: renew a, a lost (revoked)", "15.0: release a");
}

static void release_denied_during_rotation(void) {
    pawl_lock *lock = hold("a", TRY);
    char *file = (char *)recorded->service.url->password_source.file;
    strcpy(file, "/dev/null");
    script("release", 1, deny);
    release(lock);
    pass_ms(1000);
    *file = 0;
    expect("0.0: release a, release a, a released");
}

static void release_after_expiry(void) {
    pawl_lock *lock = hold("a", OPTIONS(.ttl_ms = 1000));
    script("release", ALWAYS, refuse);
    rtt_ms = 4000;
    note_result(pawl_release(lock, 100, NULL));
    pass_ms(30000);
    expect("0.1: a released (EUNREACHABLE), returns EUNREACHABLE", "0.3: release a",
           "2.3: release a", "5.3: release a", "9.3: release a");
}

static void acquire_during_release_retries(void) {
    pawl_lock *lock = hold("a", TRY);
    script("release", 6, refuse);
    release(lock);
    forget_entries();
    start("a", TRY);
    pass_ms(2000);
    expect("0.0: acquire a, a failed (EBUSY), release a, release a", "0.1: release a",
           "0.2: release a", "0.3: release a", "0.7: release a, a released");
}

/* --- fixed leases --- */

static void fixed_lease(void) {
    pawl_lock *lock = hold("a", FIXED);
    pass_ms(10000);
    note_result(pawl_extend(lock, 5000, 1000, NULL));
    note_remaining(lock);
    expect("10.0: renew a for 20.0, a renewed, returns OK, 19.8 s remain");

    note_result(pawl_extend(lock, 40000, 1000, NULL));
    note_remaining(lock);
    pass_ms(60000);
    note_message("fixed lease");
    note_result(pawl_extend(lock, 40000, 1000, NULL));
    expect("10.0: renew a for 40.0, a renewed, returns OK, 39.6 s remain", "49.6: a lost (expired)",
           "70.0: says 'fixed lease', returns ELOST");
}

static void fixed_extension_confirmed_late(void) {
    pawl_lock *lock = hold("a", FIXED);
    pass_ms(29600);
    rtt_ms = 400;
    note_result(pawl_extend(lock, 40000, 1000, NULL));
    pass_ms(1000);
    expect("29.7: a lost (expired)", "29.8: renew a for 40.0", "30.0: returns ELOST");
}

static void delayed_release(void) {
    pawl_lock *lock = hold("a", FIXED);
    script("shorten", 4, refuse);
    note_result(pawl_release_after(lock, 5000, 1000, NULL));
    pass_ms(10000);
    expect("0.0: shorten a for 5.0, shorten a for 5.0, shorten a for 5.0", "0.1: shorten a for 4.9",
           "0.2: shorten a for 4.8, a released, returns OK");
}

static void delayed_release_of_broken_lock(void) {
    pawl_lock *lock = hold("a", FIXED);
    rival_breaks("a");
    script("shorten", 1, hide_result);
    note_result(pawl_release_after(lock, 5000, 1000, NULL));
    expect("0.0: shorten a for 5.0, shorten a for 5.0, a released (ELOST), returns ELOST");
}

/* --- tickets --- */

static void ticket(void) {
    char text[PAWL_TICKET_SIZE];
    note_result(pawl_detach(hold("a", TRY), 5000, 1000, text, NULL));
    pawl_lock *lock = start("a", OPTIONS(.wait_ms = PAWL_FOREVER, .ticket = text));
    note_remaining(lock);
    expect("0.0: detach a, a released, returns OK, adopt a, a granted, 29.7 s remain");

    start("a", OPTIONS(.wait_ms = PAWL_FOREVER, .ticket = text));
    expect("0.0: adopt a, a failed (ETICKET)");
}

static void ticket_granted_late(void) {
    char text[PAWL_TICKET_SIZE];
    note_result(pawl_detach(hold("a", TRY), 5000, 1000, text, NULL));
    script("adopt", 1, grant_expired);
    start("a", OPTIONS(.wait_ms = PAWL_FOREVER, .ticket = text));
    expect("0.0: detach a, a released, returns OK, adopt a, a failed (EUNREACHABLE), release a");
}

static void ticket_after_timeout(void) {
    char text[PAWL_TICKET_SIZE];
    pawl_lock *lock = hold("a", TRY);
    rtt_ms = 400;
    note_result(pawl_detach(lock, 60000, 100, text, NULL));
    pass_ms(5000);
    expect("0.1: a released (EUNREACHABLE), returns EUNREACHABLE", "0.2: detach a",
           "0.5: release a", "0.9: cancel ticket a");
}

static void ticket_cancel_outlasts_ttl(void) {
    char text[PAWL_TICKET_SIZE];
    pawl_lock *lock = hold("a", OPTIONS(.ttl_ms = 1000));
    script("detach", ALWAYS, hide_result);
    script("cancel ticket", ALWAYS, refuse);
    note_result(pawl_detach(lock, 6000, 100, text, NULL));
    pass_ms(20000);
    expect("0.0: detach a, detach a, detach a",
           "0.1: detach a, a released (EUNREACHABLE), returns EUNREACHABLE",
           "0.2: release a, cancel ticket a", "0.3: cancel ticket a", "0.7: cancel ticket a",
           "1.3: cancel ticket a", "2.6: cancel ticket a", "4.6: cancel ticket a",
           "6.6: cancel ticket a");
}

/* --- sets --- */

static void free_set(void) {
    pawl_lock *lock = start("c", OPTIONS(WITH_B));
    pass_ms(11000);
    note_remaining(lock);
    release(lock);
    expect("0.0: acquire b, acquire c, c granted", "10.0: renew b+c, c renewed",
           "11.0: 28.7 s remain, release c, release b, c released");
}

static void set_after_wait(void) {
    pawl_lock *other = rival_holds("b");
    start("a", OPTIONS(.wait_ms = PAWL_FOREVER, WITH_B));
    pass_ms(1000);
    expect("0.0: acquire a, acquire b, a waiting, acquire b in queue");

    rival_breaks("a");
    rival_releases(other);
    pass_ms(1000);
    expect("1.0: acquire b in queue, verify a, a degraded, release a, release b",
           "1.1: acquire a in queue, acquire b in queue, verify a, a recovered, a granted");
}

static void busy_set(void) {
    rival_holds("b");
    start("a", OPTIONS(.wait_ms = 500, WITH_B));
    pass_ms(1000);
    note_message("'b': busy");
    expect("0.0: acquire a, acquire b, a waiting, acquire b in queue",
           "0.5: a failed (ETIMEOUT), cancel b, release a", "1.0: says ''b': busy'");
}

static void lost_set(void) {
    hold("a", OPTIONS(WITH_B));
    rival_breaks("a");
    pass_ms(60000);
    expect("10.0: renew a+b, a lost (revoked)", "20.0: renew b", "30.0: renew b",
           "40.0: renew b, release b, release a");
}

static void fixed_set(void) {
    pawl_lock *other = rival_holds("b");
    pawl_lock *lock = start("a", OPTIONS(.wait_ms = 5000, .ttl_ms = 9000, .fixed = 1, WITH_B));
    pass_ms(4000);
    rival_releases(other);
    note_remaining(lock);
    expect("0.0: acquire a, acquire b, a waiting, acquire b in queue", "3.0: renew a for 9.0",
           "3.8: acquire b in queue",
           "4.0: acquire b in queue, renew a for 9.0, a granted, 8.9 s remain");
}

static void fixed_set_after_hidden_grant(void) {
    script("acquire", 1, hide_result);
    start("a", OPTIONS(.wait_ms = 5000, .ttl_ms = 1000, .fixed = 1, WITH_B));
    pass_ms(70);
    expect("0.0: acquire a, a degraded",
           "0.1: acquire a, a recovered, acquire b, a degraded, release a, release b");
}

static void set_in_outage(void) {
    hold("a", OPTIONS(WITH_B));
    recorded->service.caps.renew_batch = 1;
    script("renew", 3, refuse);
    pass_ms(12000);
    expect("10.0: renew a, a degraded, renew b, a degraded", "10.5: renew a, renew b, a renewed",
           "11.5: renew a, a recovered, a renewed");
}

static void set_after_tie(void) {
    script("acquire", 2, report_tie);
    start("a", OPTIONS(.also = (const char *[]){"bb", "c"}, .n_also = 2));
    pass_ms(1000);
    expect("0.0: acquire a", "0.2: acquire a, announces bb, announces c",
           "0.4: acquire a, acquire bb, acquire c, a granted");
}

static void set_with_warnings(void) {
    script("acquire", 2, warn);
    start("a", OPTIONS(WITH_B));
    note_message("scripted warning");
    expect("0.0: acquire a, a warned, acquire b, a granted, says 'scripted warning'");
}

static void set_of_slow_names(void) {
    rtt_ms = 2000;
    start("a", OPTIONS(.wait_ms = 100, .also = (const char *[]){"b", "c", "d"}, .n_also = 3));
    pass_ms(20000);
    note_message("after acquiring 3 of 4 names");
    expect("1.0: acquire a", "3.0: acquire b", "5.0: acquire c", "6.0: a failed (ETIMEOUT)",
           "7.0: release c, release b, release a", "20.0: says 'after acquiring 3 of 4 names'");
}

static void set_with_late_grants(void) {
    script("acquire", ALWAYS, grant_expired);
    start("a", OPTIONS(.wait_ms = 5000, WITH_B));
    pass_ms(1000);
    note_message("'a': granted too late");
    expect("0.0: acquire a, release a, acquire a, release a, acquire a, a failed (EUNREACHABLE), "
           "release a",
           "1.0: says ''a': granted too late'");
}

static void set_release_results(void) {
    pawl_lock *lock = hold("a", OPTIONS(WITH_B));
    rival_breaks("a");
    script("release", 1, deny);
    release(lock);
    pass_ms(1000);
    expect("0.0: release b, release a, a released (ELOST), release b");

    lock = hold("a", OPTIONS(WITH_B));
    script("release", 1, deny);
    release(lock);
    pass_ms(1000);
    expect("1.0: release b, release a, a released (EDENIED), release b");
}

static void loss_messages(void) {
    hold("a", OPTIONS(WITH_B));
    rival_breaks("b");
    pass_ms(11000);
    forget_entries();
    note("%.11s", last_message);
    expect("11.0: 'b': the se");

    hold("c", OPTIONS(.slots = 2));
    rival_breaks("c#2");
    pass_ms(11000);
    forget_entries();
    note("%.11s", last_message);
    expect("22.0: the service");
}

static void set_order(void) {
    client_ops.identify = identify;
    start("k21",
          OPTIONS(.also = (const char *[]){"z", "k13", "k12", "k21 again", "y"}, .n_also = 5));
    pass_ms(10);
    expect("0.0: acquire y, acquire z, acquire k12, acquire k13, acquire k21, k21 granted");
}

static void set_without_order(void) {
    pawl_lock *lock;
    client_ops.identify = identify;
    note_result(pawl_acquire(
        recorded, "e11", OPTIONS(.also = (const char *[]){"e11 too"}, .n_also = 1), &lock, NULL));
    note_result(pawl_acquire(recorded, "x", OPTIONS(WITH_B), &lock, NULL));
    expect("0.0: returns EINVALID, returns EDENIED");

    start("e11", OPTIONS(.also = (const char *[]){"e11"}, .n_also = 1));
    start("x", FIXED);
    expect("0.0: acquire e11, e11 granted, acquire x, x granted");
}

static void set_behind_own_holder(void) {
    pawl_lock *holder = hold("b", TRY);
    start("a", OPTIONS(.wait_ms = PAWL_FOREVER, WITH_B));
    release(holder);
    expect("0.0: acquire a, release b, b released, acquire b, verify a, a granted");
}

static void set_after_unreported_wait(void) {
    pawl_lock *other = rival_holds("b");
    script("acquire", ALWAYS, defer_holder);
    start("a", OPTIONS(.wait_ms = PAWL_FOREVER, WITH_B));
    pass_ms(100);
    rival_releases(other);
    expect("0.0: acquire a, acquire b, acquire b in queue",
           "0.1: acquire b in queue, verify a, a granted");
}

/* --- semaphores ---
 *
 * The slots are a, a#2 and so on, and the turnstile is a#0. A random choice takes the last slot. */

static void free_slot(void) {
    pawl_lock *other = rival_holds("a#3");
    release(start("a", OPTIONS(.slots = 3)));
    expect("0.0: scan, acquire a#2, a#2 granted, release a#2, a#2 released");

    rival_releases(other);
    start_together("a", OPTIONS(.slots = 3), 4);
    note_message("busy, all 3 slots are held");
    expect("0.0: scan, a failed (EBUSY), acquire a#2, acquire a#3, acquire a, a#2 granted, a#3 "
           "granted, a granted, says 'busy, all 3 slots are held'");
}

static void slot_after_wait(void) {
    pawl_lock *first = rival_holds("a");
    pawl_lock *second = rival_holds("a#2");
    start("a", WAIT_FOR_SLOT(2));
    expect("0.0: scan, a waiting, acquire a#0, scan");

    pass_ms(2000);
    replace_entries_by_count("scan");
    expect("2.0: 61 times scan");

    pass_ms(1000);
    replace_entries_by_count("scan");
    expect("3.0: 10 times scan");

    rival_releases(second);
    rival_releases(first);
    pass_ms(1000);
    expect("3.1: scan, acquire a, a granted, release a#0");
}

static void slot_of_large_semaphore(void) {
    rival_holds_slots(257);
    pawl_lock *lock = start("a", WAIT_FOR_SLOT(256));
    pass_ms(5000);
    replace_entries_by_count("scan");
    expect("5.0: 92 times scan");

    release(lock);
    start("a", WAIT_FOR_SLOT(257));
    pass_ms(5000);
    replace_entries_by_count("scan");
    expect("10.0: 76 times scan");
}

static void slot_timeout(void) {
    rival_holds_slots(2);
    rival_holds("a#0");
    start("a", OPTIONS(.wait_ms = 2500, .slots = 2));
    start("a", OPTIONS(.wait_ms = 3500, .slots = 2));
    pass_ms(5000);
    note_message("busy, all 2 slots are held (waited 3.50");
    expect("0.0: scan, a waiting, acquire a#0, acquire a#0 in queue, scan, a waiting", "1.0: scan",
           "2.0: scan", "2.5: a failed (ETIMEOUT), cancel a#0, acquire a#0 in queue", "3.0: scan",
           "3.5: a failed (ETIMEOUT), cancel a#0",
           "5.0: says 'busy, all 2 slots are held (waited 3.50'");
}

static void slot_reserved_for_rival(void) {
    pawl_lock *other = rival_holds("a");
    rival_holds("a#2");
    rival_holds("a#0");
    start("a", WAIT_FOR_SLOT(2));
    pass_ms(1500);
    rival_releases(other);
    pass_ms(3000);
    expect("0.0: scan, a waiting, acquire a#0, acquire a#0 in queue", "1.0: scan", "2.0: scan",
           "2.5: scan, acquire a, a granted, cancel a#0");
}

static void slot_reserved_at_arrival(void) {
    rival_holds("a#0");
    start("a", WAIT_FOR_SLOT(2));
    start("a", WAIT_FOR_SLOT(2));
    pass_ms(3000);
    expect(
        "0.0: scan, acquire a#2, a#2 granted, scan, a waiting, acquire a#0, acquire a#0 in queue",
        "1.5: scan, acquire a, a granted, cancel a#0");
}

static void try_of_reserved_slot(void) {
    rival_holds("a#0");
    rival_holds("a");
    pawl_lock *lock = start("a", OPTIONS(.slots = 2));
    pass_ms(2000);
    expect("0.0: scan, scan, scan, scan", "0.1: scan, scan", "0.2: scan", "0.3: scan", "0.4: scan",
           "0.5: scan", "0.6: scan", "0.7: scan", "0.9: scan", "1.0: scan", "1.1: scan",
           "1.2: scan", "1.3: scan", "1.4: scan", "1.5: scan",
           "1.6: scan, acquire a#2, a#2 granted");

    release(lock);
    forget_entries();
    start("a", OPTIONS(.slots = 2));
    rival_holds("a#2");
    pass_ms(1000);
    expect("2.0: scan, scan, scan, a failed (EBUSY)");
}

static void slot_lost_to_rival(void) {
    pawl_lock *other = rival_holds("a");
    rival_holds("a#2");
    script("scan", 2, hide_holders);
    start("a", OPTIONS(.slots = 2));
    pass_ms(100);
    expect("0.0: scan, acquire a#2, scan, acquire a, scan, a failed (EBUSY)");

    rival_releases(other);
    script("scan", 1, hide_holders);
    start("a", WAIT_FOR_SLOT(2));
    expect("0.1: scan, acquire a#2, scan, acquire a, a granted");
}

static void slot_through_outage(void) {
    script("scan", 2, refuse);
    script("acquire", 1, refuse);
    start("a", OPTIONS(.wait_ms = 5000, .slots = 2));
    pass_ms(1000);
    expect("0.0: scan", "0.1: scan, scan, acquire a#2, a degraded",
           "0.2: scan, acquire a#2, a#2 recovered, a#2 granted");

    script("scan", ALWAYS, refuse);
    start("a", OPTIONS(.wait_ms = 500, .slots = 2));
    pass_ms(1000);
    note_message("scripted failure");
    expect("1.0: scan", "1.1: scan, scan", "1.2: scan, scan, a degraded", "1.3: scan, scan",
           "1.4: scan, scan", "1.5: scan, a degraded, a failed (EUNREACHABLE)",
           "2.0: says 'scripted failure'");
}

static void slot_without_reply(void) {
    rival_holds_slots(2);
    rival_holds("a#0");
    start("a", OPTIONS(.wait_ms = 4000, .slots = 2));
    rtt_ms = 100000;
    pass_ms(4100);
    replace_entries_by_count("a failed (EUNREACHABLE)");
    expect("4.1: 1 times a failed (EUNREACHABLE)");
}

static void broken_turnstile(void) {
    rival_holds_slots(2);
    start("a", WAIT_FOR_SLOT(2));
    rival_breaks("a#0");
    script("acquire", 1, note_ttl);
    pass_ms(2000);
    replace_entries_by_count("acquire a#0, asks for 5000 ms");
    expect("2.0: 1 times acquire a#0, asks for 5000 ms");
}

static void own_slots_warning(void) {
    hold("a#2", TRY);
    pawl_lock *other = rival_holds("a");
    start("a", OPTIONS(.wait_ms = 10100, .slots = 2));
    pass_ms(11000);
    replace_entries_by_count("a warned");
    expect("11.0: 0 times a warned");

    rival_releases(other);
    hold("a", TRY);
    start("a", OPTIONS(.wait_ms = 10100, .slots = 2));
    pass_ms(11000);
    replace_entries_by_count("a warned");
    expect("22.1: 1 times a warned");
}

/* --- shared leases --- */

static void shared_lease(void) {
    script("create", 1, warn);
    pawl_lock *first = start("a", TRY);
    pawl_lock *second = start("b", TRY);
    pass_ms(11000);
    release(first);
    release(second);
    pass_ms(60000);
    expect("0.0: create lease, a warned, acquire a, a granted, acquire b, b granted",
           "10.0: renew lease, a renewed, b renewed",
           "11.0: release a, a released, release b, b released", "20.0: revoke lease");
}

static void shared_lease_is_watched(void) {
    records_watches = true;
    start("a", TRY);
    pass_ms(11000);
    expect("0.0: create lease, acquire a, a granted", "10.0: renew lease, a renewed, watch a");

    start("b", FIXED);
    expect("11.0: acquire b, renew b, watch b, b granted");
}

static void shared_lease_with_raised_ttl(void) {
    script("create", 1, double_ttl);
    script("renew", ALWAYS, double_ttl);
    note_remaining(hold("a", TRY));
    pass_ms(21000);
    expect("0.0: 59.7 s remain", "20.0: renew lease, a renewed");
}

static void shared_lease_not_created(void) {
    pawl_lock *lock;
    script("create", 1, refuse);
    if (pawl_acquire_async(recorded, "a", TRY, NULL, &lock, NULL)) abort();
    start("b", TRY);
    expect("0.0: create lease, a failed (EUNREACHABLE), b failed (EUNREACHABLE)");
}

static void shared_lease_refused_late(void) {
    pawl_lock *lock;
    script("create", 1, refuse);
    rtt_ms = 400;
    if (pawl_acquire_async(recorded, "a", OPTIONS(.wait_ms = 100), NULL, &lock, NULL)) abort();
    start("b", WAIT);
    pass_ms(2000);
    expect("0.2: create lease", "0.4: a failed (EUNREACHABLE)", "0.6: create lease",
           "1.0: acquire b", "1.2: b granted");
}

static void shared_lease_without_key(void) {
    hold("a", TRY);
    hold("b", TRY);
    rival_breaks("a");
    pass_ms(21000);
    expect("10.0: renew lease, b renewed, verify a, a lost (revoked)",
           "20.0: renew lease, b renewed");
}

static void shared_lease_with_unverified_key(void) {
    hold("a", TRY);
    rival_breaks("a");
    script("verify", ALWAYS, deny);
    pass_ms(29660);
    forget_entries();
    pass_ms(100);
    expect("29.7: a lost (expired)");
}

static void shared_lease_after_hidden_grant(void) {
    script("acquire", 1, hide_result);
    start("a", WAIT);
    pass_ms(11000);
    expect("0.0: create lease, acquire a, a degraded", "0.1: acquire a, a recovered, a granted",
           "10.0: renew lease, a renewed, verify a");
}

static void shared_lease_with_orphans(void) {
    hold("a", TRY);
    script("release", 2, reject);
    release(hold("b", TRY));
    release(hold("c", TRY));
    forget_entries();
    pass_ms(21000);
    expect("10.0: renew lease, a renewed, sweep, sweep", "20.0: renew lease, a renewed");

    start("d", TRY);
    expect("21.1: create lease, acquire d, d granted");
}

static void shared_lease_revoked(void) {
    rival_holds("b");
    hold("a", TRY);
    start("b", WAIT);
    pass_ms(9000);
    forget_entries();
    script("renew", 1, forget_lease);
    pass_ms(2000);
    expect("10.0: renew lease, a lost (revoked), cancel b, create lease, acquire b in queue");
}

static void shared_lease_gone_at_acquire(void) {
    hold("a", TRY);
    refusal_code = PAWL_ELOST;
    script("acquire", 1, refuse_with_code);
    start("b", TRY);
    expect("0.0: acquire b, a lost (revoked), create lease, acquire b, b granted");
}

static void shared_lease_of_paused_waiter(void) {
    rival_holds("a");
    start("a", WAIT);
    pass_ms(10);
    forget_entries();
    pause_ms(29800);
    expect("29.8: renew lease, acquire a in queue");

    pause_ms(31000);
    pass_ms(100);
    expect("60.8: renew lease, cancel a, create lease, acquire a in queue");
}

static void shared_lease_revoked_after_reset(void) {
    release(hold("a", TRY));
    forget_entries();
    fault_inject_once(network, FAULT_LEASE, FAULT_RESET);
    pass_ms(20000);
    expect("10.0: revoke lease, revoke lease");
}

static void shared_lease_left_by_fixed_lock(void) {
    pawl_lock *lock = start("a", OPTIONS(.fixed = 1, .ttl_ms = 60000));
    note_remaining(lock);
    pass_ms(45000);
    expect("0.0: create lease, acquire a, renew a for 60.0, a granted, 59.4 s remain",
           "10.0: revoke lease", "20.0: verify a", "40.0: verify a");

    note_result(pawl_release_after(lock, 1000, 1000, NULL));
    pass_ms(10000);
    expect("45.0: shorten a for 1.0, a released, returns OK", "46.0: cancel a");
}

static void shared_lease_after_hidden_extension(void) {
    script("renew", ALWAYS, hide_result);
    script("release", ALWAYS, refuse);
    start("a", OPTIONS(.fixed = 1, .ttl_ms = 60000));
    pass_ms(55000);
    forget_entries();
    pass_ms(20000);
    expect("55.2: release a", "57.2: release a", "59.2: release a", "61.2: release a");
}

static void shared_lease_at_shutdown(void) {
    hold("a", TRY);
    note_result(pawl_release_after(hold("b", FIXED), 5000, 1000, NULL));
    pawl_shutdown(recorded);
    expect(
        "0.0: shorten b for 5.0, b released, returns OK, a lost (closed), release a, revoke lease");
}

static void hold_many(void) {
    for (int i = 0; i < 300; i++) {
        char name[12];
        snprintf(name, sizeof name, "%d", i);
        hold(name, TRY);
    }
}

static void shared_lease_of_many_at_silent_shutdown(void) {
    hold_many();
    rtt_ms = 100000;
    shut_down();
    replace_entries_by_count("returns");
    expect("5.3: 1 times returns");
}

static void shared_lease_of_many_at_shutdown(void) {
    hold_many();
    pawl_shutdown(recorded);
    replace_entries_by_count("release ");
    expect("3.3: 256 times release ");
}

static void shared_lease_at_silent_shutdown(void) {
    hold("a", TRY);
    rtt_ms = 100000;
    shut_down();
    expect("0.0: a lost (closed)", "1.4: release a, revoke lease, returns");
}

static void key_slots(void) {
    script("send acquire", ALWAYS, note_key_slot);
    pawl_lock *first = start("a", READ);
    start("a", READ);
    release(first);
    start("a", READ);
    start("b", FIXED);
    expect("0.0: create lease, slot 1, acquire a, a granted, slot 2, acquire a, a granted, release "
           "a, a released, slot 1, acquire a, a granted, slot 0, acquire b, renew b, b granted");
}

static void key_slot_after_restart(void) {
    hold("a", TRY);
    refusal_code = PAWL_ELOST;
    script("acquire", 1, refuse_with_code);
    script("send acquire", ALWAYS, note_key_slot);
    start("b", TRY);
    expect("0.0: slot 1, acquire b, a lost (revoked), create lease, slot 0, acquire b, b granted");
}

static void shared_lease_of_paused_holder(void) {
    rival_holds("a");
    start("a", WAIT);
    hold("b", TRY);
    pause_ms(29800);
    pass_ms(100);
    expect("29.8: b lost (expired), cancel a, create lease, acquire a in queue");
}

static void many_file_checks(void) {
    hold_many();
    client_ops.is_intact = count_check;
    n_checks = 0;
    hold("a", TRY);
    for (int i = 0; i < 3; i++) {
        pass_ms(50);
        note("%d checks", n_checks);
    }
    expect("3.4: 256 checks, 301 checks", "3.5: 557 checks");
}

/* --- sessions --- */

static void session_pings(void) {
    pawl_lock *lock = hold("a", TRY);
    pass_ms(11000);
    release(lock);
    pass_ms(20000);
    expect("5.0: ping", "10.0: ping", "11.0: release a, a released");
}

static void session_falls_silent(void) {
    hold("a", TRY);
    pass_ms(6000);
    fault_silence_connections(network);
    pass_ms(40000);
    expect("5.0: ping", "15.0: a degraded", "29.7: a lost (session)");
}

static void session_with_slow_ping(void) {
    hold("a", TRY);
    rtt_ms = 8000;
    pass_ms(10000);
    rtt_ms = 2;
    pass_ms(6000);
    expect("9.0: ping", "10.0: a degraded", "13.0: a recovered, ping");
}

static void session_waits(void) {
    script("acquire", ALWAYS, advise_long_wait);
    pawl_lock *other = rival_holds("a");
    start("a", WAIT);
    pass_ms(3000);
    start("a", TRY);
    expect("0.0: acquire a, a waiting, acquire a in queue", "3.0: ping, a failed (EBUSY)");

    fault_reset_connections(network);
    pass_ms(1000);
    rival_releases(other);
    pass_ms(6000);
    expect("3.0: acquire a, acquire a in queue", "4.0: acquire a in queue, a granted", "9.0: ping");
}

static void session_waiter_limit(void) {
    recorded->service.caps.max_waiters = 1;
    pawl_lock *other = rival_holds("a");
    rival_holds("b");
    start("a", WAIT);
    start("b", WAIT);
    pass_ms(1500);
    rival_releases(other);
    pass_ms(2000);
    expect("0.0: acquire a, a waiting, acquire a in queue, acquire b, b waiting, acquire b",
           "1.1: acquire a in queue, acquire b", "1.5: acquire a in queue, a granted",
           "2.3: acquire b in queue", "3.4: acquire b in queue");
}

static void session_ends_during_release(void) {
    pawl_lock *lock = hold("a", TRY);
    fault_inject_once(network, FAULT_RELEASE, FAULT_RESET);
    release(lock);
    pass_ms(1000);
    expect("0.0: release a, a released (ELOST)");
}

static void session_fixed_lease(void) {
    pawl_lock *lock = hold("a", OPTIONS(.fixed = 1, .ttl_ms = 2000));
    note_result(pawl_extend(lock, 1000, 1000, NULL));
    note_remaining(lock);
    note_result(pawl_extend(lock, 3000, 1000, NULL));
    pass_ms(4000);
    expect("0.0: verify a, a renewed, returns OK, 2.0 s remain, verify a, a renewed, returns OK",
           "3.0: a lost (expired), release a");

    note_result(pawl_release_after(hold("b", FIXED), 500, 1000, NULL));
    pass_ms(2000);
    expect("4.0: verify b, b released, returns OK", "4.5: release b");
}

static void session_ping_deadline(void) {
    hold("a", TRY);
    script("send ping", ALWAYS, note_deadline);
    pass_ms(6000);
    expect("5.0: due in 19.70, ping");
}

static void session_try_with_failed_ping(void) {
    script("acquire", ALWAYS, advise_long_wait);
    rival_holds("a");
    start("a", WAIT);
    pass_ms(3000);
    forget_entries();
    script("ping", 1, deny);
    start("a", TRY);
    expect("3.0: ping, a failed (EDENIED)");
}

static const struct story stories[] = {
    {"a lease is renewed after each third of its TTL", OWN_LEASES, renewal_schedule},
    {"a blocking acquire schedules its renewal too", OWN_LEASES, renewal_after_blocking_acquire},
    {"a failed renewal is reported once, and retried with backoff", OWN_LEASES, renewal_backoff},
    {"renewals are retried until the deadline, and no longer", OWN_LEASES, renewal_deadline},
    {"a caller or the URL limits a slow connection", OWN_LEASES, slow_connections},
    {"a try behind another also waits for it", OWN_LEASES, slow_start_with_followers},
    {"a second connection overtakes a dead one", OWN_LEASES, dead_first_connection},
    {"a refused connection fails at once", OWN_LEASES, refused_first_connection},
    {"a connect timeout does not postpone a loss", OWN_LEASES, slow_connection_of_holder},
    {"a renewal without a reply is repeated on another connection", OWN_LEASES, renewal_hedge},
    {"a renewal is repeated at once after a reset", OWN_LEASES, renewal_after_reset},
    {"a rejected renewal loses only its own lock", OWN_LEASES, renewal_of_broken_lock},
    {"a renewal takes along those due within an eighth of the TTL", OWN_LEASES, renewal_batches},
    {"a batch of renewals respects the backend's limit", OWN_LEASES, renewal_batch_limit},
    {"a skipped renewal is repeated soon, alone and without an event", OWN_LEASES, renewal_skipped},
    {"a pause makes a renewal late, and a long one loses the lock", OWN_LEASES,
     renewal_after_pause},
    {"a renewal that is read after the deadline does not count", OWN_LEASES,
     renewal_confirmed_late},
    {"a batch is useful until its last lease ends", OWN_LEASES, renewal_batch_deadline},
    {"an overtaken reply does not move the deadline back", OWN_LEASES, renewal_overtaken},
    {"the maximum hold time releases the lock", OWN_LEASES, max_hold},
    {"it also cleans up after a loss", OWN_LEASES, lost_lock_with_max_hold},
    {"a lock file is checked every 50 ms while it is held", OWN_LEASES, file_checks},
    {"at most 256 of them at a time", OWN_LEASES, many_file_checks},

    {"a try of a busy lock takes one request", OWN_LEASES, busy_try},
    {"a wait checks the service before its timeout, then cancels", OWN_LEASES, busy_wait},
    {"it pauses for at least 1 ms between its requests", OWN_LEASES, busy_without_delay},
    {"a release wakes the waiter", OWN_LEASES, handover},
    {"a refused acquire is retried until just before its timeout", OWN_LEASES, acquire_backoff},
    {"the error of a request does not describe the lock", OWN_LEASES, acquire_error_codes},
    {"a waiter reports an outage and its end", OWN_LEASES, wait_through_outage},
    {"an acquire without a result is cancelled for one TTL", OWN_LEASES, cancel_after_hidden_grant},
    {"an expired grant is released, and a wait retries twice", OWN_LEASES, late_grants},
    {"a new attempt waits for the release of the old one", OWN_LEASES,
     late_grant_with_failed_release},
    {"a waiter queues behind its client's holder after 0.1 s", OWN_LEASES, behind_own_holder},
    {"it names that holder if it times out before a reply", SHARED_LEASES,
     timeout_after_own_holder_left},
    {"without a queue, it verifies the holder once", OWN_LEASES, behind_own_holder_without_queue},
    {"a grant ends its client's earlier grant", OWN_LEASES, behind_own_broken_holder},
    {"a try behind a waiter uses only a recent reply", OWN_LEASES, behind_own_waiter},
    {"it shares that waiter's error", OWN_LEASES, behind_own_waiter_in_outage},
    {"or awaits its first reply", OWN_LEASES, behind_own_slow_request},
    {"a grant admits the next try, and fails the later ones", OWN_LEASES, tries_behind_own_grant},
    {"a try behind a waiter ends even if the service falls silent", OWN_LEASES,
     behind_own_silent_waiter},
    {"a waiter behind a fixed lease asks the service at once", OWN_LEASES, behind_own_fixed_lease},
    {"a client's readers do not overtake its writer", OWN_LEASES, readers_and_writer},
    {"a writer's failed try says nothing about a reader", OWN_LEASES, reader_behind_own_try},
    {"a wait for the client's own holder gets one warning", OWN_LEASES, own_wait_warning},
    {"even a try repeats a tie, four times", OWN_LEASES, acquire_ties},
    {"a first reply has 5 s, unless the wait is longer", OWN_LEASES, acquire_without_reply},
    {"a waiter tolerates denials for two minutes", OWN_LEASES, wait_through_denial},
    {"a backend's warnings reach the application", OWN_LEASES, warnings},

    {"a release is retried after its timeout, until the expiry", OWN_LEASES, release_backoff},
    {"a denied release is reported at once, and retried", OWN_LEASES, release_denied},
    {"unless the password may be about to change", OWN_LEASES, release_denied_during_rotation},
    {"an expired lock still gets three attempts", OWN_LEASES, release_after_expiry},
    {"the next lock does not wait for the retries of a release", OWN_LEASES,
     acquire_during_release_retries},
    {"a missing lock is lost unless a release may have run", OWN_LEASES, release_finds_nothing},
    {"a release that times out still reaches the service", OWN_LEASES, release_without_reply},
    {"a shutdown ends all but fixed leases", OWN_LEASES, shutdown_releases},
    {"it waits a second for a silent service", OWN_LEASES, shutdown_without_reply},
    {"it does not retry a refused release", OWN_LEASES, shutdown_with_failing_release},

    {"only an extension renews a fixed lease, and none shortens it", OWN_LEASES, fixed_lease},
    {"an extension after the deadline does not count", OWN_LEASES, fixed_extension_confirmed_late},
    {"the retry of a delayed release keeps its end", OWN_LEASES, delayed_release},
    {"a lock that is gone before its delayed release is lost", OWN_LEASES,
     delayed_release_of_broken_lock},

    {"a ticket works once", OWN_LEASES, ticket},
    {"an expired adoption is released and not retried", OWN_LEASES, ticket_granted_late},
    {"a detach that times out cancels its reservation", OWN_LEASES, ticket_after_timeout},
    {"that cancel is retried while the reservation may last", OWN_LEASES,
     ticket_cancel_outlasts_ttl},

    {"a set is acquired in order, and released in reverse", OWN_LEASES, free_set},
    {"names with keys come last, in their order, and once each", OWN_LEASES, set_order},
    {"different names must not have the same estimate", OWN_LEASES, set_without_order},
    {"a set starts over if it lost a name during its wait", OWN_LEASES, set_after_wait},
    {"it also verifies its names after a wait for the client's own holder", OWN_LEASES,
     set_behind_own_holder},
    {"and after a wait whose holder was never named", OWN_LEASES, set_after_unreported_wait},
    {"a set that times out releases its names", OWN_LEASES, busy_set},
    {"a lost set keeps its other names for one TTL", OWN_LEASES, lost_set},
    {"a fixed set is renewed until its grant, and then extended", OWN_LEASES, fixed_set},
    {"it starts over after an acquire without a result", OWN_LEASES, fixed_set_after_hidden_grant},
    {"a set recovers with its last name", OWN_LEASES, set_in_outage},
    {"after a tie, a set announces its later names once", OWN_LEASES, set_after_tie},
    {"a set reports a warning once", OWN_LEASES, set_with_warnings},
    {"a backend learns whether and how long the caller waits", OWN_LEASES, arguments_of_wait},
    {"it learns the deadline of an acquire and of a release", OWN_LEASES, deadlines_of_calls},
    {"it learns the options of the lock and of the client", OWN_LEASES, arguments_of_request},
    {"a first request may join a batch, and its repetition may not", OWN_LEASES, batching},
    {"an acquire whose batch has no result is cancelled once", OWN_LEASES, batch_without_result},
    {"a wait is reported when its holder is known", OWN_LEASES, deferred_holder},
    {"a set can time out without a busy name", OWN_LEASES, set_of_slow_names},
    {"a set does not retry late grants", OWN_LEASES, set_with_late_grants},
    {"in the release of a set, a loss outranks other errors", OWN_LEASES, set_release_results},
    {"only the loss of a set names the lost lock", OWN_LEASES, loss_messages},

    {"callers share a scan, and the first prefers the last slot used", OWN_LEASES, free_slot},
    {"the turnstile's holder scans ever less often, and takes the lowest slot", OWN_LEASES,
     slot_after_wait},
    {"it scans a large semaphore less often", OWN_LEASES, slot_of_large_semaphore},
    {"without the turnstile, a line scans once a second", OWN_LEASES, slot_timeout},
    {"a reservation lapses 1.5 s after the slot was last seen held", OWN_LEASES,
     slot_reserved_for_rival},
    {"or after a newcomer's arrival", OWN_LEASES, slot_reserved_at_arrival},
    {"a try sees what becomes of a reserved slot", OWN_LEASES, try_of_reserved_slot},
    {"a slot that was busy is not tried again", OWN_LEASES, slot_lost_to_rival},
    {"a failed scan or try is repeated", OWN_LEASES, slot_through_outage},
    {"a silent service is not reported as a busy semaphore", OWN_LEASES, slot_without_reply},
    {"a lost turnstile is acquired again, with a short TTL", OWN_LEASES, broken_turnstile},
    {"a wait gets a warning only if its client holds all slots", OWN_LEASES, own_slots_warning},

    {"locks share a lease, which is revoked when idle", SHARED_LEASES, shared_lease},
    {"a holder watches its key after a renewal", SHARED_LEASES, shared_lease_is_watched},
    {"the key slot of a finished lock is used again", SHARED_LEASES, key_slots},
    {"but not by a new attempt", SHARED_LEASES, key_slot_after_restart},
    {"a lease with a raised TTL is renewed later", SHARED_LEASES, shared_lease_with_raised_ttl},
    {"all members learn that their lease was refused", SHARED_LEASES, shared_lease_not_created},
    {"unless the timeout of its creator has passed", SHARED_LEASES, shared_lease_refused_late},
    {"a holder whose key is missing verifies its lock", SHARED_LEASES, shared_lease_without_key},
    {"if it cannot, its lock expires", SHARED_LEASES, shared_lease_with_unverified_key},
    {"so does one whose acquire may be repeated", SHARED_LEASES, shared_lease_after_hidden_grant},
    {"orphans are deleted, and retire their lease", SHARED_LEASES, shared_lease_with_orphans},
    {"a revoked lease loses its locks, and restarts its waiters", SHARED_LEASES,
     shared_lease_revoked},
    {"so does one that an acquire finds gone", SHARED_LEASES, shared_lease_gone_at_acquire},
    {"a paused waiter keeps its lease if that still exists", SHARED_LEASES,
     shared_lease_of_paused_waiter},
    {"but not if it shares that lease with a holder", SHARED_LEASES, shared_lease_of_paused_holder},
    {"a revocation is repeated after a reset", SHARED_LEASES, shared_lease_revoked_after_reset},
    {"a fixed lock gets its own lease, and is verified", SHARED_LEASES,
     shared_lease_left_by_fixed_lock},
    {"its release is retried while an extension may last", SHARED_LEASES,
     shared_lease_after_hidden_extension},
    {"a shutdown revokes the lease, but keeps a delayed release", SHARED_LEASES,
     shared_lease_at_shutdown},
    {"it releases only 256 locks one by one", SHARED_LEASES, shared_lease_of_many_at_shutdown},
    {"it gives a silent revocation 0.4 s", SHARED_LEASES, shared_lease_at_silent_shutdown},
    {"or longer, if that revocation frees locks", SHARED_LEASES,
     shared_lease_of_many_at_silent_shutdown},

    {"a session is pinged while it holds a lock", SESSIONS, session_pings},
    {"a silent session loses its lock before the TTL", SESSIONS, session_falls_silent},
    {"a slow ping is reported", SESSIONS, session_with_slow_ping},
    {"a ping must return a sixth of the TTL before its end", SESSIONS, session_ping_deadline},
    {"a waiter has its own session, and replaces it", SESSIONS, session_waits},
    {"a try behind it gets the error of its ping", SESSIONS, session_try_with_failed_ping},
    {"waiters beyond the limit poll until a session is free", SESSIONS, session_waiter_limit},
    {"a session that ends during a release counts as a loss", SESSIONS,
     session_ends_during_release},
    {"a timer takes the place of a fixed lease", SESSIONS, session_fixed_lease},
};

int main(void) {
    return run_stories(stories, sizeof stories / sizeof *stories);
}
