/* Compares what the applications see with the true state of the service. */
#include "core/group.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/sim/model.h"
#include "tests/c/sim/system.h"
#include <limits.h>
#include <stdio.h>
#include <string.h>

enum {
    TIMER_SLACK_MS = 5, /* Timeouts are rounded up to milliseconds. */
    WOKEN_MS = 200,
    MAX_ROUND_TRIPS = 5, /* Includes connecting and creating a lease. */
};

extern const struct backend_ops mem_backend;
static const struct deadline no_deadline = {INT64_MAX, -1};

const char *const invariant_names[INVARIANTS] = {
    [INVARIANT_NONE] = "none",
    [INVARIANT_ONE_HOLDER] = "holders exclude each other",
    [INVARIANT_SERVICE_AGREES] = "the service confirms every held lock",
    [INVARIANT_LOSS_IS_FINAL] = "a lost lock stays lost",
    [INVARIANT_NO_FALSE_LOSS] = "a valid lock is not reported lost",
    [INVARIANT_LOCK_SURVIVES] = "locks survive slow replies and dead connections",
    [INVARIANT_LOSS_REPORTED] = "each loss is reported once",
    [INVARIANT_TOKENS_INCREASE] = "tokens increase",
    [INVARIANT_LOCAL_ORDER] = "threads of one client acquire in order",
    [INVARIANT_WOKEN] = "a free lock wakes its waiter",
    [INVARIANT_PIPELINED] = "requests do not wait for each other",
    [INVARIANT_DEADLINES] = "calls end at their deadline",
    [INVARIANT_CALLS_RETURN] = "every call returns",
    [INVARIANT_NO_ORPHANS] = "no orphaned holder or waiter remains",
    [INVARIANT_CONTRACT] = "the core follows its API contracts",
    [INVARIANT_TICKETS] = "a ticket works exactly once",
};

static bool excludes(const struct app_attempt *attempt, const struct app_attempt *other) {
    return attempt != other && !(attempt->options.shared && other->options.shared);
}

static bool passes_check(const struct app_attempt *attempt) {
    struct host *previous = sched_host;
    sched_host = &attempt->client->host;
    bool held = attempt->holding && pawl_check(attempt->lock) == PAWL_OK;
    sched_host = previous;
    return held;
}

static bool part_held_at_service(const pawl_lock *part, int64_t token) {
    struct lock_grant grant = {.request = &part->request, .token = (uint64_t)token};
    struct call_list completed = {0};
    static struct call call; /* Not cleared each time, because this check runs very often. */
    call.grant = &grant;
    call.completed = &completed;
    mem_backend.lock->verify(world.conn, &call);
    return call.result == OP_OK;
}

static bool held_at_service(const struct app_attempt *attempt) {
    pawl_lock *lock = attempt->lock;

    for (size_t i = 0; i < pawl_name_count(lock); i++) {
        const pawl_lock *part =
            group_part(lock, group_of(lock) ? group_of(lock)->names[i].part : 0);
        if (!part || strcmp(part->name, pawl_name_at(lock, i)) != 0) return false;
        if (!part_held_at_service(part, pawl_token_at(lock, i))) return false;
    }
    return true;
}

/* Returns whether all threads of the client have been able to run for `ms` since `since_ns`. */
static bool has_run_for(const struct client *client, int64_t since_ns, int64_t ms) {
    int64_t resumed_ns = max_i64(client->host.paused_until_ns, client->host.hung_until_ns);
    return virtual_true_ns() >
           clock_after_ms(max_i64(since_ns, resumed_ns), ms + ms / 100 + TIMER_SLACK_MS);
}

static bool network_is_reliable(void) {
    return world.scenario == SCENARIO_HEALTHY || world.scenario == SCENARIO_SLOW;
}

/* --- results --- */

static bool overtook(const struct app_attempt *later, const struct app_attempt *earlier) {
    if (world.groups) return false; /* A group joins each local queue at a different time. */
    return !later->adopted && later->client == earlier->client &&
           later->number >= earlier->first_successor && later->token < earlier->token;
}

static void check_token(const struct app_attempt *attempt, int lock) {
    /* A client learns only afterwards that its session has ended. */
    bool current =
        passes_check(attempt) && (world.service != SERVICE_SESSIONS || network_is_reliable());

    for (int i = 0; i < world.n_attempts; i++) {
        const struct app_attempt *other = &world.attempts[i];
        if (!other->tokens[lock] || !excludes(attempt, other)) continue;
        if (other->ended_ns > attempt->began_ns) world.outcome->covered[COVERED_HANDOFF] = true;
        if (current && attempt->tokens[lock] <= other->tokens[lock])
            report_violation(INVARIANT_TOKENS_INCREASE, "attempt %d after %d", attempt->number, i);
        if (overtook(attempt, other) || overtook(other, attempt))
            report_violation(INVARIANT_LOCAL_ORDER, "attempts %d and %d", attempt->number, i);
    }
}

static void check_adoption(const struct app_attempt *attempt) {
    if (attempt->adopted->n_grants++)
        report_violation(INVARIANT_TICKETS, "attempt %d has a used ticket", attempt->number);

    world.outcome->covered[COVERED_ADOPTION] = true;
    for (const struct app_attempt *other = world.attempts; other < attempt; other++)
        if (other->pending && other->client == attempt->client && other->name == attempt->name)
            world.outcome->covered[COVERED_ADOPTION_PAST_OWN_WAITER] = true;
}

void check_grant(const struct app_attempt *attempt) {
    if (attempt->adopted) check_adoption(attempt);
    for (int lock = 0; lock < CONTENDED_NAMES * SLOTS; lock++)
        if (attempt->tokens[lock]) check_token(attempt, lock);
}

/* A lost reply wastes the ticket only if the adopter's lease ends before its retry. */
static void check_rejected_ticket(const struct app_attempt *attempt) {
    const struct ticket *ticket = attempt->adopted;
    bool lease_may_have_ended =
        !network_is_reliable() &&
        (virtual_true_ns() > clock_after_ms(attempt->began_ns, attempt->client->ttl_ms / 2) ||
         (world.service == SERVICE_SHARED_LEASES && world.scenario == SCENARIO_CHAOS));

    if (ticket->n_attempts == 1 && virtual_true_ns() < ticket->valid_until_ns &&
        !lease_may_have_ended)
        report_violation(INVARIANT_TICKETS, "attempt %d has a valid ticket", attempt->number);
}

static bool may_fail_with(const struct app_attempt *attempt, int code) {
    int64_t wait_ms = attempt->options.wait_ms;
    bool timed_out = virtual_true_ns() >=
                     clock_after_ms(attempt->began_ns, wait_ms - wait_ms / 100 - (wait_ms > 0));
    bool may_be_busy = attempt->name < CONTENDED_NAMES || world.scenario >= SCENARIO_DEAD;

    switch (code) {
    case PAWL_EBUSY:
        return may_be_busy && wait_ms == 0;
    case PAWL_ETIMEOUT:
        return may_be_busy && timed_out;
    case PAWL_ETICKET:
        return attempt->adopted;
    case PAWL_ECANCELLED:
        return system_fd_readable(attempt->options.cancel_fd);
    case PAWL_ECLOSED:
        return attempt->client->shutting_down;
    case PAWL_EUNREACHABLE:
        return !network_is_reliable() && (timed_out || wait_ms == PAWL_FOREVER);
    default:
        return false;
    }
}

void check_failure(const struct app_attempt *attempt, int code, const char *message) {
    if (world.scenario == SCENARIO_CHAOS && strstr(message, "granted too late")) return;
    if (attempt->adopted && (code == PAWL_EBUSY || code == PAWL_ETIMEOUT))
        report_violation(INVARIANT_TICKETS, "attempt %d has waited", attempt->number);
    if (attempt->adopted && code == PAWL_ETICKET) check_rejected_ticket(attempt);
    if (!may_fail_with(attempt, code) || !*message)
        report_violation(INVARIANT_CONTRACT, "attempt %d failed with %d: %s", attempt->number, code,
                         message);
}

static bool may_be_lost(const struct app_attempt *attempt, int reason) {
    if (reason == PAWL_LOST_MAX_HOLD) return attempt->options.max_hold_ms > 0;
    if (reason == PAWL_LOST_EXPIRED && attempt->options.fixed) return true;
    if (reason == PAWL_LOST_CLOSED) return attempt->client->shutting_down;
    if (world.service == SERVICE_SESSIONS) return !network_is_reliable();
    return world.scenario == SCENARIO_CHAOS;
}

void check_event(const struct app_attempt *attempt, const pawl_event *event) {
    const int *events = attempt->events;
    if (events[PAWL_EVENT_GRANTED] + events[PAWL_EVENT_FAILED] > 1 ||
        events[PAWL_EVENT_LOST] + events[PAWL_EVENT_FAILED] > 1 ||
        events[PAWL_EVENT_RELEASED] > 1 ||
        (event->type == PAWL_EVENT_GRANTED && events[PAWL_EVENT_LOST]))
        report_violation(INVARIANT_LOSS_REPORTED, "attempt %d has an unexpected event %d",
                         attempt->number, event->type);

    if (event->type == PAWL_EVENT_LOST && !may_be_lost(attempt, event->reason))
        report_violation(INVARIANT_LOCK_SURVIVES, "attempt %d: %s", attempt->number,
                         event->message);
    if (event->type == PAWL_EVENT_RELEASED && event->code == PAWL_ELOST &&
        !may_be_lost(attempt, PAWL_LOST_EXPIRED) && !attempt->options.max_hold_ms &&
        !attempt->client->shutting_down)
        report_violation(INVARIANT_NO_FALSE_LOSS, "attempt %d: %s", attempt->number,
                         event->message);
}

/* --- holders --- */

/* A session can end before its client knows, but the client must find out within one TTL. */
static bool may_be_unaware(const struct app_attempt *attempt) {
    return world.service == SERVICE_SESSIONS && !network_is_reliable() &&
           !has_run_for(attempt->client, attempt->revoked_ns, attempt->client->ttl_ms);
}

static bool find_token(const struct lock_record *record, void *token) {
    if (record->token == *(uint64_t *)token) *(uint64_t *)token = 0;
    return true;
}

/* The application may still be working, so not even a shutdown may end the lease. */
static void check_fixed_lease(struct app_attempt *attempt, int64_t now) {
    if (!attempt->options.fixed || attempt->options.max_hold_ms) return;
    attempt->fixed_until_ns = max_i64(attempt->fixed_until_ns, lock_valid_until(attempt->lock));
    if (!attempt->client->shutting_down || now >= attempt->fixed_until_ns) return;

    uint64_t token = (uint64_t)attempt->token;
    mem_backend.admin->list(world.conn, pawl_name(attempt->lock), find_token, &token, no_deadline,
                            NULL);
    if (token)
        report_violation(INVARIANT_CONTRACT, "the fixed lease of attempt %d ended early",
                         attempt->number);
}

static void check_holder(struct app_attempt *attempt) {
    const struct client *client = attempt->client;
    bool confirmed = held_at_service(attempt);
    int64_t valid_until_ns = lock_valid_until(attempt->lock);
    int64_t now = virtual_read_ns(&client->host.clock);

    /* pawl_check makes an expiry final, which would hide a missing check in the renewal. */
    bool held = (valid_until_ns > now || sched_chance(20)) && passes_check(attempt);

    /* Check the deadline as well as pawl_check, because the descriptors follow the deadline. */
    if ((held || valid_until_ns > now) && attempt->lost_ns)
        report_violation(INVARIANT_LOSS_IS_FINAL, "attempt %d", attempt->number);

    if (!confirmed && !attempt->revoked_ns) attempt->revoked_ns = virtual_true_ns();
    if (held && !confirmed && !may_be_unaware(attempt))
        report_violation(INVARIANT_SERVICE_AGREES, "attempt %d", attempt->number);

    bool lost_early = !held && confirmed && attempt->last_valid_until_ns > now;
    if (lost_early && !client->shutting_down && world.service != SERVICE_SESSIONS)
        report_violation(INVARIANT_NO_FALSE_LOSS, "attempt %d", attempt->number);
    if (held && system_fd_readable(attempt->lost_fd))
        report_violation(INVARIANT_NO_FALSE_LOSS, "lost_fd of attempt %d", attempt->number);

    if (world.service != SERVICE_SESSIONS) check_fixed_lease(attempt, now);
    attempt->last_valid_until_ns = valid_until_ns;
    if (!held && !attempt->lost_ns) attempt->lost_ns = virtual_true_ns();
    if (!held) world.outcome->covered[COVERED_LOSS] = true;
}

void check_holders(const struct host *host) {
    for (struct app_attempt *attempt = world.attempts; attempt < world.attempts + world.n_attempts;
         attempt++)
        if (attempt->holding && &attempt->client->host == host) check_holder(attempt);
}

/* --- progress --- */

/* An expiry is reported even while the library's threads hang. */
static void check_loss_is_reported(const struct app_attempt *attempt) {
    int64_t since_ns = max_i64(attempt->lost_ns, attempt->client->host.paused_until_ns);
    if (!attempt->lost_ns || virtual_true_ns() <= clock_after_ms(since_ns, TIMER_SLACK_MS)) return;

    if (!attempt->events[PAWL_EVENT_LOST])
        report_violation(INVARIANT_LOSS_REPORTED, "attempt %d has no event", attempt->number);
    if (attempt->lost_fd >= 0 && !system_fd_readable(attempt->lost_fd))
        report_violation(INVARIANT_LOSS_REPORTED, "lost_fd of attempt %d", attempt->number);
}

/* Only semaphores use the second slot, so their waiters must get it as soon as it is free. */
static void check_slot_waiter(const struct app_attempt *attempt) {
    int64_t free_since_ns = max_i64(attempt->began_ns, world.second_slot_held_ns[attempt->name]);
    if (world.scenario == SCENARIO_HEALTHY &&
        has_run_for(attempt->client, free_since_ns, 2 * WOKEN_MS))
        report_violation(INVARIANT_WOKEN, "attempt %d ignores a free slot", attempt->number);
}

static void check_waiter(struct app_attempt *attempt) {
    const struct client *client = attempt->client;
    if (attempt->first_successor == INT_MAX && has_run_for(client, attempt->began_ns, 0))
        attempt->first_successor = world.n_attempts;

    /* Only the first reply can come after the timeout. */
    if (attempt->lock && !group_of(attempt->lock) && attempt->lock->waiting)
        attempt->grace_ms = CONNECT_GRACE_MS;

    if (attempt->adopted) {
        if (world.scenario == SCENARIO_HEALTHY && has_run_for(client, attempt->began_ns, WOKEN_MS))
            report_violation(INVARIANT_TICKETS, "attempt %d is waiting", attempt->number);
    } else if (attempt->name < CONTENDED_NAMES) {
        int64_t free_since_ns = max_i64(attempt->began_ns, world.last_held_ns[attempt->name]);
        if (world.groups)
            free_since_ns = max_i64(free_since_ns, world.last_held_ns[1 - attempt->name]);

        /* These keep a lock busy after its hold has ended. */
        if (world.fixed_leases || world.tickets) return;
        if (attempt->options.slots) check_slot_waiter(attempt);
        if (world.scenario == SCENARIO_HEALTHY && has_run_for(client, free_since_ns, WOKEN_MS))
            report_violation(INVARIANT_WOKEN, "attempt %d", attempt->number);
    } else if (network_is_reliable() && !world.server.caps.max_calls_per_conn &&
               world.service != SERVICE_SESSIONS) {
        int64_t limit_ms = MAX_ROUND_TRIPS * 2 * client->latency_ns / NS_PER_MS;
        if (has_run_for(client, attempt->began_ns, limit_ms))
            report_violation(INVARIANT_PIPELINED, "attempt %d", attempt->number);
    }
}

void check_progress(void) {
    struct app_attempt *end = world.attempts + world.n_attempts;
    for (struct app_attempt *attempt = world.attempts; attempt < end; attempt++) {
        if (!attempt->holding) continue;
        if (!attempt->lost_ns && attempt->name < CONTENDED_NAMES)
            world.last_held_ns[attempt->name] = virtual_true_ns();
        if (!attempt->lost_ns && pawl_slot(attempt->lock) == SLOTS)
            world.second_slot_held_ns[attempt->name] = virtual_true_ns();
        check_holder(attempt);
        check_loss_is_reported(attempt);
    }

    for (struct app_attempt *attempt = world.attempts; attempt < end; attempt++) {
        if (attempt->pending) check_waiter(attempt);
        if (attempt->due_ns != INT64_MAX &&
            has_run_for(attempt->client, attempt->due_ns, attempt->grace_ms))
            report_violation(INVARIANT_DEADLINES, "attempt %d", attempt->number);
    }
}

/* --- the service --- */

static bool may_be_orphaned(const struct app_attempt *attempt) {
    const struct client *client = attempt->client;
    if (world.late_requests || attempt->released_later || *attempt->detached.text) return true;
    if (client->shutting_down && attempt->options.fixed && world.service != SERVICE_SESSIONS)
        return attempt->token || !network_is_reliable();
    if (client->shutting_down) return !network_is_reliable();
    if (world.scenario != SCENARIO_CHAOS) return false;

    /* The core gives up after several failures, once a TTL has passed or the shared lease has
     * ended. */
    return world.service == SERVICE_SHARED_LEASES ||
           (world.service == SERVICE_LEASES &&
            virtual_true_ns() > clock_after_ms(attempt->began_ns, client->ttl_ms * 99 / 100));
}

/* The lock must expire on the client first, even if no further message arrives. */
static void check_expiry(const struct app_attempt *attempt, const struct lock_record *record) {
    if (!attempt->holding || attempt->lost_ns || world.service == SERVICE_SESSIONS) return;

    size_t index = strcmp(record->name, pawl_name(attempt->lock)) == 0 ? 0 : 1;
    if (record->token != (uint64_t)pawl_token_at(attempt->lock, index)) return;

    int64_t until_ns =
        virtual_when_ns(&attempt->client->host.clock, lock_valid_until(attempt->lock));
    if (until_ns > clock_after_ms(virtual_true_ns(), record->remaining_ms + 2))
        report_violation(INVARIANT_SERVICE_AGREES, "attempt %d outlasts its grant",
                         attempt->number);
}

struct holder {
    const struct app_attempt *attempt;
    char name[40];
};

static bool check_record(const struct lock_record *record, void *data) {
    struct holder *previous = data;
    const struct app_attempt *attempt = find_attempt(record->holder_info);
    const struct client *client = attempt->client;

    if (record->position == 0) {
        if (strcmp(previous->name, record->name) == 0 && excludes(attempt, previous->attempt))
            report_violation(INVARIANT_ONE_HOLDER, "attempts %d and %d", attempt->number,
                             previous->attempt->number);
        previous->attempt = attempt;
        snprintf(previous->name, sizeof previous->name, "%s", record->name);
        check_expiry(attempt, record);
    }

    int64_t ended_ns = attempt->lost_ns ? attempt->lost_ns : attempt->ended_ns;
    if (world.scenario == SCENARIO_HEALTHY && ended_ns && !attempt->options.fixed &&
        !*attempt->detached.text && has_run_for(client, ended_ns, 2 * WOKEN_MS))
        report_violation(INVARIANT_NO_ORPHANS, "attempt %d is not cleaned up", attempt->number);
    return true;
}

void check_service(void) {
    struct holder previous = {0};
    mem_backend.admin->list(world.conn, NULL, check_record, &previous, no_deadline, NULL);
}

static bool check_orphan(const struct lock_record *record, void *client) {
    const struct app_attempt *attempt = find_attempt(record->holder_info);
    if (attempt->client != client || may_be_orphaned(attempt)) return true;

    /* lease_backend.c does not remove waiters when their lease ends. */
    if (world.service == SERVICE_SHARED_LEASES && record->position) return true;

    report_violation(INVARIANT_NO_ORPHANS, "attempt %d remains at position %d for %lld ms",
                     attempt->number, record->position, (long long)record->remaining_ms);
    return true;
}

void check_idle_client(struct client *client) {
    mem_backend.admin->list(world.conn, NULL, check_orphan, client, no_deadline, NULL);
}
