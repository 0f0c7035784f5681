#include "backends/redis/race.h"
#include "base/utf8.h"
#include "net/drive.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define STAGGER_NS (500 * NS_PER_MS)

struct progress {
    const struct redis_race *race;
    struct resp_link *links;
    size_t n_started;
    size_t n_open;
    size_t n_finished;
    int64_t deadline_ns;
    int64_t stagger_ns;
    int64_t slow_at_ns; /* when to stop waiting for the latest server, or INT64_MAX */
};

static bool has_finished(const struct resp_link *link) {
    return link->state == LINK_READY && link->n_pending == 0;
}

static void count_links(struct progress *progress) {
    progress->n_open = 0;
    progress->n_finished = 0;
    for (size_t i = 0; i < progress->n_started; i++) {
        progress->n_open += progress->links[i].state != LINK_CLOSED;
        progress->n_finished += has_finished(&progress->links[i]);
    }
}

static void start_next(struct progress *progress) {
    const struct redis_race *race = progress->race;
    size_t i = progress->n_started++;
    struct resp_link *link = &progress->links[i];
    const struct url_host *host = race->hosts ? &race->hosts[i] : NULL;
    if (!resp_link_open(link, race->config, host, race->role)) return;

    if (race->prepare) race->prepare(link, i, race->data);
    resp_link_join_handshake(link);
    resp_link_process(link);
}

static bool should_start_next(const struct progress *progress, int64_t now) {
    const struct redis_race *race = progress->race;
    if (progress->n_started == 0) return true;
    if (progress->n_started == race->n_hosts || now >= progress->deadline_ns) return false;
    if (progress->n_finished >= race->n_wanted) return false;
    return progress->n_open < race->n_wanted || now >= progress->slow_at_ns;
}

static bool step_race(void *data, const struct wait_set *ready, struct wait_set *next) {
    struct progress *progress = data;
    for (size_t i = 0; i < progress->n_started; i++)
        resp_link_process_ready(&progress->links[i], ready);

    int64_t now = clock_now_ns();
    for (count_links(progress); should_start_next(progress, now); count_links(progress)) {
        start_next(progress);
        progress->slow_at_ns = now + progress->stagger_ns;
    }
    if (progress->n_finished >= progress->race->n_wanted) return true;
    if (progress->n_finished == progress->n_open) return true;

    /* With no server left to try, only the deadline limits the wait for the first usable one. The
     * others then get a little more time. */
    if (progress->n_started == progress->race->n_hosts && progress->n_finished == 0)
        progress->slow_at_ns = INT64_MAX;
    else if (progress->slow_at_ns == INT64_MAX)
        progress->slow_at_ns = now + progress->stagger_ns;

    for (size_t i = 0; i < progress->n_started; i++)
        if (progress->links[i].state != LINK_CLOSED) resp_link_wait_set(&progress->links[i], next);
    wait_set_wake_at(next, progress->slow_at_ns);
    return now >= progress->slow_at_ns;
}

static void close_losers(struct progress *progress, int64_t waited_ns) {
    size_t n_winners = 0;
    for (size_t i = 0; i < progress->n_started; i++) {
        struct resp_link *link = &progress->links[i];
        if (link->state == LINK_CLOSED) continue;
        if (has_finished(link) && n_winners++ < progress->race->n_wanted) continue;

        resp_link_explain_timeout(link, waited_ns, &link->error);
        resp_link_close(link, CLOSE_ABORT);
    }
}

/* Gives the last server's error, and names the others. */
static void report_failures(const struct progress *progress, pawl_error *error) {
    size_t last = progress->n_started - 1;
    pawl_error cause = progress->links[last].error;
    for (size_t i = 0; i < last; i++) {
        size_t used = strlen(cause.message);
        snprintf(cause.message + used, sizeof cause.message - used, "%s%s",
                 i ? ", " : "; also tried ", progress->links[i].name);
    }

    utf8_replace_unprintable(cause.message);

    const char *servers = progress->race->role == RESP_SENTINEL ? "sentinels" : "servers";
    error_all_failed(error, &cause, progress->n_started, servers);
}

struct resp_link *redis_race_run(const struct redis_race *race, struct deadline deadline,
                                 pawl_error *error) {
    int64_t start_ns = clock_now_ns();
    struct progress progress = {
        .race = race,
        .links = calloc(race->n_hosts, sizeof *progress.links),
        .deadline_ns = deadline.at_ns,
        .stagger_ns =
            min_i64(STAGGER_NS, (deadline.at_ns - start_ns) / (2 * (int64_t)race->n_hosts)),
    };
    if (!progress.links) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return NULL;
    }

    int code = drive(step_race, &progress, deadline);
    close_losers(&progress, clock_now_ns() - start_ns);
    if (progress.n_finished) return progress.links;

    for (size_t i = 0; race->ret_hung_up && i < progress.n_started; i++)
        if (progress.links[i].handshake.hung_up) *race->ret_hung_up = (int)i;

    if (code == PAWL_ECANCELLED)
        error_set(error, PAWL_ECANCELLED, progress.links->name, "cancelled while connecting to %s",
                  progress.links->name);
    else
        report_failures(&progress, error);
    free(progress.links);
    return NULL;
}
