/* Describes the current holder of a lock. While the supervisor waits for the lock, a thread
 * inspects it periodically and publishes the status text for the frontend. With -v, the thread also
 * logs when the service becomes unreachable and when it recovers. */
#include "cli/common/listing.h"
#include "cli/common/lock_name.h"
#include "cli/supervisor/supervisor.h"
#include "os/clock.h"
#include "os/poller.h"
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum {
    FIRST_UPDATE_MS = 1900, /* just before the frontend shows the first status */
    INSPECT_TIMEOUT_MS = 500,
    POLL_INTERVAL_MS = 500,
    OUTAGE_LOG_INTERVAL_MS = 10000
};

struct progress {
    pawl_client *client;
    const struct run_options *options;
    struct run *run; /* only for the thread */
    int stop_fd;
    pthread_t thread;
    int64_t own_pid;  /* -1 after the wait */
    int64_t position; /* position in the queue, or 0 if unknown */
    char holder[500]; /* describes the first holder */
    int holders;
    int64_t start_ns;
    int64_t outage_logged_ns; /* when the last outage was logged */
    bool in_outage;
};

static const char *ordinal_suffix(int64_t n) {
    if (n % 100 / 10 == 1) return "th";
    if (n % 10 == 1) return "st";
    if (n % 10 == 2) return "nd";
    if (n % 10 == 3) return "rd";
    return "th";
}

static void collect_entry(struct progress *progress, const pawl_entry *entry) {
    if (!entry->held && entry->pid == progress->own_pid && entry->position)
        progress->position = entry->position;

    /* A set holds its earlier names while it waits. This process must not be shown as the holder
     * that it is waiting for. */
    if (progress->options->also.count && entry->pid == progress->own_pid) return;
    if (entry->position || progress->holders++) return;

    char left[FORMAT_SIZE] = "";
    if (!entry->pid && entry->remaining_ms > 0)
        snprintf(left, sizeof left, " (%lld s left)", (long long)entry->remaining_ms / 1000);
    snprintf(progress->holder, sizeof progress->holder, "held by %.450s%s",
             listing_describe(entry, true).text, left);
}

static int find_turn(const pawl_entry *entry, void *data) {
    struct progress *progress = data;
    if (entry->pid == progress->own_pid) progress->position = entry->position + 1;
    return 0;
}

/* Reads only the queue, because listing each holder would take one request per slot. */
static int inspect_semaphore(struct progress *progress, pawl_error *error) {
    const struct run_options *options = progress->options;
    char buffer[PATH_MAX];

    snprintf(progress->holder, sizeof progress->holder, "all %d slots are held",
             (int)options->slots);
    return pawl_inspect(progress->client, lock_name_of_slot(options->name, 0, buffer),
                        INSPECT_TIMEOUT_MS, find_turn, progress, error);
}

static int inspect_name(struct progress *progress, const char *name, pawl_error *error) {
    struct listing lock = {0};
    int code = listing_fetch(progress->client, name, INSPECT_TIMEOUT_MS, &lock, error);
    for (size_t i = 0; i < lock.count; i++)
        collect_entry(progress, &lock.entries[i]);
    listing_free(&lock);

    size_t used = strlen(progress->holder);
    if (used && progress->options->also.count)
        snprintf(progress->holder + used, sizeof progress->holder - used, " ('%.60s')", name);
    return code;
}

/* Inspects the names until it finds one that another process holds. */
static int inspect_holders(struct progress *progress, pawl_error *error) {
    const struct run_options *options = progress->options;
    int code = PAWL_OK;
    if (options->slots > 1) return inspect_semaphore(progress, error);

    for (int i = 0; !code && !progress->holders && i < grant_count_names(options); i++) {
        char buffer[PATH_MAX];
        code = inspect_name(progress, grant_name(options, 0, i, buffer), error);
    }
    return code;
}

static void publish_status(struct run_shared *shared, const char *text) {
    atomic_fetch_add(&shared->status_version, 1);
    snprintf(shared->status_text, sizeof shared->status_text, "%s", text);
    atomic_fetch_add(&shared->status_version, 1);
}

/* Updates the status text and returns the delay until the next update. Without a terminal, an
 * unreachable service is reported by log_outage instead. */
static int update_status(struct progress *progress) {
    char text[sizeof progress->run->shared->status_text], position[32] = "", more[32] = "";
    pawl_error error = PAWL_ERROR_INIT;
    progress->position = progress->holders = 0;
    *progress->holder = 0;
    int code = inspect_holders(progress, &error);
    if (code == PAWL_EUNREACHABLE && !report_uses_status_line(progress->run))
        return POLL_INTERVAL_MS;
    if (code) {
        snprintf(text, sizeof text, "%.220s; retrying", error.message);
    } else {
        if (progress->position)
            snprintf(position, sizeof position, "%lld%s in line%s", (long long)progress->position,
                     ordinal_suffix(progress->position), *progress->holder ? ", " : "");
        if (progress->holders > 1)
            snprintf(more, sizeof more, " and %d more", progress->holders - 1);
        snprintf(text, sizeof text, "%s%s%s", position, progress->holder, more);
    }

    publish_status(progress->run->shared, text);
    return report_status_interval_ms(progress->run);
}

/* Returns the name that was busy, or the first slot. The error of a set starts with that name.
 * Returns NULL if a set timed out on free names, so as not to blame the holder of a later one. */
static const char *find_busy_name(const struct run_options *options, const char *message,
                                  char buffer[PATH_MAX]) {
    if (!options->also.count) return options->name;

    for (int i = 0; i < grant_count_names(options); i++) {
        char prefix[PATH_MAX + 8];
        const char *name = grant_name(options, 0, i, buffer);
        snprintf(prefix, sizeof prefix, "'%s': ", name);
        if (strncmp(message, prefix, strlen(prefix)) == 0) return name;
    }
    return NULL;
}

void progress_describe_holder(pawl_client *client, const struct run_options *options,
                              struct run_result *result) {
    char waited[FORMAT_SIZE], buffer[PATH_MAX];
    struct progress progress = {.client = client, .options = options, .own_pid = -1};
    pawl_error error = PAWL_ERROR_INIT;
    const char *name = find_busy_name(options, result->text, buffer);
    if (!name || inspect_name(&progress, name, &error) || !*progress.holder) return;

    format_duration(result->waited_ms, waited, sizeof waited);
    size_t used = strlen(result->text);
    if (options->slots > 1)
        snprintf(result->text + used, sizeof result->text - used, "; slot 1 is %s",
                 progress.holder);
    else if (result->code == PAWL_EBUSY)
        snprintf(result->text, sizeof result->text, "busy, %s", progress.holder);
    else
        snprintf(result->text, sizeof result->text, "waited %s, %s", waited, progress.holder);
}

static int append_successor(const pawl_entry *entry, void *data) {
    struct run_result *result = data;
    size_t used = strlen(result->text);
    if (entry->position || entry->token == result->token) return 0;

    snprintf(result->text + used, sizeof result->text - used, "; now held by %s",
             listing_describe(entry, true).text);
    return 1;
}

void progress_describe_successor(pawl_client *client, const struct run *run) {
    struct run_result *result = &run->shared->result;
    char buffer[PATH_MAX];

    /* A set is skipped, because the lost name may be a later one. This process may then still hold
     * the first name, which is the one inspected here. */
    if (result->lost_reason == PAWL_LOST_REVOKED && !run->options.also.count)
        pawl_inspect(client, grant_name(&run->options, result->slot, 0, buffer), INSPECT_TIMEOUT_MS,
                     append_successor, result, NULL);
}

/* Logs the start and end of an outage. On a terminal, the status line shows the error instead. */
static void log_outage(struct progress *progress) {
    char last_error[512], text[540] = "service available again";
    int64_t now = clock_now_ns();
    if (report_uses_status_line(progress->run)) return;

    events_last_error(last_error, sizeof last_error);
    if (progress->in_outage == (*last_error != 0)) return;
    if (*last_error && progress->outage_logged_ns &&
        now < clock_after_ms(progress->outage_logged_ns, OUTAGE_LOG_INTERVAL_MS))
        return;
    if (*last_error) {
        snprintf(text, sizeof text, "service unavailable: %s", last_error);
        progress->outage_logged_ns = now;
    }

    progress->in_outage = *last_error;
    report_status(progress->run, (now - progress->start_ns) / NS_PER_MS, text);
}

static void *progress_thread(void *data) {
    struct progress *progress = data;
    struct pollfd stop = {.fd = progress->stop_fd, .events = POLLIN};
    int64_t update_ns = clock_after_ms(progress->start_ns, FIRST_UPDATE_MS);
    for (int wait = FIRST_UPDATE_MS; poll(&stop, 1, wait) == 0; wait = POLL_INTERVAL_MS) {
        if (clock_now_ns() >= update_ns) {
            int delay_ms = update_status(progress);
            update_ns = clock_after_ms(clock_now_ns(), delay_ms);
        }
        log_outage(progress);
    }
    return NULL;
}

struct progress *progress_start(pawl_client *client, struct run *run) {
    struct progress *progress = calloc(1, sizeof *progress);
    if (!progress) return NULL;

    *progress = (struct progress){.client = client,
                                  .options = &run->options,
                                  .run = run,
                                  .own_pid = run->frontend,
                                  .start_ns = clock_now_ns()};
    progress->stop_fd = poller_open_wakeup();
    if (progress->stop_fd >= 0 &&
        pthread_create(&progress->thread, NULL, progress_thread, progress) == 0)
        return progress;
    poller_close(&progress->stop_fd);
    free(progress);
    return NULL;
}

void progress_stop(struct progress *progress) {
    if (!progress) return;

    poller_signal(progress->stop_fd);
    pthread_join(progress->thread, NULL);
    poller_close(&progress->stop_fd);
    free(progress);
}
