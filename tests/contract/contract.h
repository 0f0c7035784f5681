/* contract.h: one suite for every backend, through `struct backend_ops` alone.
 *
 * A fixture says where a service is and how its time passes. A party is one client of it with one
 * attempt: a backend opened from the URL, a session, a claim, and perhaps a grant. Everything that
 * a test made is taken down behind it. */
#ifndef PAWL_TESTS_CONTRACT_CONTRACT_H
#define PAWL_TESTS_CONTRACT_CONTRACT_H
#include "backend.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

struct fixture {
    const char *name, *scheme;
    /* Starts what is needed, once. The reason if this machine cannot: the suite is skipped; else
     * NULL. */
    const char *(*start)(void);
    void (*stop)(void);
    /* the same for all parties of a case, a new place for the next (contract_case_number) */
    const char *(*url)(void);
    void (*pass_ms)(int64_t ms);                                   /* the service's time goes on */
    const struct backend_ops *(*wrap)(const struct backend_ops *); /* NULL: as it is */
    void (*settle)(int waiting); /* NULL, or waits until so many waits have reached the service */
};
extern const struct fixture fixtures[]; /* ended by one without a name */

#define TTL_MS 60000

struct contender {
    struct contender *next;
    struct backend *backend;
    bool own_backend, notifier;
    struct backend_conn *conn;
    struct lock_request request;
    struct backend_lease lease;
    struct lock_grant grant;
    struct lock_busy_info busy;
    bool held;
    int woken; /* told through the hub */
    char name[520], holder_info[64];
};

struct suite {
    const struct fixture *fixture;
    const struct backend_ops *backend;
    struct contender *parties;
};

/* A party with a client of its own; or one more of the client of `other`. */
struct contender *contender_new(struct suite *, const char *name);
struct contender *contender_beside(struct suite *, struct contender *other, const char *name);
void contender_shared(struct contender *);
void contender_ttl(struct contender *, int64_t ttl_ms);
void contender_new_owner(struct contender *); /* a new attempt */

/* Questions; `queue` opens the hub first. They fail the test on UNKNOWN or FAULT. */
bool contender_acquire(struct suite *, struct contender *, bool queue);
/* Queues and asks again whenever told to, or when it is time, for at most 10 s. */
bool contender_await(struct suite *, struct contender *);
bool contender_cancel(struct suite *, struct contender *); /* whether anything was there */
bool contender_release(struct suite *, struct contender *);
bool contender_renew(struct suite *, struct contender *);
bool contender_verify(struct suite *, struct contender *);
/* How many records there are of the name; the last one's fields are copied. */
int contender_records(struct suite *, struct contender *, const char *name,
                      struct lock_record *ret_last);
/* Gives the party's hub what came; waits for it until at_ns. */
void contender_hear(struct suite *, struct contender *, int64_t at_ns);
void contender_hear_all(struct suite *); /* until nothing more comes */
/* ends all that it has, without a word to the service */
void contender_gone(struct suite *, struct contender *);

struct deadline soon(void); /* 10 s from now */
struct backend *open_url(struct suite *, const char *url);

/* What a service must have to owe a case. */
enum {
    ALWAYS = 0,
    OWNERS = 1,    /* it knows the owner of a grant, so that a repeat or a forgery can be told */
    TTL = 2,       /* grants end by themselves */
    LOCK_LIFE = 4, /* each grant is renewed by itself */
    SHARED = 8,
    NOT_SHARED = 16,
    FIFO = 32,
    NOTIFIER = 64,
    DESCRIPTORS = 128, /* a grant is kept by descriptors */
    SERVERS = 256,     /* it is reached over a network */
    BREAKABLE = 512    /* supports pawl_break */
};
struct contract_case {
    const char *name;
    CMUnitTestFunction function;
    unsigned needs;
};
/* The cases, one list a file, ended by one without a name. A suite is the state of each. */
#define CASE(function, needs)                                                                      \
    { #function, function, needs }
extern int contract_case_number;
int case_setup(void **state);
int case_teardown(void **state);
extern const struct contract_case basic_cases[], wait_cases[], limit_cases[];
extern const struct contract_case call_cases[], argument_cases[], event_cases[], process_cases[],
    away_cases[];
extern const struct contract_case loss_cases[];
/* What this program runs: backend_suite.c, or calls.c. */
extern const struct contract_case *const contract_lists[];
void contract_prepare(struct suite *, const char *module);
#endif
