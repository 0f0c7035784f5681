#include "core/login.h"
#include "core/query.h"

#define ANSWER_TIMEOUT_MS 2000

/* The first retry can share a login that began with the old password, so a second one is
 * allowed. */
#define MAX_RETRIES 2

bool login_report(pawl_client *client, int code) {
    if (code != PAWL_EDENIED || !client->service.url->password_source.current ||
        client->state != CLIENT_OPEN)
        return false;

    event_queue_post(&client->events, &client->login.events, PAWL_EVENT_DENIED);
    return true;
}

int64_t login_retry_ns(pawl_client *client, int code, uint8_t *denials) {
    if (!login_report(client, code) || *denials == MAX_RETRIES) return 0;

    ++*denials;
    client->login.has_waiters = true;
    return clock_after_ms(clock_now_ns(), ANSWER_TIMEOUT_MS);
}

void login_resume(pawl_client *client) {
    client->login.n_answers++;
    if (!client->login.has_waiters) return;

    client->login.has_waiters = false;
    list_for_each (lock, &client->locks, link) {
        if (lock->state != LOCK_PENDING || !lock->attempt.logins) continue;
        lock->attempt.retry_at_ns = clock_now_ns();
        lock_wake(lock);
    }
    list_for_each (query, &client->queries, link) {
        if (!query->logins) continue;
        query->retry_at_ns = 0;
        scheduler_wake(&client->scheduler, &query->task);
    }
}
