/* A lock client in a child process, which executes requests and can be paused or killed.
 * It locks with pawl or with a naive recipe, and writes to a resource with or without a guard. */
#ifndef PAWL_LAB_HARNESS_WORKER_H
#define PAWL_LAB_HARNESS_WORKER_H
#include "lab/naive/naive.h"
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

enum { WORKER_MAX_GROUP = 128, WORKER_MAX_NAMES = 3, WORKER_NAME_SIZE = 24 };

enum worker_op {
    WORKER_ACQUIRE,
    WORKER_CHECK, /* checks that the lock is held; always succeeds for a naive lock */
    WORKER_WRITE, /* writes without checking the lock */
    WORKER_RELEASE,
    WORKER_VANISH /* exits without sending FIN or RST, as if the host had lost power */
};

struct worker_request {
    enum worker_op op;
    int64_t wait_ms;             /* timeout of WORKER_ACQUIRE */
    char lock[WORKER_NAME_SIZE]; /* empty for the default lock of the worker_config */
    char data[64];               /* value for WORKER_WRITE */

    /* As in pawl_acquire_options. */
    bool shared;
    int slots;
    int n_also;
    char also[WORKER_MAX_NAMES - 1][WORKER_NAME_SIZE];
};

struct worker_reply {
    int code; /* a pawl or guard result code */
    int64_t token;
    int64_t also_tokens[WORKER_MAX_NAMES - 1];
    int slot;
    int64_t began_ns;
    int64_t done_ns;
    char text[400];
};

struct worker_config {
    const char *name;
    const char *url;
    const struct naive *naive; /* NULL to use pawl */
    int64_t ttl_ms;
    const char *lock;
    const char *guard;     /* guard URL, or NULL */
    int64_t guard_wait_ms; /* 0 for the default */
    const char *file;      /* the resource, if there is no guard */
};

struct worker {
    char name[24];
    pid_t pid; /* 0: not running */
    int sock;
    struct worker_shared *shared;
};

/* Forks the worker, which gets its own copy of `config`. Exits on failure. */
void worker_start(struct worker *worker, const struct worker_config *config);

/* Like worker_start, for n workers that are threads of one process and share one pawl client. Every
 * second one uses the async API. A signal affects all of them. End them with worker_destroy_group.
 */
void worker_start_group(struct worker workers[], int n, const struct worker_config *config);

void worker_send(struct worker *worker, const struct worker_request *request);

/* Waits for a reply. Returns false after `ms` or if the worker has exited. */
bool worker_receive(struct worker *worker, int64_t ms, struct worker_reply *ret);

/* Returns the time at which the worker's lease expired locally or the worker detected a loss.
 * Returns INT64_MAX if neither has happened. */
int64_t worker_hold_end(const struct worker *worker, int64_t now_ns);

/* Sends a signal. After SIGKILL, it also reaps the process. */
void worker_signal(struct worker *worker, int signal);

/* Kills the worker and frees its resources. */
void worker_destroy(struct worker *worker);
void worker_destroy_group(struct worker workers[], int n);
#endif
