#include "lab/torture/overlaps.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

static int by_lock(const void *a, const void *b) {
    const struct history_event *x = a;
    const struct history_event *y = b;
    int order = strcmp(x->lock, y->lock);
    return order ? order : (x->start > y->start) - (x->start < y->start);
}

/* A cluster primary that hangs or is cut off loses no grants unless a replica replaces it. */
static bool can_lose_grants(const struct torture_run *run, const struct fault *fault) {
    if (fault->kind == FAULT_HANG || fault->kind == FAULT_ISOLATE) return fault->caused_failover;
    return run->options->target->permitted & 1u << fault->kind;
}

/* A cluster replica starts its election up to a second after the primary is marked as failed, even
 * if that has returned. The primary then acknowledges writes until it learns the result. */
static bool ended_before(const struct fault *fault, int64_t ns) {
    int64_t aftermath_ns = fault->caused_failover ? 3 * NS_PER_S : 0;
    return fault->ended_ns && fault->ended_ns + aftermath_ns < ns;
}

static bool affects_lock(const struct torture_run *run, const struct fault *fault,
                         const char *lock) {
    if (!run->cluster.prefix) return true;

    char key[64];
    snprintf(key, sizeof key, "%s%s", run->cluster.prefix, lock);
    return hash_slots_contain(&fault->hash_slots, redis_key_slot(key, strlen(key)));
}

bool overlaps_can_have_lost(const void *context, const struct history_event *hold,
                            int64_t before_ns) {
    const struct torture_run *run = context;

    /* The lease was valid on arrival, so the service had the grant less than one TTL before. */
    int64_t ttl_ns = run->options->target->ttl_ms * NS_PER_MS;
    int64_t granted_ns = max_i64(hold->requested, hold->start - ttl_ns);

    for (int i = 0; i < run->next_fault; i++) {
        const struct fault *fault = &run->faults[i];
        if (!fault->began_ns) continue; /* skipped */
        if (!can_lose_grants(run, fault) || !affects_lock(run, fault, hold->lock)) continue;
        if (fault->began_ns < before_ns && !ended_before(fault, granted_ns)) return true;
    }
    return false;
}

static void count_overlap(const struct torture_run *run, const struct history_event *first,
                          const struct history_event *second, struct overlaps *result) {
    if (overlaps_can_have_lost(run, first, second->start) ||
        overlaps_can_have_lost(run, second, first->start)) {
        result->permitted++;
        return;
    }

    result->forbidden++;
    fprintf(stderr,
            "  overlap: %s, token %" PRIu64 " from %.3f s to %.3f s, token %" PRIu64
            " from %.3f s\n",
            first->lock, first->token, (double)(first->start - run->began_ns) / 1e9,
            (double)(first->end - run->began_ns) / 1e9, second->token,
            (double)(second->start - run->began_ns) / 1e9);
}

static void count_overlaps(struct torture_run *run, struct overlaps *result) {
    if (run->n_holds) qsort(run->holds, (size_t)run->n_holds, sizeof *run->holds, by_lock);
    const struct history_event *holds = run->holds;

    for (int i = 0; i < run->n_holds; i++)
        for (int k = i + 1; k < run->n_holds; k++) {
            if (strcmp(holds[i].lock, holds[k].lock) != 0 || holds[k].start >= holds[i].end) break;

            if (holds[i].shared && holds[k].shared)
                result->concurrent_readers++;
            else
                count_overlap(run, &holds[i], &holds[k], result);
        }
}

/* --- semaphores --- */

static int by_start(const void *a, const void *b) {
    const struct history_event *x = a;
    const struct history_event *y = b;
    return (x->start > y->start) - (x->start < y->start);
}

/* Returns whether an earlier hold in `active` has the same slot as active[i]. Such a slot counts
 * once here, because count_overlap already checks two holders of one slot. */
static bool shares_slot(const struct history_event *const active[], int i) {
    for (int k = 0; k < i; k++)
        if (strcmp(active[k]->lock, active[i]->lock) == 0) return true;
    return false;
}

/* Counts the slots of its semaphore that are occupied when the last active hold begins. */
static int count_occupied_slots(const struct history_event *const active[], int n) {
    int count = 0;
    for (int i = 0; i < n; i++)
        count +=
            strcmp(active[i]->semaphore, active[n - 1]->semaphore) == 0 && !shares_slot(active, i);
    return count;
}

static void count_excess_holders(struct torture_run *run, struct overlaps *result) {
    const struct history_event **active = calloc((size_t)run->n_holds + 1, sizeof *active);
    int n_active = 0;
    if (!active) abort();
    if (run->n_holds) qsort(run->holds, (size_t)run->n_holds, sizeof *run->holds, by_start);

    for (int i = 0; i < run->n_holds; i++) {
        const struct history_event *hold = &run->holds[i];
        if (!hold->slots) continue;

        int n = 0;
        for (int k = 0; k < n_active; k++)
            if (active[k]->end > hold->start) active[n++] = active[k];
        active[n++] = hold;
        n_active = n;
        if (n <= hold->slots || count_occupied_slots(active, n) <= hold->slots) continue;

        result->forbidden++;
        fprintf(stderr, "  over the limit: %s has more than %d holders at %.3f s\n",
                hold->semaphore, hold->slots, (double)(hold->start - run->began_ns) / 1e9);
    }
    free(active);
}

struct overlaps overlaps_count(struct torture_run *run) {
    struct overlaps result = {0};
    count_overlaps(run, &result);
    count_excess_holders(run, &result);
    return result;
}
