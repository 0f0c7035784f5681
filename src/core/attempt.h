/* Decides when to retry an acquisition or its cleanup, and when to give up. These functions do no
 * I/O and read no clock.
 *
 * Every acquisition starts as a try. It has the request timeout to connect and get a first reply,
 * and repeats a request whose reply was lost. The caller's wait only adds to that: it is the time
 * to wait for a holder, or for a service that is down.
 * With a wait of 100 ms:
 *
 *     the service                       result
 *     grants the lock after 300 ms      PAWL_OK after 300 ms
 *     replies "busy" after 300 ms       PAWL_ETIMEOUT after 300 ms
 *     replies "busy" after 1 ms         PAWL_ETIMEOUT after 100 ms
 *     refuses each connection           PAWL_EUNREACHABLE after 100 ms
 *     is silent                         PAWL_EUNREACHABLE after 5 s
 *
 * An acquisition without a timeout also waits for a slow connection. See pool.h. */
#ifndef PAWL_CORE_ATTEMPT_H
#define PAWL_CORE_ATTEMPT_H
#include <stdbool.h>
#include <stdint.h>

/* Limits consecutive failed requests of an operation that has no timeout of its own. */
#define MAX_ATTEMPTS 5
#define MAX_LATE_GRANTS 3 /* after this many, the ttl is reported as too short */

/* A request without a reply for this long suggests that the service is silent. If the wait ends
 * during a younger request, the lock reports the result of the previous one. */
#define UNRESPONSIVE_MS 1000

enum attempt_phase {
    ATTEMPT_QUEUED,    /* has not passed the local queue */
    ATTEMPT_ACTIVE,    /* sends acquire requests */
    ATTEMPT_RESTARTING /* cleans up, and then continues with a new owner ID */
};

/* What the most recent requests have shown about the service. */
enum __attribute__((packed)) service_health {
    SERVICE_UP,      /* the last request got its reply, or none has ended yet */
    SERVICE_FAILING, /* the last request failed, but even a try would repeat it */
    SERVICE_DOWN     /* a try would have given up after these failures */
};

struct attempt {
    int64_t started_ns;
    int64_t wait_deadline_ns; /* INT64_MAX for a try and for an unlimited wait */
    int64_t deadline_ns;      /* when to give up the acquisition, or later the release */
    int64_t retry_at_ns;
    int64_t last_sent_ns;
    int64_t first_busy_ns;
    int64_t busy_ns;            /* when the lock was last known to be busy */
    int64_t denied_ns;          /* the first denial since then, or 0 */
    int64_t in_flight_until_ns; /* an indeterminate acquire may arrive until this time */
    enum attempt_phase phase;
    int backoff_ms;
    int late_ms;         /* latency of the last late grant */
    uint8_t late_grants; /* grants that had expired when they arrived */
    uint8_t ties;        /* replies that nobody has won the lock */
    uint8_t failures;    /* consecutive failed requests, up to MAX_ATTEMPTS */
    uint8_t logins;      /* consecutive retries for a new password; see login.h */
    enum service_health health;

    /* What the caller has asked for. */
    bool is_try : 1;
    bool ignores_holder : 1; /* it does not need to know who holds a busy lock */

    /* What has happened so far. Each of these can be set without the others. */
    bool was_blocked : 1;   /* another lock of this client was ahead */
    bool saw_busy : 1;      /* the service has replied "busy" at least once */
    bool must_poll : 1;     /* no connection is available for waiting */
    bool needs_cleanup : 1; /* the service may have a grant or queue entry for this attempt */
    bool indeterminate : 1; /* the outcome of some request is unknown */
    bool was_sent : 1;      /* the current acquire, poll or release has been sent before */
};

enum attempt_failure {
    FAILURE_STALE_CONN, /* a reused connection was closed, which says nothing about the service */
    FAILURE_REFUSED,    /* the request was not sent, or the service declined it */
    FAILURE_TRANSIENT   /* the reply was lost, or another server may succeed */
};

void attempt_init(struct attempt *attempt, int64_t wait_ms, int64_t now_ns);

/* Starts ATTEMPT_ACTIVE. The service has at least `timeout_ns` for its first reply. */
void attempt_activate(struct attempt *attempt, int64_t timeout_ns, int64_t now_ns);

/* Returns whether the caller does not wait for a holder, or no longer. */
bool attempt_wait_is_over(const struct attempt *attempt, int64_t now_ns);

/* Returns whether a retry can overcome an error. Credentials that have worked during this wait may
 * be rotating, so their denial counts as an outage for a limited time. */
bool attempt_note_error(struct attempt *attempt, int code, int64_t now_ns);

/* Postpones the deadline for the first reply. */
void attempt_extend(struct attempt *attempt, int64_t deadline_ns);

/* The following functions record a result. They return true and set retry_at_ns to continue. */
bool attempt_retry_busy(struct attempt *attempt, int64_t delay_ms, int64_t now_ns);
bool attempt_retry_tie(struct attempt *attempt, int64_t delay_ms, int64_t now_ns);
bool attempt_retry_failure(struct attempt *attempt, enum attempt_failure failure, int64_t now_ns);
bool attempt_retry_late_grant(struct attempt *attempt, int64_t now_ns);

/* `completed` means that the service processed the release or cancellation. `expired` means that
 * any remaining grant must have expired. */
bool attempt_retry_cleanup(struct attempt *attempt, bool completed, bool expired, int64_t now_ns);
void attempt_start_cleanup(struct attempt *attempt, int64_t now_ns);
#endif
