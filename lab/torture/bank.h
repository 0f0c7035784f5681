/* The bank workload of pawl-lab torture: an end-to-end test of `pawl run --seal`.
 *
 * Jobs move money from customers to merchants in a PostgreSQL table. A job caches the merchants'
 * balances, so only the lock keeps the total constant. The controller (bank.c) pauses, terminates
 * and partitions the jobs (bank_job.c), and restores the database from a dump. */
#ifndef PAWL_LAB_TORTURE_BANK_H
#define PAWL_LAB_TORTURE_BANK_H
#include "lab/torture/state.h"
#include <stdatomic.h>

enum {
    BANK_MERCHANTS = 500, /* accounts 0 .. BANK_MERCHANTS - 1; the others are customers */
    BANK_ACCOUNTS = 1000,
    BANK_HOSTS = 2,
};

struct bank_job_status {
    _Atomic pid_t pid; /* 0 until the job runs */
    _Atomic pid_t supervisor_pid;
    _Atomic int64_t attempts; /* transfers that were committed or rejected */
};

/* A file that the controller and all jobs map into memory. */
struct bank_shared {
    bool is_fenced;
    char isolation[24]; /* in SQL */
    _Atomic int database_port;
    _Atomic int64_t newest_token; /* the highest token of any job that has started */
    _Atomic int64_t token_regressions;
    _Atomic int64_t committed;
    _Atomic int64_t stale_rejected;
    _Atomic int64_t stale_accepted;
    struct bank_job_status jobs[BANK_HOSTS];
};

/* Returns the SQL for a value of --isolation, or NULL if the value is unknown. */
const char *bank_isolation_sql(const char *name);

/* Maps the file, and creates it if necessary. Exits on failure. */
struct bank_shared *bank_map(const char *path);

/* Runs the workload for a struct torture_options. Returns LAB_OK or LAB_VIOLATION, or exits on
 * failure. */
int bank_run(const void *options);

/* The internal subcommand `pawl-lab bank-job FILE HOST`, which the controller runs under the lock.
 */
int bank_job_main(int argc, char **argv);
#endif
