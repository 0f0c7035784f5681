/* pawl demo: shows a write by a stale lock holder, once with a fence and once without.
 *
 * With -u, each worker is a process, and worker 1 is paused with SIGSTOP while it holds the lock.
 * Otherwise both workers are mem: clients in this process. max_hold_ms then ends the lock of
 * worker 1 to simulate its expiry. */
#include "cli/cmd/commands.h"
#include "cli/common/open.h"
#include "os/clock.h"
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define ACCOUNT "account:us-east:9021"
#define ENCODED_ACCOUNT "account%3Aus-east%3A9021"
enum { WAIT_MS = 60000, STALE_BALANCE = 1500, CURRENT_BALANCE = 2500 };

struct timing {
    int lease_1_ms;
    int stall_ms;
    int start_2_ms;
    int lease_2_ms;
};

static const struct timing fast_timing = {300, 500, 350, 1000};

/* etcd measures leases in whole seconds and may expire them up to a second late. */
static const struct timing slow_timing = {2000, 3500, 2100, 4000};

struct task {
    enum { TASK_ACQUIRE, TASK_WRITE } kind;
    int64_t ttl_ms;
    int64_t max_hold_ms;
    int balance;
};

struct result {
    int code;
    int64_t token;
    int64_t remaining_ms;
    char text[512];
};

struct demo {
    const char *url;
    struct timing timing;
    bool use_processes;
    bool fenced;
    char directory[64];
    char balance_path[128];
    int64_t start_ns;
};

struct worker {
    const struct demo *demo;
    const char *name;
    pawl_client *client;
    pawl_lock *lock;
    pid_t pid; /* 0 if the worker runs in this process */
    int sock;
};

/* --- Workers, which deliberately never check that they still hold the lock --- */

static int acquire_lock(struct worker *worker, const struct task *task, struct result *ret,
                        pawl_error *error) {
    pawl_options options = PAWL_OPTIONS_INIT;
    options.label = worker->name;
    int code = pawl_open(worker->demo->url, &options, &worker->client, error);

    /* Connect first, so that a wrong address is noticed early. The acquire can then wait, which
     * lets it retry when a busy machine exceeds the short TTL. */
    if (!code) code = pawl_connect(worker->client, 0, error);
    if (code) return code;

    pawl_backend_info backend = PAWL_BACKEND_INFO_INIT;
    pawl_guarantees(worker->client, &backend);

    pawl_acquire_options acquire = PAWL_ACQUIRE_INIT;
    if (backend.uses_lease) acquire.ttl_ms = task->ttl_ms;
    acquire.max_hold_ms = task->max_hold_ms;
    acquire.wait_ms = WAIT_MS;
    code = pawl_acquire(worker->client, ACCOUNT, &acquire, &worker->lock, error);
    if (code) return code;

    ret->token = pawl_token(worker->lock);
    ret->remaining_ms = pawl_remaining_ms(worker->lock);
    return PAWL_OK;
}

static int write_file(const char *path, const char *data, pawl_error *error) {
    FILE *file = fopen(path, "we");
    if (file && fputs(data, file) >= 0 && fclose(file) == 0) return PAWL_OK;

    snprintf(error->message, sizeof error->message, "cannot write %s: %s", path, strerror(errno));
    return PAWL_EINTERNAL;
}

static pawl_grant grant_of(const struct worker *worker) {
    return (pawl_grant){sizeof(pawl_grant), ACCOUNT, pawl_token(worker->lock),
                        PAWL_UNKNOWN_BACKEND};
}

static int seal_balance(const struct worker *worker, pawl_error *error) {
    if (!worker->demo->fenced) return PAWL_OK;

    pawl_grant grant = grant_of(worker);
    return pawl_seal_directory(worker->demo->directory, &grant, PAWL_SEAL_STRICT, NULL, error);
}

static int write_balance(const struct worker *worker, const char *data, pawl_error *error) {
    const struct demo *demo = worker->demo;
    if (!demo->fenced) return write_file(demo->balance_path, data, error);

    pawl_grant grant = grant_of(worker);
    pawl_fence_options options = PAWL_FENCE_OPTIONS_INIT;
    options.writer = worker->name;
    return pawl_fenced_replace(data, strlen(data), demo->balance_path, &grant, &options, error);
}

static void perform_task(struct worker *worker, const struct task *task, struct result *ret) {
    pawl_error error = PAWL_ERROR_INIT;
    char data[16];
    struct result result = {0};
    snprintf(data, sizeof data, "%d", task->balance);
    if (task->kind == TASK_ACQUIRE) {
        result.code = acquire_lock(worker, task, &result, &error);
        if (!result.code) result.code = seal_balance(worker, &error);
    } else {
        result.code = write_balance(worker, data, &error);
    }
    snprintf(result.text, sizeof result.text, "%s", error.message);
    *ret = result;
}

static _Noreturn void worker_main(struct worker *worker, pid_t parent) {
    struct task task;
    struct result result;
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) < 0 || getppid() != parent) _exit(1);
    while (recv(worker->sock, &task, sizeof task, 0) == (ssize_t)sizeof task) {
        perform_task(worker, &task, &result);
        if (send(worker->sock, &result, sizeof result, MSG_NOSIGNAL) < 0) break;
    }

    pawl_close(worker->client);
    _exit(0);
}

static bool worker_start(struct worker *worker, const struct demo *demo, const char *name) {
    int pair[2];
    *worker = (struct worker){.demo = demo, .name = name, .sock = -1};
    if (!demo->use_processes) return true;
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) < 0) return false;

    pid_t parent = getpid();
    fflush(stdout);
    worker->pid = fork();
    worker->sock = pair[worker->pid == 0];
    close(pair[worker->pid != 0]);
    if (worker->pid == 0) worker_main(worker, parent);
    return worker->pid > 0;
}

static struct result worker_request(struct worker *worker, struct task task) {
    struct result result = {.code = PAWL_EINTERNAL, .text = "the worker died"};
    if (!worker->demo->use_processes)
        perform_task(worker, &task, &result);
    else if (send(worker->sock, &task, sizeof task, MSG_NOSIGNAL) == (ssize_t)sizeof task) {
        struct result received;
        if (recv(worker->sock, &received, sizeof received, 0) == (ssize_t)sizeof received)
            result = received;
    }
    return result;
}

static void worker_stop(struct worker *worker) {
    if (worker->pid > 0) {
        kill(worker->pid, SIGCONT);
        close(worker->sock);
        waitpid(worker->pid, NULL, 0);
    } else
        pawl_close(worker->client);
}

/* --- The zombie demo --- */

__attribute__((format(printf, 3, 4))) static void print_step(const struct demo *demo,
                                                             const char *worker_name,
                                                             const char *format, ...) {
    char prefix[48], text[160];
    va_list arguments;
    va_start(arguments, format);
    snprintf(prefix, sizeof prefix, "%6" PRId64 " ms  %.20s  ",
             (clock_now_ns() - demo->start_ns) / NS_PER_MS, worker_name);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    print_wrapped(prefix, text, " ");
    fflush(stdout);
}

static void wait_until(const struct demo *demo, int64_t ms) {
    clock_wait_fd(-1, 0, demo->start_ns + ms * NS_PER_MS, -1);
}

static int report_failure(const struct result *result, const char *worker_name) {
    return result->code
               ? log_error(exit_code(result->code), "demo", "%s: %s", worker_name, result->text)
               : 0;
}

static int print_writer(const pawl_fence_entry *fence, void *data) {
    (void)data;
    printf("token %" PRId64 ", written by %s\n", fence->token, fence->writer);
    return 0;
}

/* Prints the final balance. Returns 0 or an exit code. */
static int show_balance(const struct demo *demo, int *ret_balance) {
    FILE *file = fopen(demo->balance_path, "re");
    bool received = file && fscanf(file, "%9d", ret_balance) == 1;
    if (file) fclose(file);
    if (!received) return log_error(EXIT_FAILED, "demo", "cannot read %s", demo->balance_path);

    printf("           result    balance %d, %s", *ret_balance,
           demo->fenced ? "" : "writer unknown\n");
    if (!demo->fenced) return 0;

    pawl_error error = PAWL_ERROR_INIT;
    pawl_store *store = NULL;
    int code = open_store(demo->directory, "demo", 0, &store);
    if (!code && pawl_store_list(store, ACCOUNT, print_writer, NULL, &error))
        code = log_pawl_error("demo", &error);
    pawl_store_close(store);
    return code;
}

struct outcome {
    int balance;
    bool refused;
    int64_t tokens[2];
};

static int reject_service(const struct demo *demo) {
    char *url = display_url(demo->url);
    int code = log_error(EXIT_REFUSED, "demo",
                         "cannot run the demo on %s: a paused holder does not lose its lock there; "
                         "use -u redis://HOST, or omit -u",
                         url ? url : "this service");
    free(url);
    return code;
}

/* Checks that the service is reachable and that its locks expire, and selects a timing that it
 * supports. Returns 0 or an exit code. */
static int probe_service(struct demo *demo) {
    struct worker probe = {.demo = demo, .name = "demo"};
    struct task task = {.kind = TASK_ACQUIRE};
    struct result result = {0};
    pawl_error error = PAWL_ERROR_INIT;
    task.ttl_ms = demo->timing.lease_1_ms;
    int code = acquire_lock(&probe, &task, &result, &error);
    if (code == PAWL_EINVALID) {
        pawl_close(probe.client);
        probe.client = NULL;
        demo->timing = slow_timing;
        task.ttl_ms = slow_timing.lease_1_ms;
        code = acquire_lock(&probe, &task, &result, &error);
    }

    /* Ignore the result, because the short lease may already have expired. */
    if (!code) pawl_release(probe.lock, WAIT_MS, NULL);
    pawl_close(probe.client);
    if (code) return log_error(exit_code(code), "demo", "%s", error.message);
    return result.remaining_ms == PAWL_FOREVER ? reject_service(demo) : 0;
}

static int run_second_worker(const struct demo *demo, struct worker *second, struct outcome *ret) {
    const struct timing *timing = &demo->timing;
    struct result result =
        worker_request(second, (struct task){.kind = TASK_ACQUIRE, .ttl_ms = timing->lease_2_ms});
    if (result.code) return report_failure(&result, second->name);

    ret->tokens[1] = result.token;
    print_step(demo, second->name, "acquires the lock for %d ms, token %" PRId64,
               timing->lease_2_ms, result.token);
    result = worker_request(second, (struct task){.kind = TASK_WRITE, .balance = CURRENT_BALANCE});
    if (result.code) return report_failure(&result, second->name);

    print_step(demo, second->name, "writes balance 2500: accepted");
    return 0;
}

static const char *result_color(bool good) {
    if (!use_color(STDOUT_FILENO)) return "";
    return good ? "\033[32m" : "\033[31m";
}

static int run_timeline(struct demo *demo, struct worker *first, struct worker *second,
                        struct outcome *ret) {
    const struct timing *timing = &demo->timing;
    demo->start_ns = clock_now_ns();
    struct task task = {.kind = TASK_ACQUIRE, .ttl_ms = timing->lease_1_ms};
    if (!demo->use_processes) task.max_hold_ms = timing->lease_1_ms;
    struct result result = worker_request(first, task);
    if (result.code) return report_failure(&result, first->name);

    ret->tokens[0] = result.token;
    demo->start_ns = clock_now_ns();
    print_step(demo, first->name, "acquires the lock for %d ms, token %" PRId64, timing->lease_1_ms,
               result.token);
    if (demo->use_processes) kill(first->pid, SIGSTOP);
    print_step(demo, first->name,
               demo->use_processes ? "is stopped (SIGSTOP) before writing"
                                   : "stalls for %d ms before writing",
               timing->stall_ms);
    wait_until(demo, timing->start_2_ms);
    int code = run_second_worker(demo, second, ret);
    if (code) return code;

    wait_until(demo, timing->stall_ms);
    if (demo->use_processes) kill(first->pid, SIGCONT);
    result = worker_request(first, (struct task){.kind = TASK_WRITE, .balance = STALE_BALANCE});
    if (result.code && result.code != PAWL_ESTALE) return report_failure(&result, first->name);

    ret->refused = result.code == PAWL_ESTALE;
    print_step(demo, first->name, "resumes with an expired lock and writes balance 1500: %s%s%s",
               result_color(ret->refused), ret->refused ? "REFUSED" : "accepted",
               *result_color(true) ? "\033[0m" : "");
    if (ret->refused) print_wrapped("           ", result.text, " ");
    return show_balance(demo, &ret->balance);
}

static int run_round(struct demo *demo, bool fenced, struct outcome *ret) {
    struct worker first, second;
    demo->fenced = fenced;
    puts(fenced ? "\nWith a fence:" : "\nWithout a fence:");
    if (!worker_start(&first, demo, "worker 1"))
        return log_error(EXIT_FAILED, "demo", "cannot start a worker: %s", strerror(errno));

    int code = EXIT_FAILED;
    if (worker_start(&second, demo, "worker 2")) {
        code = run_timeline(demo, &first, &second, ret);
        worker_stop(&second);
    }

    worker_stop(&first);
    return code;
}

static int run_zombie_demo(struct demo *demo) {
    struct outcome fenced = {0}, unfenced = {0};
    char summary[240];
    int code = demo->use_processes ? probe_service(demo) : 0;
    if (code) return code;

    printf("A worker that lost its lock without knowing it writes to %s.\n", ACCOUNT);
    code = run_round(demo, true, &fenced);
    if (!code) code = run_round(demo, false, &unfenced);
    if (code) return code;

    snprintf(
        summary, sizeof summary,
        "without a fence: balance %d (%s)    with a fence: balance %d, worker 1 %s (token %" PRId64
        " < %" PRId64 ")",
        unfenced.balance, unfenced.balance == CURRENT_BALANCE ? "right by luck" : "wrong",
        fenced.balance, fenced.refused ? "refused" : "NOT refused", fenced.tokens[0],
        fenced.tokens[1]);
    putchar('\n');
    print_wrapped("", summary, "    ");
    return fenced.refused && fenced.balance == CURRENT_BALANCE && unfenced.balance == STALE_BALANCE
               ? 0
               : EXIT_FAILED;
}

/* --- Command --- */

static void choose_storage(struct demo *demo) {
    snprintf(demo->balance_path, sizeof demo->balance_path, "%s/balance", demo->directory);
}

static void remove_storage(const struct demo *demo) {
    static const char *const names[] = {"balance", ".pawl-draft.0",
                                        (".pawl-fences/" ENCODED_ACCOUNT),
                                        ".pawl-fences/.gitignore", ".pawl-fences"};

    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        char path[192];
        snprintf(path, sizeof path, "%s/%s", demo->directory, names[i]);
        remove(path);
    }
    rmdir(demo->directory);
}

static const struct demo *running_demo;

/* Removes the temporary files. The workers exit through PR_SET_PDEATHSIG. */
static void on_signal(int signal_number) {
    remove_storage(running_demo);
    signal(signal_number, SIG_DFL);
    raise(signal_number);
}

static void install_signal_handlers(const struct demo *demo) {
    static const int signals[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT};
    running_demo = demo;
    for (size_t i = 0; i < sizeof signals / sizeof *signals; i++)
        if (signal(signals[i], on_signal) == SIG_IGN && signals[i] == SIGHUP)
            signal(SIGHUP, SIG_IGN);
}

int cmd_demo(int argc, char **argv) {
    static const struct subcommand subcommand = {
        .name = "demo",
        .usage =
            "pawl demo [zombie] [-u URL]\n\n"
            "Shows why fencing tokens are needed. Worker 1 stalls until its lock has expired.\n"
            "Worker 2 acquires the lock and writes. Then worker 1 resumes and also writes.\n"
            "The demo runs once with a fence and once without.\n"
            "\n"
            "It runs in memory by default. With -u it uses that service and real processes.\n"
            "docs/failures.md shows other failures, such as partitions and failovers.\n"
            "\n"
            "Exit: 0 the fence rejected the stale write; 119 unsupported service;\n"
            "120 unreachable; 125 failed.\n",
        .common = COMMON_URL,
        .interleaved = true,
        .max_operands = 1,
        .operands = "zombie",
    };
    struct common_options common = COMMON_INIT;
    int n;
    int code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code != PARSE_CONTINUE) return code;
    if (n && strcmp(argv[1], "zombie") != 0)
        return log_error(EXIT_FAILED, NULL,
                         "demo: there is no demo '%s'; docs/failures.md shows the other failures",
                         argv[1]);

    struct demo demo = {.url = "mem:demo", .timing = fast_timing};
    const char *base = getenv("TMPDIR");
    if (!base || !*base || strlen(base) > sizeof demo.directory - sizeof "/pawl-demo-XXXXXX")
        base = "/tmp";
    snprintf(demo.directory, sizeof demo.directory, "%.46s/pawl-demo-XXXXXX", base);
    if (common.url_is_explicit && strncmp(common.url, "mem:", 4) != 0) {
        demo.url = common.url;
        demo.use_processes = true;
    }

    if (!mkdtemp(demo.directory))
        return log_error(EXIT_FAILED, "demo", "cannot create a directory in %s: %s", base,
                         strerror(errno));

    choose_storage(&demo);
    install_signal_handlers(&demo);
    code = run_zombie_demo(&demo);
    remove_storage(&demo);
    return code;
}
