/* The options and the state of a torture run. */
#ifndef PAWL_LAB_TORTURE_STATE_H
#define PAWL_LAB_TORTURE_STATE_H
#include "lab/harness/worker.h"
#include "lab/history/history.h"
#include "lab/torture/cluster.h"
#include "lab/torture/torture.h"

enum workload {
    WORKLOAD_LOCKS,
    WORKLOAD_SLOTS,
    WORKLOAD_READERS,
    WORKLOAD_SETS,
    WORKLOAD_BANK,
    WORKLOADS
};

struct torture_options {
    const struct torture_target *target;
    enum workload workload;
    double minutes;
    int64_t seed;
    int64_t rtt_ns;
    int64_t hold_ns;
    int callers; /* workers per client */
    int slots;   /* per semaphore, or 0 for other workloads */
    bool schedule;
    bool json;
    bool guard_on_service;
    bool unguarded;        /* --guard none */
    const char *isolation; /* of the bank workload, such as "read-committed" */
    const char *save;
};

enum worker_state { IDLE, ACQUIRING, HOLDING, WRITING, RELEASING };

/* A caller that holds at most one lock at a time. */
struct torture_worker {
    struct worker *thread;
    char name[40];
    uint64_t random;
    enum worker_state state;
    int64_t due_ns;
    int64_t requested_ns;
    int64_t last_grant_ns;
    struct history_event hold;     /* its type is HISTORY_HOLD only while the lock is held */
    struct worker_request acquire; /* the last one */
    struct worker_reply grant;
    char lock[WORKER_NAME_SIZE]; /* the first name, or the slot */
};

/* A process with one pawl client. */
struct torture_client {
    struct worker threads[WORKER_MAX_GROUP];
    struct torture_worker *workers; /* one for each thread */
    struct worker_config config;
    char name[24];
    char url[512];
    char guard[256];
    int incarnation;
    int64_t stopped_until_ns; /* 0: not paused */
};

enum pause_state { NOT_PAUSED, PAUSED, PAUSED_UNTIL_RESTART };

struct torture_run {
    const struct torture_options *options;
    char dir[64];
    char file[96];
    struct server servers[TORTURE_SERVERS];
    struct proxy *proxies[TORTURE_SERVERS];
    struct proxy *reliable_proxies[TORTURE_SERVERS]; /* add only latency; NULL without --rtt */
    int64_t heal_ns[TORTURE_SERVERS][FAULT_KINDS];   /* end of each active fault, or 0 */
    enum pause_state pauses[TORTURE_SERVERS];
    struct torture_client clients[TORTURE_CLIENTS];
    struct torture_worker workers[TORTURE_CLIENTS * WORKER_MAX_GROUP];
    int n_workers;
    uint64_t crashes; /* clients that exited without being killed */
    struct cluster_faults cluster;
    struct failover failover;
    uint64_t leaked; /* locks that stayed busy after all workers had released theirs */
    bool draining;   /* workers start no further acquisitions */
    struct fault *faults;
    int n_faults;
    int next_fault;
    int fault_counts[FAULT_KINDS];
    int64_t began_ns;
    int64_t recovery_ns; /* when the time was up and all faults had ended, or 0 */
    struct history *history;
    FILE *save;
    struct history_event *holds; /* a copy of the holds, used to classify overlaps */
    int n_holds;
    uint64_t grants;
    uint64_t busy;
    uint64_t failed;
    uint64_t lost;
    uint64_t accepted;
    uint64_t refused;
    uint64_t indeterminate;
    char last_failure[300];
};

int64_t torture_length_ms(const struct torture_options *options);

/* Returns whether the worker has acquired a lock since run->recovery_ns. */
bool torture_has_recovered(const struct torture_run *run, const struct torture_worker *worker);

/* Counts the workers that have not recovered. */
uint64_t torture_count_stuck(const struct torture_run *run);

/* Checks the recorded history and prints the result. Returns LAB_OK or LAB_VIOLATION. */
int torture_check(struct torture_run *run);
#endif
