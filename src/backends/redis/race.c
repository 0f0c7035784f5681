#include "backends/redis/race.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define STAGGER_NS (500 * NS_PER_MS)

struct progress {
    const struct redis_race *race;
    struct resp_link *links;
    struct pollfd *fds; /* one per link, and the cancel descriptor */
    size_t n_started;
    size_t n_open;
    size_t n_finished;
    bool cancelled;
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

static void poll_links(struct progress *progress, int64_t until_ns, int cancel_fd) {
    size_t n = progress->n_started;
    for (size_t i = 0; i < n; i++)
        progress->fds[i] = resp_link_pollfd(&progress->links[i]);
    progress->fds[n] = (struct pollfd){.fd = cancel_fd, .events = POLLIN};
    if (poll(progress->fds, n + 1, clock_poll_ms(clock_now_ns(), until_ns)) <= 0) return;

    for (size_t i = 0; i < n; i++)
        if (progress->fds[i].revents) resp_link_process(&progress->links[i]);
    progress->cancelled = progress->fds[n].revents != 0;
}

static void run(struct progress *progress, struct deadline deadline) {
    const struct redis_race *race = progress->race;
    int64_t now = clock_now_ns();
    int64_t stagger_ns = min_i64(STAGGER_NS, (deadline.at_ns - now) / (2 * (int64_t)race->n_hosts));
    int64_t slow_at_ns = now;

    do {
        bool can_start = progress->n_started < race->n_hosts;
        if (can_start && (progress->n_open < race->n_wanted || now >= slow_at_ns)) {
            start_next(progress);
            slow_at_ns = now + stagger_ns;
        } else if (progress->n_open == progress->n_finished) {
            return;
        } else if (!can_start && progress->n_finished == 0) {
            poll_links(progress, deadline.at_ns, deadline.cancel_fd);
            slow_at_ns = clock_now_ns() + stagger_ns;
        } else if (now < slow_at_ns) {
            poll_links(progress, min_i64(slow_at_ns, deadline.at_ns), deadline.cancel_fd);
        } else {
            return;
        }

        count_links(progress);
        now = clock_now_ns();
    } while (progress->n_finished < race->n_wanted && now < deadline.at_ns && !progress->cancelled);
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

    const char *servers = progress->race->role == RESP_SENTINEL ? "sentinels" : "servers";
    error_all_failed(error, &cause, progress->n_started, servers);
}

struct resp_link *redis_race_run(const struct redis_race *race, struct deadline deadline,
                                 pawl_error *error) {
    struct progress progress = {
        .race = race,
        .links = calloc(race->n_hosts, sizeof *progress.links),
        .fds = calloc(race->n_hosts + 1, sizeof *progress.fds),
    };
    int64_t start_ns = clock_now_ns();
    if (progress.links && progress.fds) run(&progress, deadline);
    close_losers(&progress, clock_now_ns() - start_ns);
    free(progress.fds);
    if (progress.n_finished) return progress.links;

    if (progress.n_started == 0)
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    else if (progress.cancelled)
        error_set(error, PAWL_ECANCELLED, progress.links->name, "cancelled while connecting to %s",
                  progress.links->name);
    else
        report_failures(&progress, error);
    free(progress.links);
    return NULL;
}
