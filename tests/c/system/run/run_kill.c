/* Kills or stops the processes of `pawl run`, and checks that the old job's last write precedes the
 * next holder's first write.
 *
 * Usage: run_kill [BACKEND]
 *
 * PAWL_BIN and RUN_WORKER are the paths of the programs. PAWL_TEST_FULL=1 runs more rounds. */
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/system/run/run_worker.h"
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/pidfd.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum fault {
    KILL_FRONTEND,
    KILL_SUPERVISOR,
    KILL_STOPPED_FRONTEND,
    KILL_STOPPED_SUPERVISOR,
    KILL_COMMAND,
    STOP_SUPERVISOR,
    PARTITION
};

enum { TIMEOUT_MS = 30000, REDLOCK_NODES = 3 };

/* A delay that pawl must absorb. With a ttl of 3 s, its SIGKILL is due 82 ms before the expiry. */
enum { ABSORBED_DELAY_MS = 30 };

static char dir[] = "/tmp/pawl-run-kill.XXXXXX";
static char url[256];
static int rounds;
static struct server server, redlock_nodes[REDLOCK_NODES];

struct round {
    pid_t frontend;
    pid_t supervisor;
    pid_t next_holder;
    int log;
};

/* Forks a child that is killed when the test exits. */
static pid_t fork_child(void) {
    pid_t parent = getpid(), pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != parent) _exit(1);
    }
    return pid;
}

static pid_t start_job(const char *log, const char *ttl, const char *grace_option) {
    pid_t pid = fork_child();
    if (pid == 0) {
        setsid(); /* detach from any controlling terminal */
        const char *pawl = getenv("PAWL_BIN"), *worker = getenv("RUN_WORKER");
        execl(pawl, pawl, "run", "-u", url, "-t", ttl, grace_option, "n", "--", worker, log,
              (char *)NULL);
        _exit(127);
    }
    return pid;
}

static pid_t start_next_holder(const struct round *round) {
    pid_t pid = fork_child();
    if (pid == 0) {
        pawl_client *client;
        pawl_lock *lock;
        if (pawl_open(url, NULL, &client, NULL)) _exit(2);
        if (pawl_acquire(client, "n", NULL, &lock, NULL)) _exit(3);
        struct log_record record = {
            .token = pawl_token(lock), .pid = getpid(), .kind = WRITER_NEXT_HOLDER};
        if (write(round->log, &record, sizeof record) != sizeof record) _exit(4);
        _exit(pawl_release(lock, TIMEOUT_MS, NULL) ? 5 : 0);
    }
    return pid;
}

static int count_waiting(const pawl_entry *entry, void *data) {
    *(int *)data += !entry->held;
    return 0;
}

static bool has_waiter(void *client) {
    int n = 0;
    return pawl_inspect(client, "n", 1000, count_waiting, &n, NULL) == PAWL_OK && n == 1;
}

/* Returns the first child of a process, or 0 if it has none. */
static pid_t child_of(pid_t pid) {
    char path[64], text[32] = "";
    snprintf(path, sizeof path, "/proc/%d/task/%d/children", (int)pid, (int)pid);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return 0;

    ssize_t n = read(fd, text, sizeof text - 1);
    close(fd);
    return n > 0 ? (pid_t)atoi(text) : 0;
}

static char state_of(pid_t pid) {
    char path[64], text[128] = "";
    snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return 0;

    ssize_t n = read(fd, text, sizeof text - 1);
    close(fd);
    const char *end = n > 0 ? strrchr(text, ')') : NULL;
    return end && end[1] ? end[2] : 0;
}

static bool all_writers_started(void *data) {
    const struct round *round = data;
    struct log_record record;
    bool seen[N_WRITERS] = {false};
    lseek(round->log, 0, SEEK_SET);
    while (read(round->log, &record, sizeof record) == sizeof record)
        seen[record.kind] = true;
    return seen[WRITER_LEADER] && seen[WRITER_SESSION] && seen[WRITER_ORPHAN] &&
           seen[WRITER_FORKING];
}

static bool is_stopped(void *data) {
    return state_of(*(pid_t *)data) == 'T';
}

static void stop_process(pid_t pid) {
    kill(pid, SIGSTOP);
    assert_true(poll_until(is_stopped, &pid, TIMEOUT_MS));
}

/* Makes the server process of the lock's holder drop every packet that it receives. */
static void partition(const struct round *round) {
    struct sock_filter drop = {BPF_RET | BPF_K, 0, 0, 0};
    struct sock_fprog filter = {1, &drop};
    char *pid =
        server_sql(server.port, "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted");
    assert_non_null(pid);
    int process = pidfd_open(atoi(pid), 0);
    free(pid);

    int sockets = 0;
    for (int number = 3; number < 64; number++) {
        int fd = pidfd_getfd(process, number, 0);
        if (fd < 0) continue;
        sockets += setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, &filter, sizeof filter) == 0;
        close(fd);
    }

    close(process);

    if (!sockets) { /* pidfd_getfd needs permission to trace the server */
        kill(round->frontend, SIGKILL);
        skip();
    }
}

static void inject_fault(const struct round *round, enum fault fault) {
    switch (fault) {
    case KILL_STOPPED_FRONTEND:
        stop_process(round->frontend);
        __attribute__((fallthrough));
    case KILL_FRONTEND:
        kill(round->frontend, SIGKILL);
        break;
    case KILL_STOPPED_SUPERVISOR:
        stop_process(round->supervisor);
        __attribute__((fallthrough));
    case KILL_SUPERVISOR:
        kill(round->supervisor, SIGKILL);
        break;
    case STOP_SUPERVISOR:
        stop_process(round->supervisor);
        break;
    case KILL_COMMAND:
        kill(child_of(round->supervisor), SIGKILL);
        break;
    case PARTITION:
        partition(round);
        break;
    }
}

static bool has_ended(void *data) {
    siginfo_t info = {0};
    return waitid(P_PID, (id_t) * (pid_t *)data, &info, WEXITED | WNOHANG | WNOWAIT) == 0 &&
           info.si_pid;
}

/* Returns the wait status. Fails the test if the process does not exit within `ms`. */
static int wait_for_exit(pid_t pid, int ms) {
    int status;
    if (!poll_until(has_ended, &pid, ms)) {
        kill(pid, SIGKILL);
        fail_msg("process %d did not end in %d ms", (int)pid, ms);
    }

    waitpid(pid, &status, 0);
    return status;
}

/* Returns how long a process or zombie has been running or waiting for a CPU, or 0 if unknown. */
static int64_t runnable_ms(pid_t pid) {
    char path[64];
    long long running_ns, waiting_ns;
    snprintf(path, sizeof path, "/proc/%d/schedstat", (int)pid);
    FILE *file = fopen(path, "re");
    if (!file) return 0;

    int fields = fscanf(file, "%lld %lld", &running_ns, &waiting_ns);
    fclose(file);
    return fields == 2 ? (running_ns + waiting_ns) / NS_PER_MS : 0;
}

/* Fails if the old job wrote after the next holder. A stalled machine can delay the kill, so each
 * writer is allowed one late record per millisecond of `stalled_ms`. */
static void check_log(const struct round *round, int64_t stalled_ms) {
    struct log_record record;
    int64_t token = 0;
    int late_records[N_WRITERS] = {0};
    bool next_started = false;

    lseek(round->log, 0, SEEK_SET);
    while (read(round->log, &record, sizeof record) == sizeof record) {
        if (record.kind == WRITER_NEXT_HOLDER) {
            assert_true(token > 0 && record.token > token);
            next_started = true;
        } else if (!next_started) {
            token = record.token;
        } else if (++late_records[record.kind] > stalled_ms) {
            fail_msg("the old job (kind %d, pid %d) wrote after the next holder", record.kind,
                     record.pid);
        }
    }
    assert_true(next_started);
}

static struct round start_round(const char *ttl, const char *grace_option) {
    struct round round = {0};
    char log[128];
    snprintf(log, sizeof log, "%s/log", dir);
    unlink(log);
    round.log = open(log, O_RDWR | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    assert_true(round.log >= 0);

    round.frontend = start_job(log, ttl, grace_option);
    assert_true(poll_until(all_writers_started, &round, TIMEOUT_MS));
    round.supervisor = child_of(round.frontend);
    assert_true(round.supervisor > 0);
    return round;
}

static void run_round(enum fault fault) {
    /* A partition uses the default grace, which pawl must fit into the ttl. */
    struct round round = start_round("3s", fault == PARTITION ? "--on-lost=term" : "--grace=50ms");
    round.next_holder = start_next_holder(&round);

    pawl_client *client; /* opened after the forks, so that no child inherits it */
    assert_int_equal(pawl_open(url, NULL, &client, NULL), PAWL_OK);
    assert_true(poll_until(has_waiter, client, TIMEOUT_MS));
    pawl_close(client);

    int64_t start_ns = clock_now_ns(), active_start_ns = active_clock_ns();
    int64_t runnable_before_ms = runnable_ms(round.frontend);
    inject_fault(&round, fault);
    assert_true(poll_until(has_ended, &round.frontend, TIMEOUT_MS));

    /* The scheduler can starve the frontend, which has its own session, while this process runs. */
    int64_t frontend_delay_ms = runnable_ms(round.frontend) - runnable_before_ms;
    int status = wait_for_exit(round.frontend, TIMEOUT_MS);
    if (fault == KILL_FRONTEND || fault == KILL_STOPPED_FRONTEND)
        assert_true(WIFSIGNALED(status));
    else
        assert_int_equal(WEXITSTATUS(status), fault == KILL_COMMAND ? 128 + SIGKILL : 122);
    assert_int_equal(wait_for_exit(round.next_holder, TIMEOUT_MS), 0);

    int64_t stalled_ms =
        (clock_now_ns() - start_ns) / NS_PER_MS - active_elapsed_ms(active_start_ns);
    if (frontend_delay_ms > ABSORBED_DELAY_MS) stalled_ms += frontend_delay_ms - ABSORBED_DELAY_MS;
    check_log(&round, fault == STOP_SUPERVISOR || fault == PARTITION ? stalled_ms : 0);
    close(round.log);
}

static void run_rounds(enum fault fault) {
    for (int i = 0; i < rounds; i++)
        run_round(fault);
}

/* Guarantees: file-9 run-2 */
static void test_no_overlap_when_frontend_is_killed(void **state) {
    (void)state;
    run_rounds(KILL_FRONTEND);
}

/* Guarantees: file-9 run-2 */
static void test_no_overlap_when_supervisor_is_killed(void **state) {
    (void)state;
    run_rounds(KILL_SUPERVISOR);
}

/* Guarantees: run-2 */
static void test_no_overlap_when_stopped_frontend_is_killed(void **state) {
    (void)state;
    run_rounds(KILL_STOPPED_FRONTEND);
}

/* Guarantees: file-2 run-2 */
static void test_no_overlap_when_stopped_supervisor_is_killed(void **state) {
    (void)state;
    run_rounds(KILL_STOPPED_SUPERVISOR);
}

/* Guarantees: run-3 */
static void test_no_overlap_when_supervisor_hangs(void **state) {
    (void)state;
    run_rounds(STOP_SUPERVISOR);
}

/* Guarantees: run-4 */
static void test_no_overlap_when_command_is_killed(void **state) {
    (void)state;
    run_rounds(KILL_COMMAND);
}

/* Guarantees: run-3 */
static void test_no_overlap_during_partition(void **state) {
    (void)state;
    run_rounds(PARTITION);
}

/* The ttl is so long that only the closed connection can end the job. */
static void end_session(bool stop_supervisor) {
    struct round round = start_round("1h", "--grace=50ms");
    pid_t command = child_of(round.supervisor);
    if (stop_supervisor) stop_process(round.supervisor);

    free(server_sql(server.port,
                    "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity "
                    "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"));
    int status = wait_for_exit(round.frontend, TIMEOUT_MS);
    assert_int_equal(WEXITSTATUS(status), 122);
    assert_int_equal(state_of(command), 0);
    close(round.log);
}

/* Guarantees: run-6 */
static void test_closed_session_ends_job(void **state) {
    (void)state;
    end_session(false);
}

/* Guarantees: run-6 */
static void test_closed_session_ends_job_while_supervisor_is_stopped(void **state) {
    (void)state;
    end_session(true);
}

static int set_up(void **state) {
    (void)state;
    return mkdtemp(dir) ? 0 : -1;
}

static int tear_down(void **state) {
    char command[64];
    (void)state;
    if (server.pid) server_stop(&server);
    for (int i = 0; i < REDLOCK_NODES; i++)
        if (redlock_nodes[i].pid) server_stop(&redlock_nodes[i]);
    snprintf(command, sizeof command, "rm -rf %s", dir);
    return system(command);
}

struct kill_backend {
    const char *name;
    const char *required_path;
    int rounds;
    int full_rounds;
    size_t n_tests; /* how many of the tests in main apply */
    void (*start)(void);
};

static void start_file(void) {
    snprintf(url, sizeof url, "file:%s", dir);
}

static void start_redis(void) {
    server_start_redis(&server, NULL);
    snprintf(url, sizeof url, "%s", server.url);
}

static void start_redlock(void) {
    char command[512];
    for (int i = 0; i < REDLOCK_NODES; i++)
        server_start_redis(&redlock_nodes[i], NULL);
    snprintf(url, sizeof url, "redlock://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d",
             redlock_nodes[0].port, redlock_nodes[1].port, redlock_nodes[2].port);

    snprintf(command, sizeof command, "\"$PAWL_BIN\" init '%s' >/dev/null", url);
    if (system(command)) fail_msg("pawl init failed");
}

static void start_postgresql(void) {
    char command[512];
    server_start_postgres(&server, "");
    snprintf(command, sizeof command,
             "psql -q -v ON_ERROR_STOP=1 -h 127.0.0.1 -p %d -U postgres -f '%s' >/dev/null 2>&1",
             server.port, PAWL_SQL);
    if (system(command)) fail_msg("cannot install pawl.sql");
    snprintf(url, sizeof url, "postgresql://postgres@127.0.0.1:%d/postgres", server.port);
}

static void start_etcd(void) {
    server_start_etcd(
        &server, (const char *const[]){"--heartbeat-interval=50", "--election-timeout=500", NULL});
    snprintf(url, sizeof url, "%s", server.url);
}

static const struct kill_backend backends[] = {
    {"file", "/", 10, 200, 5, start_file},
    {"redis", "/usr/bin/redis-server", 1, 20, 6, start_redis},
    {"redlock", "/usr/bin/redis-server", 1, 10, 6, start_redlock},
    {"postgresql", "/usr/lib/postgresql", 1, 10, 9, start_postgresql},
    {"etcd", "/usr/bin/etcd", 1, 10, 6, start_etcd},
};

int main(int argc, char **argv) {
    const struct kill_backend *backend = backends,
                              *end = backends + sizeof backends / sizeof *backends;
    while (argc > 1 && backend < end && strcmp(backend->name, argv[1]) != 0)
        backend++;
    if (backend == end) return 2;
    if (access(backend->required_path, X_OK)) {
        printf("1..0 # SKIP %s is not installed\n", backend->required_path);
        return 0;
    }

    rounds = getenv("PAWL_TEST_FULL") ? backend->full_rounds : backend->rounds;
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_no_overlap_when_frontend_is_killed),
        cmocka_unit_test(test_no_overlap_when_supervisor_is_killed),
        cmocka_unit_test(test_no_overlap_when_stopped_frontend_is_killed),
        cmocka_unit_test(test_no_overlap_when_stopped_supervisor_is_killed),
        cmocka_unit_test(test_no_overlap_when_command_is_killed),
        /* network services only */
        cmocka_unit_test(test_no_overlap_when_supervisor_hangs),
        /* PostgreSQL only */
        cmocka_unit_test(test_no_overlap_during_partition),
        cmocka_unit_test(test_closed_session_ends_job),
        cmocka_unit_test(test_closed_session_ends_job_while_supervisor_is_stopped),
    };
    if (set_up(NULL)) return 1;

    backend->start();
    return _cmocka_run_group_tests(backend->name, tests, backend->n_tests, NULL, tear_down);
}
