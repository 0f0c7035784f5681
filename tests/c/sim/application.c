/* The threads of a simulated application. They use every way to acquire and release a lock. */
#include "core/lock.h"
#include "os/poller.h"
#include "tests/c/sim/model.h"
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <sys/timerfd.h>
#include <unistd.h>

enum {
    DEFAULT_TIMEOUT_MS = 5000,
    TRY_LIMIT_MS = 30000, /* A try has no fixed timeout while the service replies to others. */
    HEALTHY_TRY_MS = 200,
    GROUP_GRACE_MS = 200, /* Each remaining part of a group is tried. */
    CLEANUP_MS = 50,      /* A failed pawl_acquire waits this long to leave the service's queue. */
};

enum style { STYLE_BLOCKING, STYLE_INTERRUPTIBLE, STYLE_ASYNC };

static int64_t after_ms(int64_t ms) {
    return virtual_when_ns(&sched_host->clock, clock_after_ms(clock_now_ns(), ms));
}

static void expect_result(struct app_attempt *attempt, int64_t timeout_ms) {
    attempt->due_ns = after_ms(timeout_ms);
    attempt->grace_ms = timeout_ms ? CONNECT_GRACE_MS + CLEANUP_MS : 0;
}

static void sleep_ms(int64_t ms) {
    sched_wait(after_ms(ms), NULL, NULL);
}

/* --- acquiring --- */

static void choose_group(struct app_attempt *attempt) {
    static const char *const names[CONTENDED_NAMES] = {"lock:0", "lock:1"};
    pawl_acquire_options *options = &attempt->options;

    options->fixed = world.fixed_leases && sched_chance(500);
    if (options->fixed) options->ttl_ms = sched_between(1, 2) * attempt->client->ttl_ms;
    if (sched_chance(400)) {
        options->also = &names[1 - attempt->name];
        options->n_also = 1;
    } else if (!options->shared && sched_chance(700)) {
        options->slots = SLOTS;
    }
}

/* Several attempts can get the same ticket, as when a job is delivered twice. */
static bool choose_ticket(struct app_attempt *attempt) {
    struct ticket *ticket = world.last_tickets[attempt->name];
    if (!sched_chance(ticket->n_attempts ? 200 : 700)) return false;

    ticket->n_attempts++;
    attempt->adopted = ticket;
    attempt->options.ticket = ticket->text;
    attempt->options.shared = false;
    return true;
}

static struct app_attempt *new_attempt(struct client *client, bool contended) {
    static const int64_t waits_ms[] = {0, 20, 300, 3000, 10000, PAWL_FOREVER};
    int number = world.n_attempts++;
    struct app_attempt *attempt = &world.attempts[number];
    *attempt = (struct app_attempt){
        .client = client,
        .options = PAWL_ACQUIRE_INIT,
        .number = number,
        .name = contended ? (int)sched_between(0, CONTENDED_NAMES - 1) : CONTENDED_NAMES + number,
        .pending = true,
        .first_successor = INT_MAX,
        .lost_fd = -1,
        .began_ns = virtual_true_ns(),
    };

    pawl_acquire_options *options = &attempt->options;
    options->shared = sched_chance(200);
    options->wait_ms = waits_ms[sched_between(0, 5)];
    if (sched_chance(80)) options->max_hold_ms = sched_between(1, client->ttl_ms);
    expect_result(attempt, options->wait_ms);
    attempt->grace_ms = world.scenario == SCENARIO_HEALTHY ? HEALTHY_TRY_MS : TRY_LIMIT_MS;
    if (contended && world.last_tickets[attempt->name] && choose_ticket(attempt)) return attempt;
    if (!contended || !world.groups) return attempt;

    choose_group(attempt);
    attempt->grace_ms += GROUP_GRACE_MS;
    return attempt;
}

static void record_tokens(struct app_attempt *attempt) {
    const pawl_lock *lock = attempt->lock;
    int slot = (int)max_i64(pawl_slot(lock), 1);

    attempt->token = pawl_token(lock);
    if (attempt->name >= CONTENDED_NAMES) return;

    attempt->tokens[attempt->name * SLOTS + slot - 1] = attempt->token;
    attempt->tokens[(1 - attempt->name) * SLOTS] = pawl_token_at(lock, 1);
    world.outcome->covered[COVERED_SECOND_SLOT] |= slot > 1;
    world.outcome->covered[COVERED_SET] |= pawl_name_count(lock) > 1;
}

/* A result can arrive twice: from pawl_wait, and as an event. */
static void record_result(struct app_attempt *attempt, int code, const char *message) {
    if (!attempt->pending || code == PAWL_EPENDING) return;

    trace(attempt->client, "attempt %d has the result %d", attempt->number, code);
    attempt->pending = false;
    attempt->due_ns = INT64_MAX;
    if (code != PAWL_OK) {
        attempt->ended_ns = virtual_true_ns();
        check_failure(attempt, code, message);
        return;
    }

    record_tokens(attempt);
    attempt->holding = true;
    world.outcome->grants++;
    check_grant(attempt);
}

static void cancel_later(struct app_attempt *attempt) {
    int64_t delay_ms = sched_between(0, sched_chance(500) ? 5 : 1000);
    attempt->options.cancel_fd = timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC);
    poller_arm_timer(attempt->options.cancel_fd, clock_after_ms(clock_now_ns(), delay_ms));
    attempt->due_ns = after_ms(delay_ms);
    attempt->grace_ms = CLEANUP_MS;
}

static void start_attempt(struct app_attempt *attempt, enum style style) {
    pawl_client *pawl = attempt->client->pawl;
    pawl_error error = PAWL_ERROR_INIT;
    char name[40];
    char label[16];
    snprintf(name, sizeof name, "lock:%d", attempt->name);
    snprintf(label, sizeof label, "%d", attempt->number);

    if (style == STYLE_BLOCKING && sched_chance(150)) cancel_later(attempt);
    pawl_acquire_options options = attempt->options;
    options.label = label;
    trace(
        attempt->client,
        "attempt %d of %s begins: style %d, shared %d, slots %d, also %zu, fixed %d, wait %lld ms",
        attempt->number, name, style, options.shared, options.slots, options.n_also, options.fixed,
        (long long)options.wait_ms);

    int code;
    if (style == STYLE_BLOCKING) {
        code = pawl_acquire(pawl, name, &options, &attempt->lock, &error);
    } else if (style == STYLE_INTERRUPTIBLE) {
        code = pawl_acquire_begin(pawl, name, &options, attempt, sched_between(0, 6),
                                  &attempt->lock, &error);
        while (code == PAWL_EPENDING && sched_chance(700))
            code = pawl_wait(attempt->lock, sched_between(0, 300), &error);
    } else {
        code = pawl_acquire_async(pawl, name, &options, attempt, &attempt->lock, &error);
        if (code == PAWL_OK) code = PAWL_EPENDING;
    }

    record_result(attempt, code, error.message);
    if (options.cancel_fd >= 0) close(options.cancel_fd);
}

static bool has_result(void *attempt) {
    return !((struct app_attempt *)attempt)->pending;
}

/* Sometimes gives up early, so that the release cancels the attempt. */
static void await_result(struct app_attempt *attempt) {
    int64_t patience_ms = PAWL_FOREVER;
    if (sched_chance(150)) patience_ms = sched_between(0, sched_chance(500) ? 5 : 2000);
    sched_wait(after_ms(patience_ms), has_result, attempt);
}

/* --- holding and releasing --- */

static void verify_lock(struct app_attempt *attempt) {
    int64_t wait_ms = sched_between(1, 1000);
    if (sched_chance(500)) {
        pawl_verify_async(attempt->lock, wait_ms, NULL);
        return;
    }

    bool was_lost = attempt->lost_ns || attempt->revoked_ns;
    expect_result(attempt, wait_ms);
    if (pawl_verify(attempt->lock, wait_ms, NULL) == PAWL_OK && was_lost)
        report_violation(INVARIANT_LOSS_IS_FINAL, "attempt %d passes pawl_verify", attempt->number);
    attempt->due_ns = INT64_MAX;
}

static void extend_lease(struct app_attempt *attempt) {
    int64_t ttl_ms = sched_between(100, 4 * attempt->client->ttl_ms);
    int64_t wait_ms = sched_between(1, 500);
    int64_t expected_ns = clock_after_ms(clock_now_ns(), ttl_ms) - validity_margin_ns(ttl_ms, 0);

    trace(attempt->client, "extends attempt %d to %lld ms", attempt->number, (long long)ttl_ms);
    expect_result(attempt, wait_ms);
    bool extended = pawl_extend(attempt->lock, ttl_ms, wait_ms, NULL) == PAWL_OK;
    attempt->due_ns = INT64_MAX;

    int64_t until_ns = lock_valid_until(attempt->lock);
    if (!extended || attempt->options.max_hold_ms || until_ns == INT64_MIN) return;
    world.outcome->covered[COVERED_EXTENSION] = true;
    if (until_ns < expected_ns)
        report_violation(INVARIANT_CONTRACT, "attempt %d was not extended", attempt->number);
}

static void hold_lock(struct app_attempt *attempt) {
    if (!attempt->holding) return;
    if (sched_chance(300)) attempt->lost_fd = pawl_lost_fd(attempt->lock);
    sleep_ms(sched_between(0, sched_chance(300) ? 2 * attempt->client->ttl_ms : 60));
    while (attempt->options.fixed && sched_chance(600)) {
        extend_lease(attempt);
        sleep_ms(sched_between(0, attempt->client->ttl_ms / 2));
    }
    if (sched_chance(200)) verify_lock(attempt);
}

static bool is_released(void *attempt) {
    return ((struct app_attempt *)attempt)->events[PAWL_EVENT_RELEASED] > 0;
}

static void detach_lock(struct app_attempt *attempt) {
    struct ticket *ticket = &attempt->detached;
    int64_t ttl_ms = sched_between(100, 3000);
    int64_t wait_ms = sched_chance(300) ? sched_between(1, 20) : DEFAULT_TIMEOUT_MS;
    ticket->valid_until_ns = clock_after_ms(virtual_true_ns(), ttl_ms);

    trace(attempt->client, "detaches attempt %d for %lld ms", attempt->number, (long long)ttl_ms);
    expect_result(attempt, wait_ms);
    int code = pawl_detach(attempt->lock, ttl_ms, wait_ms, ticket->text, NULL);
    if (code == PAWL_OK) world.last_tickets[attempt->name] = ticket;
    if (code == PAWL_OK && (attempt->lost_ns || attempt->revoked_ns))
        report_violation(INVARIANT_TICKETS, "the lost attempt %d has a ticket", attempt->number);
}

static void release_lock(struct app_attempt *attempt, enum style style, int64_t wait_ms) {
    if (!attempt->lock) return;
    trace(attempt->client, "releases attempt %d: style %d, wait %lld ms", attempt->number, style,
          (long long)wait_ms);
    bool detaches =
        world.tickets && attempt->holding && attempt->name < CONTENDED_NAMES && sched_chance(600);
    attempt->holding = attempt->pending = false;
    if (detaches) detach_lock(attempt);
    attempt->released_later = attempt->options.fixed && sched_chance(300);
    if (attempt->released_later) {
        expect_result(attempt, DEFAULT_TIMEOUT_MS);
        pawl_release_after(attempt->lock, sched_between(0, 500), DEFAULT_TIMEOUT_MS, NULL);
    }

    expect_result(attempt, style == STYLE_BLOCKING ? wait_ms : DEFAULT_TIMEOUT_MS);
    if (!attempt->ended_ns) attempt->ended_ns = virtual_true_ns();

    int code;
    if (style == STYLE_BLOCKING) {
        code = pawl_release(attempt->lock, wait_ms, NULL);
    } else {
        if (style == STYLE_ASYNC && pawl_release_async(attempt->lock, NULL) == PAWL_OK)
            sched_wait(INT64_MAX, is_released, attempt);
        code = pawl_release_begin(attempt->lock, sched_between(0, 4), NULL);
        while (code == PAWL_EPENDING)
            code = pawl_wait(attempt->lock, PAWL_FOREVER, NULL);
        pawl_lock_unref(attempt->lock);
    }

    attempt->dropped = true;
    attempt->due_ns = INT64_MAX;

    bool confirmed = code == PAWL_OK && (style != STYLE_BLOCKING || wait_ms > 0);
    if ((attempt->lost_ns && code != PAWL_ELOST) || (attempt->revoked_ns && confirmed))
        report_violation(INVARIANT_LOSS_REPORTED, "releasing the lost attempt %d returned %d",
                         attempt->number, code);
}

/* --- threads --- */

static enum style choose_style(void) {
    return (enum style)sched_between(STYLE_BLOCKING, STYLE_ASYNC);
}

static void run_attempt(struct client *client) {
    struct app_attempt *attempt = new_attempt(client, sched_chance(850));
    start_attempt(attempt, choose_style());
    await_result(attempt);
    hold_lock(attempt);
    release_lock(attempt, choose_style(), sched_chance(500) ? 0 : 1000);
}

/* Puts many acquires in flight at once, then their renewals, and then their releases. */
static void run_burst(struct client *client) {
    struct app_attempt *attempts[BURST_MAX] = {0};
    int n = (int)sched_between(2, BURST_MAX);
    for (int i = 0; i < n; i++) {
        attempts[i] = new_attempt(client, false);
        start_attempt(attempts[i], STYLE_ASYNC);
    }

    await_result(attempts[n - 1]);
    hold_lock(attempts[n - 1]);
    for (int i = 0; i < n; i++)
        release_lock(attempts[i], STYLE_BLOCKING, 0);
}

static void *run_user(void *client) {
    for (int i = 0; i < ROUNDS; i++) {
        sleep_ms(sched_between(0, 150));
        if (sched_chance(80))
            run_burst(client);
        else
            run_attempt(client);
    }
    return NULL;
}

static void *run_event_loop(void *data) {
    struct client *client = data;
    struct pollfd events = {.fd = pawl_event_fd(client->pawl), .events = POLLIN};
    pawl_event event = PAWL_EVENT_INIT;

    for (;;) {
        int64_t asked_at_step = world.outcome->steps;
        if (!pawl_next_event(client->pawl, &event)) {
            poll(&events, 1, -1);
            continue;
        }
        if (event.type == PAWL_EVENT_CLOSED) return NULL;

        struct app_attempt *attempt = find_attempt(event.lock->request.holder_info);
        if (attempt->dropped && world.outcome->steps == asked_at_step)
            report_violation(INVARIANT_LOSS_REPORTED, "attempt %d has an event after its release",
                             attempt->number);
        attempt->lock = event.lock;
        attempt->events[event.type]++;
        if (event.type == PAWL_EVENT_GRANTED || event.type == PAWL_EVENT_FAILED)
            record_result(attempt, event.code, event.message);
        check_event(attempt, &event);
    }
}

static void shut_down(struct client *client) {
    trace(client, "shuts down");
    client->shutting_down = true;
    int64_t start_ns = virtual_true_ns();
    pawl_shutdown(client->pawl);

    start_ns = max_i64(start_ns, max_i64(client->host.paused_until_ns, client->host.hung_until_ns));
    if (virtual_true_ns() > clock_after_ms(start_ns, DEFAULT_TIMEOUT_MS + 50))
        report_violation(INVARIANT_DEADLINES, "client %d took too long to shut down",
                         client->number);
}

static bool is_idle(void *client) {
    return ((struct client *)client)->pawl->n_active == 0;
}

void *run_application(void *data) {
    struct client *client = data;
    int event_loop = sched_spawn(&client->host, run_event_loop, client, false);
    int users[USERS];
    for (int i = 0; i < USERS; i++)
        users[i] = sched_spawn(&client->host, run_user, client, false);

    if (sched_chance(100)) {
        sleep_ms(sched_between(0, sched_chance(500) ? 200 : 3000));
        shut_down(client);
    }
    for (int i = 0; i < USERS; i++)
        sched_join(users[i]);
    sched_wait(INT64_MAX, is_idle, client);
    check_idle_client(client);

    shut_down(client);
    sched_join(event_loop);
    pawl_close(client->pawl);
    client->closed = true;
    return NULL;
}
