/* The job of the bank workload. It is careless on purpose: it continues after a rejected write, and
 * for a moment after SIGTERM. */
#include "lab/harness/command.h"
#include "lab/torture/bank.h"
#include "pawl_fence.h"
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <libpq-fe.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define SQLSTATE_SERIALIZATION_FAILURE "40001"

enum { TRANSFERS_AFTER_SIGTERM = 20, TRANSFER_INTERVAL_MS = 1, MAX_AMOUNT = 100 };

struct job {
    struct bank_shared *shared;
    struct bank_job_status *status;
    PGconn *conn;
    int64_t token;
    char prologue[1024]; /* the first statements of each transaction */
    uint64_t random;
    int64_t balances[BANK_MERCHANTS];
};

static volatile sig_atomic_t terminating;

static void on_sigterm(int signal) {
    terminating = signal;
}

struct bank_shared *bank_map(const char *path) {
    struct bank_shared *shared = MAP_FAILED;
    int fd = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);

    if (fd >= 0 && posix_fallocate(fd, 0, sizeof *shared) == 0)
        shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (shared == MAP_FAILED) exit(lab_error("cannot map %s: %s", path, strerror(errno)));

    close(fd);
    return shared;
}

static void write_prologue(struct job *job) {
    pawl_grant grant = PAWL_GRANT_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    char **statements;

    snprintf(job->prologue, sizeof job->prologue, "SET TRANSACTION ISOLATION LEVEL %s;",
             job->shared->isolation);
    if (!job->shared->is_fenced) return;

    grant.lock = "bank";
    grant.token = job->token;
    grant.service = getenv("PAWL_SERVICE");
    if (pawl_fence_sql("postgresql", &grant, &statements, &error))
        exit(lab_error("%s", error.message));

    for (char **statement = statements; *statement; statement++) {
        size_t used = strlen(job->prologue);
        snprintf(job->prologue + used, sizeof job->prologue - used, "%s;", *statement);
    }
    pawl_fence_free(statements);
}

static bool connect_and_load(struct job *job) {
    char url[96];
    snprintf(url, sizeof url, "postgresql://teller@127.0.0.1:%d/postgres",
             job->shared->database_port);
    PQfinish(job->conn);
    job->conn = PQconnectdb(url);

    PGresult *rows = PQexec(job->conn, "SELECT balance FROM account ORDER BY id");
    bool loaded = PQntuples(rows) == BANK_ACCOUNTS;
    for (int i = 0; loaded && i < BANK_MERCHANTS; i++)
        job->balances[i] = strtoll(PQgetvalue(rows, i, 0), NULL, 10);
    PQclear(rows);
    return loaded;
}

static int draw_below(struct job *job, int limit) {
    return (int)(torture_random(&job->random) % (uint64_t)limit);
}

/* Returns false if the outcome is unknown; the cached balances are then invalid. */
static bool transfer(struct job *job) {
    int merchant = draw_below(job, BANK_MERCHANTS);
    int customer = BANK_MERCHANTS + draw_below(job, BANK_ACCOUNTS - BANK_MERCHANTS);
    int amount = 1 + draw_below(job, MAX_AMOUNT);
    bool stale = job->token < job->shared->newest_token;

    /* One query string is one transaction, so a paused job leaves none open to block the seal. */
    char sql[sizeof job->prologue + 192];
    snprintf(sql, sizeof sql,
             "%sUPDATE account SET balance = balance - %d WHERE id = %d;"
             "UPDATE account SET balance = %" PRId64 " WHERE id = %d",
             job->prologue, amount, customer, job->balances[merchant] + amount, merchant);
    PGresult *result = PQexec(job->conn, sql);
    const char *sqlstate = PQresultErrorField(result, PG_DIAG_SQLSTATE);
    bool committed = PQresultStatus(result) == PGRES_COMMAND_OK;
    bool rejected = pawl_fence_classify(PQresultErrorMessage(result), NULL) == PAWL_GSTALE;
    bool must_retry = sqlstate && strcmp(sqlstate, SQLSTATE_SERIALIZATION_FAILURE) == 0;
    PQclear(result);
    if (must_retry) return true;

    if (committed) {
        job->balances[merchant] += amount;
        job->shared->committed++;
        job->shared->stale_accepted += stale;
    } else if (rejected) {
        job->shared->stale_rejected++;
    } else {
        lab_error("transfer failed: %s", PQerrorMessage(job->conn));
        return false;
    }
    job->status->attempts++;
    return true;
}

int bank_job_main(int argc, char **argv) {
    struct job job = {0};
    const char *token = getenv("PAWL_TOKEN");
    int64_t host;
    if (argc != 3 || !lab_parse_int(argv[2], 0, BANK_HOSTS - 1, &host) || !token ||
        !lab_parse_int(token, 1, INT64_MAX, &job.token))
        return lab_error("bank-job is internal; use pawl-lab torture --workload bank");

    job.random = (uint64_t)job.token;
    job.shared = bank_map(argv[1]);
    job.status = &job.shared->jobs[host];
    write_prologue(&job);
    signal(SIGTERM, on_sigterm);

    /* The controller starts the next job only after this one runs, so there is no race here. */
    if (job.token > job.shared->newest_token)
        job.shared->newest_token = job.token;
    else
        job.shared->token_regressions++;
    job.status->supervisor_pid = getppid();
    job.status->pid = getpid();

    bool loaded = false;
    for (int remaining = TRANSFERS_AFTER_SIGTERM; remaining > 0;) {
        loaded = loaded ? transfer(&job) : connect_and_load(&job);
        poll(NULL, 0, TRANSFER_INTERVAL_MS);
        if (terminating) remaining--;
    }
    PQfinish(job.conn);
    return LAB_OK;
}
