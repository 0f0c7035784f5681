/* The doctor checks that apply to every backend: a test lock, the clocks and the token counter.
 * Each backend adds its own checks. */
#include "api/client.h"
#include "api/queries.h"
#include "base/export.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include "pawl_private.h"
#include <inttypes.h>
#include <stdio.h>

enum { MAX_SKEW_MS = 1000, TEST_LOCK_TTL_MS = 5000, CHECK_TIMEOUT_MS = 10000, CHECK_CONNECTS = 8 };

struct report {
    pawl_finding_fn *fn;
    void *data;
    bool stopped;
};

static void deliver_finding(const struct doctor_finding *source, void *data) {
    struct report *report = data;
    const pawl_finding finding = {sizeof finding,   source->level,  source->id, source->subject,
                                  source->observed, source->reason, source->fix};
    if (!report->stopped) report->stopped = report->fn(&finding, report->data) != 0;
}

static void report_problem(struct report *report, const char *id, int level, const char *subject,
                           const char *observed, const char *reason, const char *fix) {
    const struct doctor_finding finding = {id, level, subject, observed, reason, fix};
    deliver_finding(&finding, report);
}

static void report_status(struct report *report, const char *id, int level, const char *subject,
                          const char *observed) {
    report_problem(report, id, level, subject, observed, "", "");
}

/* Acquires and releases a test lock. Returns false if that fails.
 *
 * C01: A test lock could not be acquired and released. */
static bool check_test_lock(pawl_client *client, int64_t wait_ms, struct report *report) {
    char name[32] = DOCTOR_LOCK_NAME;
    unsigned char suffix[8];
    pawl_error error = PAWL_ERROR_INIT;
    random_bytes(suffix, sizeof suffix);
    /* Lock files are never removed, so only leased locks get a random name. */
    if (client->service.caps.lease_scope != LEASE_SCOPE_NONE) {
        size_t length = sizeof DOCTOR_LOCK_NAME - 1;
        name[length] = '-';
        hex_encode(suffix, sizeof suffix, name + length + 1);
    }

    /* Keep the ttl short. A Redlock node that restarts empty cannot vote for the longest ttl that
     * has been used. */
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    if (client->service.caps.lease_scope == LEASE_SCOPE_LOCK &&
        client->options.ttl_ms > TEST_LOCK_TTL_MS)
        options.ttl_ms = max_i64(TEST_LOCK_TTL_MS, 2 * client->options.margin_ms);
    options.wait_ms = wait_ms;

    pawl_lock *lock;
    int code = pawl_acquire(client, name, &options, &lock, &error);
    if (!code) code = pawl_release(lock, options.wait_ms, &error);

    if (!code)
        report_status(report, "C01", PAWL_CHECK_OK, "test lock", "acquired and released");
    else if (code == PAWL_EBUSY || code == PAWL_ETIMEOUT) /* not a problem with the service */
        report_status(report, "C01", PAWL_CHECK_SKIPPED, "test lock", error.message);
    else
        report_problem(report, "C01", PAWL_CHECK_UNSAFE, "test lock", error.message,
                       "a test lock could not be acquired and released",
                       "correct this error; other findings may show its cause");
    return code == PAWL_OK;
}

/* C02: The clocks of the service and this host differ. After a data loss, tokens restart from
 * the service's clock. */
static void check_clock_skew(const pawl_tokens *tokens, struct report *report) {
    char observed[200];
    int64_t skew_ms = (tokens->clock_us - clock_wall_us()) / 1000;
    snprintf(observed, sizeof observed,
             "the service's clock is %" PRId64 " ms ahead of the local clock", skew_ms);

    if (skew_ms > MAX_SKEW_MS || skew_ms < -MAX_SKEW_MS)
        report_problem(report, "C02", PAWL_CHECK_WARNING, "clock", observed,
                       "after a data loss, tokens restart from the service's clock",
                       "synchronize both clocks with a time server (chrony, systemd-timesyncd)");
    else
        report_status(report, "C02", PAWL_CHECK_OK, "clock", observed);
}

/* C03: The tokens and the clock disagree, so a data loss or a restart could lower tokens or stop
 * grants. */
static void check_last_token(const pawl_tokens *tokens, struct report *report) {
    int64_t now_us = tokens->clock_us ? tokens->clock_us : clock_wall_us();

    /* Reseeding can legitimately put the counter slightly ahead of the clock. */
    int64_t ahead_ms = (tokens->last - now_us) / 1000;
    if (!tokens->last || ahead_ms <= MAX_SKEW_MS + (int64_t)TOKEN_RESEED_GAP / 1000) {
        report_status(report, "C03", PAWL_CHECK_OK, "tokens", "the last token is behind the clock");
        return;
    }

    char observed[200];
    snprintf(observed, sizeof observed, "the last token is %" PRId64 " ms ahead of the clock",
             ahead_ms);
    report_problem(report, "C03", PAWL_CHECK_WARNING, "tokens", observed,
                   "a clock was set back or ran ahead, so tokens would decrease after a data loss; "
                   "fences also reject tokens that are more than a day ahead",
                   "correct the clock, and run pawl token advance URL --to N after any data loss; "
                   "if fences reject the tokens, see RECOVERY in pawl-token(1)");
}

static void check_token_counter(pawl_client *client, int64_t wait_ms, struct report *report) {
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_error error = PAWL_ERROR_INIT;

    if (pawl_tokens_get(client, wait_ms, &tokens, &error) == PAWL_OK) {
        if (tokens.clock_us) check_clock_skew(&tokens, report);
        check_last_token(&tokens, report);
    } else if (error.code == PAWL_EUNSAFE) {
        report_problem(report, "C03", PAWL_CHECK_UNSAFE, "tokens", error.message,
                       "locks cannot be acquired after the next restart or failover",
                       "follow the advice in this error");
    } else {
        report_status(report, "C02", PAWL_CHECK_SKIPPED, "clocks and tokens", error.message);
    }
}

/* C08: Another host could pose as the server. Either the URL asks for TLS without full
 * verification, or it does not require TLS and a server is on another machine. */
static void check_transport(struct transport transport, struct report *report) {
    static const char *const observations[] = {
        [TRANSPORT_PLAIN] = "a connection leaves this machine, but TLS is not required",
        [TRANSPORT_ANY_SERVER] = "the server's certificate is not verified",
        [TRANSPORT_ANY_NAME] = "the name in the server's certificate is not verified",
    };

    /* TLS to a local address usually goes through a tunnel, so it is not exempt. */
    if (transport.security == TRANSPORT_VERIFIED) return;
    if (transport.security == TRANSPORT_PLAIN && transport.is_local) return;

    report_problem(report, "C08", PAWL_CHECK_WARNING, "TLS", observations[transport.security],
                   "another host can pose as the server, read the password and grant locks",
                   transport.fix);
}

/* C04: Information: this backend has no checks of its own. */
static int check_backend(pawl_client *client, int64_t wait_ms, struct report *report,
                         pawl_error *error) {
    const struct admin_ops *ops = queries_admin_ops(client);
    if (!ops->doctor)
        report_status(report, "C04", PAWL_CHECK_SKIPPED, "service",
                      "this backend has no checks of its own");
    if (!ops->doctor && !ops->transport) return PAWL_OK;

    struct admin_call call = queries_admin_call(client, wait_ms);
    int code = queries_check_out(&call, error);
    if (code) return code;

    enum op_result result = OP_OK;
    if (ops->doctor)
        result = ops->doctor(call.conn, deliver_finding, report, call.deadline, &call.error);
    if (ops->transport && result == OP_OK)
        check_transport(ops->transport(call.conn, client_deadline(wait_ms)), report);
    queries_check_in(&call, result);
    return result == OP_OK ? PAWL_OK : request_error(&call.error, error);
}

PAWL_EXPORT int pawl_doctor(pawl_client *client, int64_t wait_ms, pawl_finding_fn *fn, void *data,
                            pawl_error *error) {
    struct report report = {.fn = fn, .data = data};
    int64_t start_ns = clock_now_ns();
    int code = pawl_connect(client, wait_ms, error);
    if (code) return code;

    /* The checks open further connections, each of which can be as slow as the first. */
    if (wait_ms <= 0)
        wait_ms = CHECK_TIMEOUT_MS + CHECK_CONNECTS * (clock_now_ns() - start_ns) / NS_PER_MS;

    /* If the test lock fails, the backend's checks may explain why. */
    if (check_test_lock(client, wait_ms, &report)) check_token_counter(client, wait_ms, &report);
    return check_backend(client, wait_ms, &report, error);
}
