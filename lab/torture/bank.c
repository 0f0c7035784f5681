/* The controller of the bank workload. Two emulated hosts take turns. In each round one holds the
 * lock and suffers a fault, and the other takes over. */
#include "lab/torture/bank.h"
#include "lab/harness/command.h"
#include "lab/harness/sandbox.h"
#include "lab/scenarios/fixture.h"
#include "os/clock.h"
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <jansson.h>
#include <libpq-fe.h>
#include <limits.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    OPENING_BALANCE = 1000000,
    TRANSFERS_PER_TURN = 50,
    TRANSFERS_AFTER_PAUSE = 250,
    STEP_TIMEOUT_MS = 60000,
    RESUME_TIMEOUT_MS = 10000,
    PROGRESS_INTERVAL_MS = 10000,
};

enum bank_fault {
    BANK_PAUSE,
    BANK_TERMINATE,
    BANK_KILL,
    BANK_PARTITION,
    BANK_RESTORE,
    BANK_FAULTS
};

static const char *const fault_names[BANK_FAULTS] = {"pause", "terminate", "kill", "partition",
                                                     "restore"};

struct host {
    int index;
    pid_t pawl_pid; /* 0: `pawl run` is not running */
    struct bank_job_status *job;
    struct proxy *proxies[TORTURE_SERVERS]; /* between this host and the lock service */
};

struct bank {
    const struct torture_options *options;
    const char *directory;
    char shared_path[128];
    char log_path[128];
    struct bank_shared *shared;
    struct server lock_servers[TORTURE_SERVERS];
    struct server separate_database;
    struct server *database; /* the lock server, if that is PostgreSQL */
    struct host hosts[BANK_HOSTS];
    int fault_counts[BANK_FAULTS];
};

/* --- processes --- */

/* Ends the run without a result. sandbox_run stops the remaining processes. */
static _Noreturn void fail(const struct bank *bank, const char *step) {
    if (lab_interrupted) exit(LAB_INTERRUPTED);

    lab_error("bank: cannot %s; the last messages were:", step);
    char command[160];
    snprintf(command, sizeof command, "tail '%s' >&2", bank->log_path);
    if (system(command)) fputs("(none)\n", stderr);
    exit(LAB_FAILED);
}

static pid_t spawn(const struct bank *bank, const char *const argv[]) {
    pid_t pid = fork();
    if (pid < 0) fail(bank, "fork");
    if (pid > 0) return pid;

    int log = open(bank->log_path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    dup2(log, STDOUT_FILENO);
    dup2(log, STDERR_FILENO);
    setsid();
    execvp(argv[0], (char *const *)argv);
    dprintf(STDERR_FILENO, "cannot run %s: %s\n", argv[0], strerror(errno));
    _exit(127);
}

static void run(const struct bank *bank, const char *step, const char *const argv[]) {
    int status;
    if (waitpid(spawn(bank, argv), &status, 0) < 0 || status != 0) fail(bank, step);
}

/* Sleeps between two checks of a condition that the caller has awaited since start_ns. */
static void keep_waiting(const struct bank *bank, int64_t start_ns, const char *step) {
    if (lab_interrupted || clock_now_ns() > clock_after_ms(start_ns, STEP_TIMEOUT_MS))
        fail(bank, step);
    poll(NULL, 0, 5);
}

static void send_signal(pid_t pid, int signal) {
    if (pid > 0) kill(pid, signal);
}

/* --- hosts --- */

static void host_start(struct bank *bank, struct host *host) {
    const struct torture_target *service = bank->options->target;
    for (int i = 0; i < service->servers; i++)
        host->proxies[i] = torture_start_proxy(&bank->lock_servers[i], bank->options->rtt_ns);

    char url[512];
    char ttl[32];
    char index[16];
    char self[PATH_MAX];
    target_lock_url(service, bank->lock_servers, host->proxies, bank->directory, url, sizeof url);
    snprintf(ttl, sizeof ttl, "%" PRId64 "ms", service->ttl_ms);
    snprintf(index, sizeof index, "%d", host->index);
    if (!realpath("/proc/self/exe", self)) fail(bank, "find pawl-lab");

    const char *argv[16] = {fixture_pawl(), "run", "--url", url, "--ttl", ttl};
    int count = 6;
    if (!bank->options->unguarded) {
        argv[count++] = "--seal";
        argv[count++] = bank->database->url;
    }
    const char *job[] = {"bank", "--", self, "bank-job", bank->shared_path, index};
    memcpy(argv + count, job, sizeof job);
    host->pawl_pid = spawn(bank, argv);
}

/* Reaps the process if it is a child of this one, which is a subreaper. */
static bool has_exited(pid_t pid) {
    return pid == 0 || waitpid(pid, NULL, WNOHANG) == pid || kill(pid, 0) != 0;
}

static void host_signal_all(const struct host *host, int signal) {
    send_signal(host->pawl_pid, signal);
    send_signal(host->job->supervisor_pid, signal);
    send_signal(host->job->pid, signal);
}

static void host_stop(struct bank *bank, struct host *host) {
    host_signal_all(host, SIGCONT);
    send_signal(host->pawl_pid, SIGTERM);
    for (int i = 0; i < TORTURE_SERVERS; i++)
        if (host->proxies[i]) proxy_freeze(host->proxies[i], false);

    const pid_t pids[] = {host->pawl_pid, host->job->supervisor_pid, host->job->pid};
    int64_t start = clock_now_ns();
    for (size_t i = 0; i < sizeof pids / sizeof *pids; i++)
        while (!has_exited(pids[i]))
            keep_waiting(bank, start, "stop a job");

    for (int i = 0; i < TORTURE_SERVERS; i++)
        proxy_stop(host->proxies[i]);
    *host->job = (struct bank_job_status){0};
    *host = (struct host){.index = host->index, .job = host->job};
}

/* Waits until the host's job has worked for a while. Restarts `pawl run` if it exits, as a service
 * manager would: on a slow machine a short lease can expire without an injected fault. */
static void host_await_turn(struct bank *bank, struct host *host) {
    for (int64_t start = clock_now_ns(); host->job->attempts < TRANSFERS_PER_TURN;) {
        if (has_exited(host->pawl_pid)) {
            host->pawl_pid = 0;
            host_stop(bank, host);
            host_start(bank, host);
        }
        keep_waiting(bank, start, "hand the lock to the next job");
    }
}

/* The lock service sees the connections close, and the host sees nothing. The job can still reach
 * the database. */
static void host_partition(const struct host *host) {
    for (int i = 0; i < TORTURE_SERVERS && host->proxies[i]; i++) {
        proxy_freeze(host->proxies[i], true);
        proxy_half_open(host->proxies[i]);
    }
}

/* The worst order after a pause: the job runs before pawl's processes can stop it. The job may be
 * dead already, so the wait has a timeout. */
static void host_resume_job(const struct host *host) {
    int64_t target = host->job->attempts + TRANSFERS_AFTER_PAUSE;
    int64_t deadline = clock_after_ms(clock_now_ns(), RESUME_TIMEOUT_MS);

    send_signal(host->job->pid, SIGCONT);
    while (host->job->attempts < target && clock_now_ns() < deadline && !lab_interrupted)
        poll(NULL, 0, 5);
}

/* --- the database --- */

const char *bank_isolation_sql(const char *name) {
    if (strcmp(name, "read-committed") == 0) return "READ COMMITTED";
    if (strcmp(name, "repeatable-read") == 0) return "REPEATABLE READ";
    if (strcmp(name, "serializable") == 0) return "SERIALIZABLE";
    return NULL;
}

/* Returns the first value of the result, or 0. */
static int64_t query(const struct bank *bank, const char *sql) {
    char *reply = server_sql(bank->database->port, "%s", sql);
    if (!reply || *reply == '-') {
        lab_error("%s: %s", sql, reply ? reply : "no reply");
        fail(bank, "query the database");
    }

    int64_t value = strtoll(reply, NULL, 10);
    free(reply);
    return value;
}

static void create_accounts(struct bank *bank) {
    char sql[320];
    snprintf(sql, sizeof sql,
             "CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL);INSERT INTO "
             "account SELECT generate_series(0, %d), %d;CREATE ROLE teller LOGIN; GRANT SELECT, "
             "UPDATE ON account TO teller",
             BANK_ACCOUNTS - 1, OPENING_BALANCE);
    query(bank, sql);
    bank->shared->database_port = bank->database->port;

    const char *url = bank->database->url;
    run(bank, "initialize the database", (const char *[]){fixture_pawl(), "init", url, NULL});
    if (bank->options->unguarded) return;
    query(bank, "SELECT pawl.protect('account', 'bank'), pawl.grant_guard('teller')");
}

static void restore_into_new_cluster(struct bank *bank) {
    char dump[128];
    char program[256];
    snprintf(dump, sizeof dump, "%s/bank.dump", bank->directory);

    server_postgres_program("pg_dump", program);
    run(bank, "dump the database",
        (const char *[]){program, "-Fc", "-f", dump, bank->database->url, NULL});

    server_stop(bank->database);
    server_start_postgres(bank->database, "");
    query(bank, "CREATE ROLE teller LOGIN");

    server_postgres_program("pg_restore", program);
    run(bank, "restore the dump", (const char *[]){program, "-d", bank->database->url, dump, NULL});
    bank->shared->database_port = bank->database->port;
}

/* --- the run --- */

static void run_round(struct bank *bank, enum bank_fault fault, struct host *holder,
                      struct host *next) {
    bool paused = fault == BANK_PAUSE || fault == BANK_RESTORE;

    host_await_turn(bank, holder);
    host_start(bank, next);

    if (paused) host_signal_all(holder, SIGSTOP);
    if (paused || fault == BANK_PARTITION) host_partition(holder);
    if (fault == BANK_TERMINATE) send_signal(holder->pawl_pid, SIGTERM);
    if (fault == BANK_KILL) send_signal(holder->pawl_pid, SIGKILL);
    host_await_turn(bank, next);

    /* The stale job is the first writer after the restore. Only the restored fence can reject it.
     */
    if (fault == BANK_RESTORE) {
        host_stop(bank, next);
        restore_into_new_cluster(bank);
    }
    if (paused) host_resume_job(holder);

    host_stop(bank, holder);
    bank->fault_counts[fault]++;
}

/* Injects each fault once, however long that takes, and then random ones until the time is up. */
static void run_rounds(struct bank *bank) {
    uint64_t random = (uint64_t)bank->options->seed;
    int64_t start = clock_now_ns();
    int64_t end = clock_after_ms(start, torture_length_ms(bank->options));
    int64_t next_progress = clock_after_ms(start, PROGRESS_INTERVAL_MS);

    for (int round = 0; round <= BANK_FAULTS || clock_now_ns() < end; round++) {
        uint64_t fault =
            round < BANK_FAULTS ? (uint64_t)round : torture_random(&random) % BANK_FAULTS;
        run_round(bank, (enum bank_fault)fault, &bank->hosts[round % BANK_HOSTS],
                  &bank->hosts[(round + 1) % BANK_HOSTS]);

        int64_t now = clock_now_ns();
        if (now < next_progress) continue;
        next_progress = clock_after_ms(now, PROGRESS_INTERVAL_MS);
        fprintf(stderr, "bank: %" PRId64 " s of %" PRId64 ": %d faults, %" PRId64 " transfers\n",
                (now - start) / NS_PER_S, (end - start) / NS_PER_S, round + 1,
                bank->shared->committed);
    }
}

static void print_json(const struct bank *bank, int64_t money_lost, bool violated) {
    json_t *faults = json_object();
    for (int i = 0; i < BANK_FAULTS; i++)
        json_object_set_new(faults, fault_names[i], json_integer(bank->fault_counts[i]));

    json_t *report = json_object();
    json_object_set_new(report, "workload", json_string("bank"));
    json_object_set_new(report, "backend", json_string(bank->options->target->name));
    json_object_set_new(report, "guard", json_string(bank->options->unguarded ? "none" : "table"));
    json_object_set_new(report, "isolation", json_string(bank->options->isolation));
    json_object_set_new(report, "seed", json_integer(bank->options->seed));
    json_object_set_new(report, "libpq", json_integer(PQlibVersion() / 10000));
    json_object_set_new(report, "faults", faults);
    json_object_set_new(report, "accepted", json_integer(bank->shared->committed));
    json_object_set_new(report, "stale_refused", json_integer(bank->shared->stale_rejected));
    json_object_set_new(report, "stale_accepted", json_integer(bank->shared->stale_accepted));
    json_object_set_new(report, "token_regressions", json_integer(bank->shared->token_regressions));
    json_object_set_new(report, "money_lost", json_integer(money_lost));
    json_object_set_new(report, "verdict", json_string(violated ? "violated" : "ok"));

    lab_print_json(report, 0);
}

static void print_text(const struct bank *bank, int64_t money_lost, bool violated) {
    printf("bank workload: locks on %s, %s table, %s, libpq %d, seed %" PRId64 "\n",
           bank->options->target->name, bank->options->unguarded ? "unprotected" : "protected",
           bank->options->isolation, PQlibVersion() / 10000, bank->options->seed);
    printf("  faults                ");
    for (int i = 0; i < BANK_FAULTS; i++)
        printf("%s %s %d", i ? "," : "", fault_names[i], bank->fault_counts[i]);

    printf("\n  transfers committed    %" PRId64 "\n", bank->shared->committed);
    printf("  stale writes rejected  %" PRId64 "\n", bank->shared->stale_rejected);
    printf("  stale writes accepted  %" PRId64 "\n", bank->shared->stale_accepted);
    printf("  token regressions      %" PRId64 "\n", bank->shared->token_regressions);
    printf("  money lost             %" PRId64 "\n", money_lost);
    printf("  %s\n", violated ? "VIOLATED" : "ok");
}

static int report(const struct bank *bank) {
    int64_t total = query(bank, "SELECT sum(balance) FROM account");
    int64_t money_lost = (int64_t)BANK_ACCOUNTS * OPENING_BALANCE - total;
    bool violated = money_lost || bank->shared->stale_accepted || bank->shared->token_regressions;

    if (bank->options->json)
        print_json(bank, money_lost, violated);
    else
        print_text(bank, money_lost, violated);
    return violated ? LAB_VIOLATION : LAB_OK;
}

int bank_run(const void *options) {
    struct bank bank = {.options = options, .directory = getenv("TMPDIR")};
    snprintf(bank.shared_path, sizeof bank.shared_path, "%s/bank.shared", bank.directory);
    snprintf(bank.log_path, sizeof bank.log_path, "%s/bank.log", bank.directory);
    bank.shared = bank_map(bank.shared_path);
    bank.shared->is_fenced = !bank.options->unguarded;
    snprintf(bank.shared->isolation, sizeof bank.shared->isolation, "%s",
             bank_isolation_sql(bank.options->isolation));
    for (int i = 0; i < BANK_HOSTS; i++)
        bank.hosts[i] = (struct host){.index = i, .job = &bank.shared->jobs[i]};

    bank.options->target->start(bank.lock_servers);
    bank.database = &bank.lock_servers[0];
    if (strcmp(bank.options->target->name, "postgresql") != 0) {
        bank.database = &bank.separate_database;
        server_start_postgres(bank.database, "");
    }
    create_accounts(&bank);

    run_rounds(&bank);
    for (int i = 0; i < BANK_HOSTS; i++)
        host_stop(&bank, &bank.hosts[i]);
    int status = report(&bank);

    server_stop(&bank.separate_database);
    for (int i = 0; i < TORTURE_SERVERS; i++)
        server_stop(&bank.lock_servers[i]);
    return status;
}
