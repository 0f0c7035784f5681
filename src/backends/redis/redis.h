/* redis.h: what the files of the Redis backend share. Reading order: acquire.lua, release.lua,
 * backend.c, notify.c, conn.c, conn.c.
 *
 * A lock is one key, set only where absent, that expires. The scripts beside this file decide
 * everything inside the server; the C code sends one of them and reads the answer. */
#ifndef PAWL_BACKENDS_REDIS_REDIS_H
#define PAWL_BACKENDS_REDIS_REDIS_H
#include "net/resp/config.h"
#include "net/resp/conn.h"
#include "net/resp/script.h"
#include <stdatomic.h>

#define LOOK_MS 5000 /* no waiter looks away for longer, whatever the server said */
#define RANK_MS 100  /* and each place in the queue looks that much later than the one before */
/* how often a foreign holder is asked about, or everybody where nothing can be pushed */
#define POLL_MS 75
#define GRANT_CHARS 65 /* token(16) ':' owner(48): what a grant is known by */

struct notifier;
struct watch;
struct backend {
    struct resp_config place;
    /* 16 hex characters: the first of every owner value, and the hub's channel */
    char client_id[17];
    struct notifier *notifier; /* NULL: not open */
    /* which server the last session was made to (a hash of its run id); the hub must agree */
    _Atomic uint64_t dialled;
    atomic_int kick_fd;   /* wakes the hub when it does not; -1: there was no hub yet */
    atomic_bool kicked;   /* kick_fd is readable */
    atomic_bool remarked; /* that waiting is slow for want of a right */
};

struct backend_conn {
    struct backend *backend;
    struct resp_conn wire;
    /* the key that counts tokens: prefix "%n:" run id of the server */
    char count[RESP_PREFIX_MAX + 48];
    size_t count_length;
    /* so long takes need not look whether the server is still what it was */
    int64_t known_until_ns;
    bool renewed; /* the first renewal carries the script's text: NOSCRIPT would cost a second round
                   * trip of little time
                   */
    struct watch *watch; /* NULL without sentinels */
};

/* backend.c: one script call with the EVAL fall-back. `a` holds keys and arguments behind its first
 * three places, which are filled here. YES: *ret is a reply, and no error. */
enum op_result call_script(struct backend_conn *s, const struct resp_script *script,
                           struct resp_args *a, int keys, struct deadline deadline,
                           redisReply **ret, pawl_error *error);

/* admin.c */
enum op_result redis_records(struct backend_conn *s, const char *name, lock_record_fn *each,
                             void *data, struct deadline deadline, pawl_error *error);
enum op_result redis_tokens(struct backend_conn *s, bool advance, uint64_t to,
                            struct deadline deadline, struct token_info *ret, pawl_error *error);

/* doctor.c */
enum op_result redis_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                            struct deadline deadline, pawl_error *error);

/* notify.c */

/* A session was made to the server with that run id: a hub that listens to another one closes
 * itself. */
void notifier_agree(struct backend *backend, const char *run_id);
enum op_result notify_open(struct backend *backend, struct deadline deadline, pawl_error *error);
int notify_fd(struct backend *backend);
enum op_result notify_read(struct backend *backend, notify_wake_fn *wake, void *data,
                           pawl_error *error);
void notify_close(struct backend *backend, bool forked);
#endif
