#include "core/slots.h"
#include "core/query.h"
#include "core/report.h"
#include "os/clock.h"
#include "os/random.h"
#include <stdlib.h>
#include <string.h>

/* Between scans, the holder of the turnstile pauses for this fraction of the time that it has
 * waited. Polling thus adds little to its wait. */
#define PAUSE_DIVISOR 16
#define MIN_PAUSE_MS 2
#define MAX_PAUSE_MS 100

/* A large semaphore costs more to scan, so the pauses grow with each multiple of this size. */
#define SLOTS_PER_PAUSE 256

/* The other lines scan only in case the holder of the turnstile does not. */
#define QUEUED_PAUSE_MS 1000

#define RESERVATION_MS 400 /* in addition to the longest pause and a few round trips */
#define TURNSTILE_TTL_MS 5000

struct slot_line {
    struct map_node entry;
    LIST_OF(slot_search) callers; /* in arrival order; never empty */
    struct query *scan;           /* NULL unless one is running */
    int64_t scan_started_ns;
    int64_t scan_ended_ns;
    int64_t previous_scan_ns; /* when the last successful scan started */
    int64_t queued_scan_ns;   /* when to scan again without the turnstile */
    int reserved_slot;        /* as of the last scan, or 0 */
    int64_t reserved_ns;      /* when a scan first found that slot reserved */
    int64_t lapses_ns;        /* a scan that starts from then on ignores the reservation */
};

static struct slot_search *search_of(const pawl_lock *lock) {
    return &group_of(lock)->search;
}

static pawl_lock *first_in_line(const struct slot_line *line) {
    return list_first(&line->callers)->lock;
}

/* --- lines --- */

static struct slot_line *find_or_add_line(const pawl_lock *lock) {
    struct map *lines = &lock->client->slot_lines;
    uint64_t hash = map_hash(lock->name, lock->request.name_len);

    for (struct map_node *entry = map_find(lines, hash); entry; entry = map_next(entry)) {
        struct slot_line *line = container_of(entry, struct slot_line, entry);
        const pawl_lock *first = first_in_line(line);
        if (group_of(first)->n_slots == group_of(lock)->n_slots && !strcmp(first->name, lock->name))
            return line;
    }

    struct slot_line *line = map_reserve(lines) ? calloc(1, sizeof *line) : NULL;
    if (line) map_add(lines, &line->entry, hash);
    return line;
}

/* Returns false if memory is exhausted. */
static bool join_line(pawl_lock *lock, int64_t now_ns) {
    struct slot_line *line = find_or_add_line(lock);
    if (!line) return false;

    *search_of(lock) = (struct slot_search){.lock = lock, .line = line, .needs_scan = true};
    search_of(lock)->joined_ns = now_ns;
    list_append(&line->callers, search_of(lock), link);
    return true;
}

void slots_leave_line(pawl_lock *lock) {
    struct slot_line *line = search_of(lock)->line;
    if (!line) return;

    search_of(lock)->line = NULL;
    list_remove(&line->callers, search_of(lock), link);
    if (!list_is_empty(&line->callers)) {
        lock_wake(first_in_line(line));
        return;
    }

    if (line->scan) query_dispose(line->scan);
    map_remove(&lock->client->slot_lines, &line->entry);
    free(line);
}

void slots_free_lines(pawl_client *client) {
    for (struct map_node *entry; (entry = map_iterate(&client->slot_lines, NULL));) {
        map_remove(&client->slot_lines, entry);
        free(container_of(entry, struct slot_line, entry));
    }
}

/* --- timing --- */

static int pause_scale(const pawl_lock *lock) {
    return 1 + (group_of(lock)->n_slots - 1) / SLOTS_PER_PAUSE;
}

static int64_t clamp(int64_t value, int64_t low, int64_t high) {
    return min_i64(max_i64(value, low), high);
}

static int64_t reservation_ns(const pawl_lock *lock) {
    return (RESERVATION_MS + MAX_PAUSE_MS * pause_scale(lock)) * NS_PER_MS +
           4 * lock->client->pool.rtt.smoothed_ns;
}

/* Returns how long a newcomer respects a reservation. */
static int64_t patience_ns(const pawl_lock *lock) {
    return QUEUED_PAUSE_MS * NS_PER_MS + reservation_ns(lock);
}

/* Returns whether the caller may give up before a reservation has lapsed. */
static bool gives_up_soon(const pawl_lock *lock, int64_t now_ns) {
    return lock->attempt.is_try || lock->attempt.wait_deadline_ns < now_ns + 2 * patience_ns(lock);
}

/* Returns when the first caller of a line scans again, after a scan without a slot for it. */
static int64_t next_poll_ns(const pawl_lock *lock) {
    const struct slot_search *search = search_of(lock);
    const struct slot_line *line = search->line;
    int64_t last_ns = line->scan_ended_ns;

    if (search->turn_since_ns > line->scan_started_ns) return INT64_MIN;
    if (search->turn_since_ns) {
        int64_t share_ms = (last_ns - search->turn_since_ns) / NS_PER_MS / PAUSE_DIVISOR;
        int scale = pause_scale(lock);
        return clock_after_ms(last_ns, clamp(share_ms, MIN_PAUSE_MS * scale, MAX_PAUSE_MS * scale));
    }

    if (line->reserved_slot && line->lapses_ns > line->scan_started_ns) return line->lapses_ns;
    return line->queued_scan_ns;
}

static int64_t next_scan_ns(const pawl_lock *lock) {
    const struct slot_search *search = search_of(lock);
    const struct slot_line *line = search->line;

    if (search->awaited_slot) {
        int64_t age_ns = line->scan_ended_ns - line->reserved_ns;
        return line->scan_ended_ns +
               clamp(age_ns, MIN_PAUSE_MS * NS_PER_MS, MAX_PAUSE_MS * NS_PER_MS);
    }
    if (search->needs_scan) return INT64_MIN;
    return lock == first_in_line(line) ? next_poll_ns(lock) : INT64_MAX;
}

/* --- results of a scan --- */

static void fail_busy(pawl_lock *lock, int64_t now_ns) {
    long long waited_ms = (now_ns - lock->attempt.started_ns) / NS_PER_MS;
    int n = group_of(lock)->n_slots;
    pawl_error error = PAWL_ERROR_INIT;

    if (lock->attempt.is_try)
        error_set(&error, PAWL_EBUSY, NULL, "busy, all %d slots are held", n);
    else
        error_set(&error, PAWL_ETIMEOUT, NULL, "busy, all %d slots are held (waited %lld.%03lld s)",
                  n, waited_ms / 1000, waited_ms % 1000);
    lock_mark_failed(lock, &error);
}

static void record_busy(pawl_lock *lock, int64_t now_ns) {
    struct slot_search *search = search_of(lock);
    search->needs_scan = false;
    search->awaited_slot = 0;
    search->rejected = (struct slot_set){0};

    if (lock->attempt.failures) lock_emit(lock, PAWL_EVENT_RECOVERED);
    if (attempt_retry_busy(&lock->attempt, 0, now_ns))
        lock_report_waiting(lock);
    else
        fail_busy(lock, now_ns);
}

/* A slot is only tried, and the turnstile is awaited without a limit. The group enforces the
 * caller's timeout. */
static pawl_lock *start_part(pawl_lock *lock, int slot) {
    char name[SLOT_NAME_SIZE];
    slot_name(lock->name, slot, name, sizeof name);

    struct attempt attempt;
    attempt_init(&attempt, slot == TURNSTILE_SLOT ? PAWL_FOREVER : 0, clock_now_ns());
    attempt.ignores_holder = true;
    return group_start_part(lock, name, &attempt);
}

/* Returns the lowest slot that is in neither set, or a random one. Returns 0 if there is none. */
static int choose_slot(int n_slots, const struct slot_set *taken, const struct slot_set *rejected,
                       bool lowest) {
    int free_slots[PAWL_MAX_SLOTS];
    int n = 0;

    for (int slot = 1; slot <= n_slots; slot++)
        if (!slot_set_has(taken, slot) && !slot_set_has(rejected, slot)) free_slots[n++] = slot;
    if (n == 0) return 0;
    return free_slots[lowest ? 0 : random_between(0, n - 1)];
}

/* Returns the slot that a caller should try, or 0. */
static int choose_slot_for(const pawl_lock *lock, const struct slot_set *taken) {
    const struct slot_search *search = search_of(lock);
    int n_slots = group_of(lock)->n_slots;
    int last = lock->client->last_slot;

    if (search->turn_since_ns) return choose_slot(n_slots, taken, &search->rejected, true);
    if (last && last <= n_slots && !slot_set_has(taken, last) &&
        !slot_set_has(&search->rejected, last))
        return last;
    return choose_slot(n_slots, taken, &search->rejected, false);
}

static void try_slot(pawl_lock *lock, int slot, const struct slot_set *held, int64_t now_ns) {
    struct slot_search *search = search_of(lock);
    search->slot = slot;
    group_of(lock)->parts[0].lock = start_part(lock, slot);

    /* A caller that loses this try avoids the slots that it has seen held, so that it soon queues
     * (see slots.h). That does not apply to the holder of the turnstile, which is already first, or
     * to a short wait, which has no time for the queue. */
    if (search->turn_since_ns || gives_up_soon(lock, now_ns)) return;
    for (int other = 1; other <= group_of(lock)->n_slots; other++)
        if (slot_set_has(held, other)) slot_set_add(&search->rejected, other);
}

/* Returns the slot that must be left to the holder of the turnstile, or 0. */
static int update_reservation(struct slot_line *line, const struct slot_set *held) {
    const pawl_lock *first = first_in_line(line);
    int slot = 0;

    if (slot_set_has(held, TURNSTILE_SLOT) && !search_of(first)->turn_since_ns)
        slot = choose_slot(group_of(first)->n_slots, held, held, true);
    if (slot != line->reserved_slot) {
        int64_t held_ns = line->previous_scan_ns ? line->previous_scan_ns : line->scan_started_ns;
        line->reserved_slot = slot;
        line->reserved_ns = line->scan_ended_ns;
        line->lapses_ns =
            max_i64(held_ns + patience_ns(first), line->reserved_ns + reservation_ns(first));
    }
    line->previous_scan_ns = line->scan_started_ns;
    return line->scan_started_ns < line->lapses_ns ? slot : 0;
}

/* "Busy" means that each slot was held during the call. So the scan must have started after the
 * call, and a caller that is about to give up first sees what becomes of a reserved slot. */
static void handle_no_slot(pawl_lock *lock, int reserved_slot, int64_t now_ns) {
    struct slot_search *search = search_of(lock);
    if (search->joined_ns > search->line->scan_started_ns) return;

    bool is_leaving = !lock->attempt.saw_busy && gives_up_soon(lock, now_ns);
    bool was_taken = search->awaited_slot && search->awaited_slot != reserved_slot;
    if (reserved_slot && is_leaving && !was_taken)
        search->awaited_slot = reserved_slot;
    else
        record_busy(lock, now_ns);
}

static bool is_searching(const pawl_lock *lock) {
    return lock->state == LOCK_PENDING && !group_of(lock)->parts[0].lock;
}

static void assign_slots(struct slot_line *line, const struct slot_set *held, int64_t now_ns) {
    int n_slots = group_of(first_in_line(line))->n_slots;
    int reserved_slot = update_reservation(line, held);
    struct slot_set taken = *held;
    if (reserved_slot) slot_set_add(&taken, reserved_slot);

    list_for_each (search, &line->callers, link)
        if (group_of(search->lock)->parts[0].lock) slot_set_add(&taken, search->slot);

    bool any_left = true;
    list_for_each (search, &line->callers, link) {
        pawl_lock *lock = search->lock;
        if (!is_searching(lock)) continue;

        int slot = any_left ? choose_slot_for(lock, &taken) : 0;
        if (any_left && !slot) any_left = choose_slot(n_slots, &taken, &taken, true);

        if (slot) {
            slot_set_add(&taken, slot);
            try_slot(lock, slot, held, now_ns);
        } else if (search->needs_scan || lock == first_in_line(line)) {
            handle_no_slot(lock, reserved_slot, now_ns);
        } else {
            continue;
        }
        lock_wake(lock);
    }
}

static void on_scan_finished(struct query *query) {
    struct slot_line *line = query->user;
    line->scan = NULL;
    line->scan_ended_ns = clock_now_ns();
    line->queued_scan_ns = clock_after_ms(line->scan_ended_ns,
                                          random_between(QUEUED_PAUSE_MS * 3 / 4, QUEUED_PAUSE_MS));
    query_dispose(query);

    if (!query->error.code) {
        assign_slots(line, &query->scan->held, line->scan_ended_ns);
        return;
    }

    list_for_each (search, &line->callers, link) {
        if (!is_searching(search->lock)) continue;

        search->needs_scan = true;
        lock_set_error(search->lock, &query->error);
        group_handle_failure(search->lock, &query->error, FAILURE_REFUSED);
    }
}

/* --- steps --- */

static void start_scan(pawl_lock *lock, int64_t now_ns) {
    struct slot_line *line = search_of(lock)->line;
    int64_t deadline_ns = now_ns + rtt_timeout_ns(&lock->client->pool.rtt, REQUEST_TIMEOUT_MS);

    if (query_start_scan(lock->client, lock->name, group_of(lock)->n_slots, deadline_ns,
                         &line->scan, NULL)) {
        lock_mark_out_of_memory(lock);
        return;
    }
    line->scan->request.connect_ms = lock_connect_ms(lock);
    line->scan->on_finish = on_scan_finished;
    line->scan->user = line;
    line->scan_started_ns = now_ns;
}

static void handle_failed_part(pawl_lock *lock, pawl_lock **part) {
    pawl_error error = PAWL_ERROR_INIT;
    report_acquire_result(*part, &error);
    lock_set_error(lock, &error);
    search_of(lock)->needs_scan = true;
    group_handle_failed_part(lock, part);
}

static void handle_failed_try(pawl_lock *lock) {
    struct slot_search *search = search_of(lock);
    pawl_lock **part = &group_of(lock)->parts[0].lock;

    if ((*part)->acquire_code != PAWL_EBUSY) {
        handle_failed_part(lock, part);
        return;
    }

    /* A scan can miss a holder, and would then show this slot as free each time. Exclude the slot,
     * or the caller would try it forever. */
    slot_set_add(&search->rejected, search->slot);
    search->needs_scan = true;
    search->awaited_slot = 0;
    group_drop_part(part);
}

static void step_turnstile(pawl_lock *lock, int64_t now_ns) {
    struct slot_search *search = search_of(lock);
    pawl_lock *turnstile = search->turnstile;

    if (!turnstile || turnstile->state == LOCK_LOST) {
        group_drop_part(&search->turnstile);
        search->turn_since_ns = 0;
        search->turnstile = turnstile = start_part(lock, TURNSTILE_SLOT);
        if (!turnstile) return;

        int64_t ttl_ms = rtt_timeout_ns(&lock->client->pool.rtt, TURNSTILE_TTL_MS) / NS_PER_MS;
        turnstile->request.ttl_ms = min_i64(turnstile->request.ttl_ms, ttl_ms);
        turnstile->request.fixed = false;
    } else if (turnstile->state == LOCK_HELD && !search->turn_since_ns) {
        search->turn_since_ns = now_ns;
    } else if (turnstile->state == LOCK_FAILED) {
        handle_failed_part(lock, &search->turnstile);
    }
}

/* Returns the request for the caller that has had no reply for too long, or NULL. */
static const struct request *find_silent_request(const pawl_lock *lock, int64_t now_ns) {
    const struct slot_line *line = search_of(lock)->line;
    const pawl_lock *part = group_of(lock)->parts[0].lock;
    int64_t limit_ns = now_ns - rtt_timeout_ns(&lock->client->pool.rtt, UNRESPONSIVE_MS);

    if (part &&
        (part->attempt.ties ? part->attempt.retry_at_ns : part->attempt.started_ns) <= limit_ns)
        return &part->io;
    return line->scan && line->scan_started_ns <= limit_ns ? &line->scan->request : NULL;
}

static void fail_at_deadline(pawl_lock *lock, int64_t now_ns) {
    const pawl_lock *turnstile = search_of(first_in_line(search_of(lock)->line))->turnstile;
    const struct request *silent = find_silent_request(lock, now_ns);
    pawl_error error = PAWL_ERROR_INIT;

    if (lock->attempt.health != SERVICE_UP)
        report_stored_error(lock, PAWL_EUNREACHABLE, &error);
    else if (turnstile && turnstile->state == LOCK_PENDING &&
             turnstile->attempt.health != SERVICE_UP)
        report_stored_error(turnstile, PAWL_EUNREACHABLE, &error);
    else if (silent)
        pool_explain_timeout(&lock->client->pool, silent, &error);

    if (error.code)
        lock_mark_failed(lock, &error);
    else
        fail_busy(lock, now_ns);
}

static bool can_continue(const pawl_lock *lock, int64_t now_ns) {
    return lock->state == LOCK_PENDING && now_ns >= lock->attempt.retry_at_ns;
}

bool slots_step(pawl_lock *lock) {
    struct group *group = group_of(lock);
    struct slot_search *search = &group->search;
    const struct attempt *attempt = &lock->attempt;
    const pawl_lock *part = group->parts[0].lock;
    int64_t now = clock_now_ns();

    if (part && part->was_held) {
        lock->client->last_slot = search->slot;
        strcpy(group->names[0].text, part->name);
        group_drop_part(&search->turnstile);
        slots_leave_line(lock);
        return true;
    }

    if (!search->line && !join_line(lock, now)) {
        lock_mark_out_of_memory(lock);
        return false;
    }

    if (part && part->state == LOCK_FAILED) handle_failed_try(lock);
    if (can_continue(lock, now) && attempt->saw_busy && lock == first_in_line(search->line))
        step_turnstile(lock, now);
    if (!can_continue(lock, now)) return false;

    /* The timeout limits the wait for a holder, so it does not cut the first search short. */
    int64_t next_ns =
        attempt->saw_busy || attempt->health != SERVICE_UP ? attempt->wait_deadline_ns : INT64_MAX;

    /* The scan may belong to a caller that waits longer for the first connection. */
    if (!lock->client->pool.connected_ns && attempt->wait_deadline_ns != INT64_MAX &&
        search->line->scan && search->line->scan_started_ns < attempt->started_ns)
        next_ns =
            min_i64(next_ns, max_i64(attempt->wait_deadline_ns,
                                     clock_after_ms(attempt->started_ns, REQUEST_TIMEOUT_MS)));
    if (now >= next_ns) {
        fail_at_deadline(lock, now);
        return false;
    }

    if (is_searching(lock) && !search->line->scan) {
        if (now >= next_scan_ns(lock))
            start_scan(lock, now);
        else
            next_ns = min_i64(next_ns, next_scan_ns(lock));
    }
    scheduler_set_timer(&lock->client->scheduler, &lock->task, next_ns);
    return false;
}
