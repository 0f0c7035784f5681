/* run_kill: kill -9 of one of pawl run's two watchers, in every state: the last act of the old tree
 * comes before the first act of the next holder, whatever the tree does (run_worker.c).
 *
 *     run_kill [BACKEND]   PAWL_BIN and RUN_WORKER name the programs; PAWL_TEST_FULL=1: more rounds
 * of each kind
 */
#include "lab/harness/server.h"
#include "os/clock.h"
#include "pawl.h"
#include "tests/lib/active_clock.h"
#include "tests/system/run/run_worker.h"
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

enum kind {
    KILL_FRONTEND,
    KILL_HOLDER,
    KILL_STOPPED_FRONTEND,
    KILL_STOPPED_HOLDER,
    KILL_COMMAND,
    STOP_HOLDER,
    PARTITION
};

enum { TIMEOUT_MS = 30000, REDLOCK_NODES = 3 };

static char dir[] = "/tmp/pawl-run-kill.XXXXXX", url[256];
static int rounds;
static struct server server, redlock_nodes[REDLOCK_NODES];

struct round {
    pid_t first, second, holder;
    int log;
};

/* Forks; the child dies with us. */
static pid_t fork_child(void) {
    pid_t parent = getpid(), pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != parent) _exit(1);
    }
    return pid;
}

static pid_t start_tree(const char *log, const char *ttl, const char *grace_option) {
    pid_t pid = fork_child();
    if (pid == 0) {
        setsid(); /* no terminal, whoever runs the tests */
        const char *pawl = getenv("PAWL_BIN"), *worker = getenv("RUN_WORKER");
        execl(pawl, pawl, "run", "-u", url, "-t", ttl, grace_option, "n", "--", worker, log,
              (char *)NULL);
        _exit(127);
    }
    return pid;
}

static pid_t start_next(const struct round *r) {
    pid_t pid = fork_child();
    if (pid == 0) {
        pawl_client *client;
        pawl_lock *lock;
        if (pawl_open(url, NULL, &client, NULL)) _exit(2);
        if (pawl_acquire(client, "n", NULL, &lock, NULL)) _exit(3);
        struct act act = {.token = pawl_token(lock), .pid = getpid(), .kind = ACT_NEXT};
        if (write(r->log, &act, sizeof act) != sizeof act) _exit(4);
        _exit(pawl_release(lock, TIMEOUT_MS, NULL) ? 5 : 0);
    }
    return pid;
}

static int count_waiting(const pawl_entry *entry, void *data) {
    *(int *)data += !entry->held;
    return 0;
}
static bool next_waits(void *client) {
    int n = 0;
    return pawl_inspect(client, "n", 1000, count_waiting, &n, NULL) == PAWL_OK && n == 1;
}

/* The only child of a process; 0: none yet. */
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

static bool all_act(void *data) {
    const struct round *r = data;
    struct act acts[4096];
    bool seen[ACTS] = {false};
    ssize_t n = pread(r->log, acts, sizeof acts, 0);
    for (ssize_t i = 0; i < n / (ssize_t)sizeof *acts; i++)
        seen[acts[i].kind] = true;
    return seen[ACT_LEADER] && seen[ACT_SESSION] && seen[ACT_ORPHAN] && seen[ACT_HOPPER];
}

static bool is_stopped(void *data) {
    return state_of(*(pid_t *)data) == 'T';
}

static void stop(pid_t pid) {
    kill(pid, SIGSTOP);
    assert_true(poll_until(is_stopped, &pid, TIMEOUT_MS));
}

/* Makes the server process of the lock's holder drop every packet that it receives. */
static void partition(const struct round *r) {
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
        kill(r->first, SIGKILL);
        skip();
    }
}

static void strike(const struct round *r, enum kind kind) {
    switch (kind) {
    case KILL_STOPPED_FRONTEND:
        stop(r->first);
        __attribute__((fallthrough));
    case KILL_FRONTEND:
        kill(r->first, SIGKILL);
        break;
    case KILL_STOPPED_HOLDER:
        stop(r->holder);
        __attribute__((fallthrough));
    case KILL_HOLDER:
        kill(r->holder, SIGKILL);
        break;
    case STOP_HOLDER:
        stop(r->holder);
        break;
    case KILL_COMMAND:
        kill(child_of(r->holder), SIGKILL);
        break;
    case PARTITION:
        partition(r);
        break;
    }
}

/* The end of a process that must come within ms; its wait status. */
static bool has_ended(void *data) {
    siginfo_t info = {0};
    return waitid(P_PID, (id_t) * (pid_t *)data, &info, WEXITED | WNOHANG | WNOWAIT) == 0 &&
           info.si_pid;
}
static int ended(pid_t pid, int ms) {
    int status;
    if (!poll_until(has_ended, &pid, ms)) {
        kill(pid, SIGKILL);
        fail_msg("process %d did not end in %d ms", (int)pid, ms);
    }
    waitpid(pid, &status, 0);
    return status;
}

/* Fails if the old job acted after the next holder. A deadline can be missed by the time for which
 * the machine stalled; each kind of worker acts at most once per millisecond of that. */
static void check_log(const struct round *r, int64_t stalled_ms) {
    struct act act;
    int64_t token = 0;
    int late_acts[ACTS] = {0};
    bool next_started = false;

    lseek(r->log, 0, SEEK_SET);
    while (read(r->log, &act, sizeof act) == sizeof act) {
        if (act.kind == ACT_NEXT) {
            assert_true(token > 0 && act.token > token);
            next_started = true;
        } else if (!next_started) {
            token = act.token;
        } else if (++late_acts[act.kind] > stalled_ms) {
            fail_msg("the old job (kind %d, pid %d) acted after the next holder", act.kind,
                     act.pid);
        }
    }
    assert_true(next_started);
}

static struct round start_round(const char *ttl, const char *grace_option) {
    struct round r = {0};
    char log[128];
    snprintf(log, sizeof log, "%s/log", dir);
    unlink(log);
    r.log = open(log, O_RDWR | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    assert_true(r.log >= 0);

    r.first = start_tree(log, ttl, grace_option);
    assert_true(poll_until(all_act, &r, TIMEOUT_MS));
    r.holder = child_of(r.first);
    assert_true(r.holder > 0);
    return r;
}

static void one_round(enum kind kind) {
    /* A partition uses the default grace, which pawl must fit into the ttl. */
    struct round r = start_round("3s", kind == PARTITION ? "--on-lost=term" : "--grace=50ms");
    r.second = start_next(&r);

    pawl_client *client; /* not before the forks */
    assert_int_equal(pawl_open(url, NULL, &client, NULL), PAWL_OK);
    assert_true(poll_until(next_waits, client, TIMEOUT_MS));
    pawl_close(client);

    int64_t began_ns = clock_now_ns(), ran_began_ns = active_clock_ns();
    strike(&r, kind);
    int status = ended(r.first, TIMEOUT_MS);
    if (kind == KILL_FRONTEND || kind == KILL_STOPPED_FRONTEND)
        assert_true(WIFSIGNALED(status));
    else
        assert_int_equal(WEXITSTATUS(status), kind == KILL_COMMAND ? 128 + SIGKILL : 122);
    assert_int_equal(ended(r.second, TIMEOUT_MS), 0);

    int64_t stalled_ms = (clock_now_ns() - began_ns) / NS_PER_MS - active_elapsed_ms(ran_began_ns);
    check_log(&r, kind == STOP_HOLDER || kind == PARTITION ? stalled_ms : 0);
    close(r.log);
}

static void many(enum kind kind) {
    for (int i = 0; i < rounds; i++)
        one_round(kind);
}

static void test_front(void **state) {
    (void)state;
    many(KILL_FRONTEND);
}
static void test_holder(void **state) {
    (void)state;
    many(KILL_HOLDER);
}
static void test_stopped_front(void **state) {
    (void)state;
    many(KILL_STOPPED_FRONTEND);
}
static void test_stopped_holder(void **state) {
    (void)state;
    many(KILL_STOPPED_HOLDER);
}
static void test_hanging_holder(void **state) {
    (void)state;
    many(STOP_HOLDER);
}
static void test_command_killed(void **state) {
    (void)state;
    many(KILL_COMMAND);
}
static void test_partition(void **state) {
    (void)state;
    many(PARTITION);
}

/* The ttl is so long that only the closed connection can end the job. */
static void end_session(bool stop_holder) {
    struct round r = start_round("1h", "--grace=50ms");
    pid_t command = child_of(r.holder);
    if (stop_holder) stop(r.holder);

    free(server_sql(server.port,
                    "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity "
                    "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"));
    int status = ended(r.first, TIMEOUT_MS);
    assert_int_equal(WEXITSTATUS(status), 122);
    assert_int_equal(state_of(command), 0);
    close(r.log);
}

static void test_session_ended(void **state) {
    (void)state;
    end_session(false);
}
static void test_session_ended_while_stopped(void **state) {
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

/* A service to try it on. */
struct kill_backend {
    const char *name, *needs;
    int rounds, full_rounds;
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
    if (system(command)) fail_msg("pawl.sql failed");
    snprintf(url, sizeof url, "postgresql://postgres@127.0.0.1:%d/postgres", server.port);
}
static void start_etcd(void) {
    server_start_etcd(
        &server, (const char *const[]){"--heartbeat-interval=50", "--election-timeout=500", NULL});
    snprintf(url, sizeof url, "%s", server.url);
}

static const struct kill_backend places[] = {
    {"file", "/", 10, 200, 5, start_file},
    {"redis", "/usr/bin/redis-server", 1, 20, 6, start_redis},
    {"redlock", "/usr/bin/redis-server", 1, 10, 6, start_redlock},
    {"postgresql", "/usr/lib/postgresql", 1, 10, 9, start_postgresql},
    {"etcd", "/usr/bin/etcd", 1, 10, 6, start_etcd},
};

int main(int argc, char **argv) {
    const struct kill_backend *place = places, *end = places + sizeof places / sizeof *places;
    while (argc > 1 && place < end && strcmp(place->name, argv[1]) != 0)
        place++;
    if (place == end) return 2;
    if (access(place->needs, X_OK)) {
        printf("1..0 # SKIP no %s here\n", place->needs);
        return 0;
    }
    rounds = getenv("PAWL_TEST_FULL") ? place->full_rounds : place->rounds;
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_front),
        cmocka_unit_test(test_holder),
        cmocka_unit_test(test_stopped_front),
        cmocka_unit_test(test_stopped_holder),
        cmocka_unit_test(test_command_killed),
        /* network services only */
        cmocka_unit_test(test_hanging_holder),
        /* PostgreSQL only */
        cmocka_unit_test(test_partition),
        cmocka_unit_test(test_session_ended),
        cmocka_unit_test(test_session_ended_while_stopped),
    };
    if (set_up(NULL)) return 1;
    place->start();
    return _cmocka_run_group_tests(place->name, tests, place->n_tests, NULL, tear_down);
}
