/* Runs one client in virtual time, and records what the service and the application see of it.
 *
 * An entry of the transcript is a time in seconds, rounded to a tenth, and what happened then:
 *
 *     10.0: renew a, a renewed
 *
 * A request ("renew a") is recorded when it reaches the service, and an event ("a renewed") when
 * the observer gets it. A round trip takes 2 ms, and every random delay has its maximum. */
#ifndef PAWL_TESTS_SIM_TRANSCRIPT_H
#define PAWL_TESTS_SIM_TRANSCRIPT_H
#include "pawl.h"
#include "tests/c/lib/fault.h"
#include "tests/c/sim/scheduler.h"

#define TTL_MS 30000

enum story_service { OWN_LEASES, SHARED_LEASES, SESSIONS };

struct story {
    const char *rule;
    enum story_service service;
    void (*run)(void);
};

/* Replaces the service's handling of one request. `serve` is the usual handling. */
typedef void reply_fn(call_submit_fn *serve, struct backend_conn *, struct call *);

extern pawl_client *recorded;
extern pawl_client *rival; /* Has no network in between, and is not recorded. */
extern struct host client_host;
extern struct fault *network;
extern struct lock_ops client_ops; /* of `recorded`; a story may add optional operations */
extern int64_t rtt_ms;
extern int64_t connect_ms; /* how long each new connection takes */
extern bool records_watches;
extern char last_message[512]; /* of the latest event that had one */

/* Makes `reply` handle the next `count` requests of a kind, such as "renew". For "send acquire",
 * "send release", "send renew" and "send ping", it does so before they leave the client. */
void script(const char *request, int count, reply_fn *reply);
void note(const char *format, ...) __attribute__((format(printf, 1, 2)));
void forget_entries(void);
void replace_entries_by_count(const char *text);
const char *code_name(int code);

/* Fails the story unless the entries since the last call are exactly these. */
#define expect(...) expect_entries(__LINE__, (const char *[]){__VA_ARGS__, NULL})
void expect_entries(int line, const char *const entries[]);

/* Prints TAP, and returns the exit status. */
int run_stories(const struct story stories[], size_t n);
#endif
