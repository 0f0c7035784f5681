/* Records library events and timer delays. The observer runs in the library's thread and must not
 * block, so it only saves messages for the supervisor to print. */
#include "cli/supervisor/supervisor.h"
#include "os/clock.h"
#include <pthread.h>
#include <stdio.h>
#include <string.h>

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static char last_error[512];
static char warning[512];
static bool granted;
static int renewal_failures;

void events_observe(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    pthread_mutex_lock(&mutex);

    switch (event->type) {
    case PAWL_EVENT_GRANTED:
        granted = true;
        *last_error = 0;
        break;
    case PAWL_EVENT_RELEASED:
        granted = false;
        break;
    case PAWL_EVENT_DEGRADED:
        renewal_failures += granted;
        snprintf(last_error, sizeof last_error, "%s", event->message);
        break;
    case PAWL_EVENT_RECOVERED:
        if (granted && renewal_failures == 1)
            snprintf(warning, sizeof warning, RENEWAL_RECOVERED_FORMAT, last_error);
        *last_error = 0;
        break;
    case PAWL_EVENT_WARNING:
        snprintf(warning, sizeof warning, "%s", event->message);
        break;
    default:
        break;
    }
    pthread_mutex_unlock(&mutex);
}

void events_last_error(char *ret, size_t size) {
    pthread_mutex_lock(&mutex);
    snprintf(ret, size, "%s", last_error);
    pthread_mutex_unlock(&mutex);
}

void events_report_warning(const struct supervisor *self) {
    char text[sizeof warning];
    pthread_mutex_lock(&mutex);
    memcpy(text, warning, sizeof text);
    *warning = 0;
    self->shared->result.renewal_failures = renewal_failures;
    pthread_mutex_unlock(&mutex);

    if (*text) report_warning(self->run, text);
}

void events_report(struct supervisor *self) {
    char text[sizeof last_error];
    events_report_warning(self);
    events_last_error(text, sizeof text);

    if (*text && !self->error_reported)
        report_progress(self->run, "renewals are failing: %s", text);
    if (!*text && self->error_reported) report_progress(self->run, "renewals have recovered");
    self->error_reported = *text;
}

/* All signals are blocked, so a pending SIGCONT shows that this process was stopped. That delay is
 * recorded separately, because it does not indicate an overloaded machine. */
void events_record_timer_delay(const struct supervisor *self) {
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGCONT);
    bool was_stopped = sigtimedwait(&set, NULL, &(struct timespec){0}) == SIGCONT;

    int64_t *longest_ms =
        was_stopped ? &self->shared->result.stopped_ms : &self->shared->result.timer_delay_ms;
    int64_t timer_delay_ms = (clock_now_ns() - self->armed_ns) / NS_PER_MS;
    if (timer_delay_ms > *longest_ms) *longest_ms = timer_delay_ms;
}
