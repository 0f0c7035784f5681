#include "lab/harness/server.h"
#include "lab/harness/proxy.h"
#include "lab/harness/skew.h"
#include "os/clock.h"
#include "os/random.h"
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

__attribute__((noreturn, format(printf, 1, 2))) static void die(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    fputs("server: ", stderr);
    vfprintf(stderr, format, arguments);
    fputc('\n', stderr);
    va_end(arguments);
    exit(1);
}

static struct sockaddr_in loopback(int port) {
    return (struct sockaddr_in){.sin_family = AF_INET,
                                .sin_port = htons((uint16_t)port),
                                .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

/* The port is below the ephemeral range, so an outgoing connection cannot use it first. A socket
 * stays bound to it until this process exits, which keeps other test programs from choosing it. The
 * server can still bind it, because both sockets set SO_REUSEADDR and this one never listens. */
int server_free_port(void) {
    for (int i = 0; i < 200; i++) {
        struct sockaddr_in address = loopback((int)random_between(10000, 32000));
        int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
        if (fd >= 0 && bind(fd, (struct sockaddr *)&address, sizeof address) == 0 &&
            setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)) == 0)
            return ntohs(address.sin_port);
        if (fd >= 0) close(fd);
    }
    die("cannot find a free port: %s", strerror(errno));
}

int server_connect(int port) {
    struct sockaddr_in address = loopback(port);
    struct timeval timeout = {.tv_sec = 2};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return -1;

    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    if (connect(fd, (struct sockaddr *)&address, sizeof address) == 0) return fd;

    close(fd);
    return -1;
}

bool server_is_listening(const struct server *server) {
    int fd = server_connect(server->port);
    if (fd >= 0) close(fd);
    return fd >= 0;
}

/* The servers that have not been stopped yet. An atexit handler stops them and removes their
 * directories, for example after a failed test. */
static struct registration {
    char dir[sizeof((struct server *)0)->dir];
    pid_t pid;
    int stop_signal;
} registry[64];
static pid_t owner; /* forked children must not run the atexit handler */

static struct registration *find_registration(const char *dir) {
    struct registration *end = registry + sizeof registry / sizeof *registry;
    for (struct registration *entry = registry; entry < end; entry++)
        if (strcmp(entry->dir, dir) == 0) return entry;
    return NULL;
}

static void remove_dir(const char *dir) {
    char command[96];
    snprintf(command, sizeof command, "rm -rf -- '%.63s'", dir);
    if (system(command)) fprintf(stderr, "server: cannot remove %s\n", dir);
}

static void stop_all_at_exit(void) {
    if (getpid() != owner) return;
    for (size_t i = 0; i < sizeof registry / sizeof *registry; i++) {
        struct server server = {.pid = registry[i].pid};
        if (!*registry[i].dir) continue;
        /* Signal only a running child. The pid of a reaped one may have been reused. */
        if (server.pid && waitpid(server.pid, NULL, WNOHANG) == 0) {
            kill(server.pid, SIGCONT);
            server_kill(&server, registry[i].stop_signal ? registry[i].stop_signal : SIGKILL);
        }
        remove_dir(registry[i].dir);
    }
}

static void register_server(const struct server *server) {
    struct registration *entry = find_registration(server->dir);
    if (!entry && (entry = find_registration("")))
        memcpy(entry->dir, server->dir, sizeof entry->dir);
    if (entry) {
        entry->pid = server->pid;
        entry->stop_signal = server->stop_signal;
    }
    if (!owner && atexit(stop_all_at_exit) == 0) owner = getpid();
}

void server_make_dir(struct server *server, const char *name) {
    const char *base = getenv("TMPDIR");
    snprintf(server->dir, sizeof server->dir, "%.30s/pawl-%s-XXXXXX", base ? base : "/tmp", name);
    if (!mkdtemp(server->dir)) die("cannot create %s: %s", server->dir, strerror(errno));
    register_server(server);
}

void server_arg(struct server *server, const char *format, ...) {
    va_list arguments;
    int i = 0;

    while (server->argv[i])
        i++;
    if (i + 1 >= SERVER_ARGS) die("too many arguments");

    va_start(arguments, format);
    if (vasprintf(&server->argv[i], format, arguments) < 0) die("out of memory");
    va_end(arguments);
}

/* The server may run as a user that cannot read the build tree. */
static void copy_preload_library(const struct server *server) {
    char command[1024];
    snprintf(command, sizeof command, "install -m 644 '%s' '%s/skew.so'", server->preload,
             server->dir);
    if (system(command)) die("cannot copy %s to %s", server->preload, server->dir);
}

static void exec_server(const struct server *server, pid_t parent) {
    char path[sizeof server->dir + 16];
    sigset_t none;
    if (server->user && (setgroups(0, NULL) || setgid(server->group) || setuid(server->user)))
        _exit(1);

    prctl(PR_SET_PDEATHSIG, SIGKILL); /* must follow setuid, which clears it */
    if (getppid() != parent) _exit(1);

    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    setpgid(0, 0); /* Ctrl-C should reach only the test, which then stops its servers */
    snprintf(path, sizeof path, "%s/log", server->dir);

    int log = open(path, O_WRONLY | O_CREAT | O_APPEND, 0600);
    int null = open("/dev/null", O_RDONLY);
    if (log < 0 || null < 0 || chdir(server->dir)) _exit(1);

    dup2(null, 0);
    dup2(log, 1);
    dup2(log, 2);

    if (server->preload) {
        snprintf(path, sizeof path, "%s/skew", server->dir);
        setenv("PAWL_TEST_SKEW", path, 1);
        snprintf(path, sizeof path, "%s/skew.so", server->dir);
        setenv("LD_PRELOAD", path, 1);
    }

    execvp(server->argv[0], server->argv);
    dprintf(2, "cannot run %s: %s\n", server->argv[0], strerror(errno));
    _exit(127);
}

/* PostgreSQL refuses to start while processes of a killed postmaster are still running. Those
 * processes also write to the log, so the message need not be the last one. */
static bool restarted_too_early(const struct server *server) {
    char command[160];
    snprintf(command, sizeof command, "grep -q 'pre-existing shared memory block' %s/log",
             server->dir);
    return system(command) == 0;
}

void server_wait_ready(struct server *server) {
    int64_t end = clock_after_ms(clock_now_ns(), 60000);
    int status;

    while (!server->ready(server)) {
        bool ended = waitpid(server->pid, &status, WNOHANG) == server->pid;
        if (ended && WIFEXITED(status) && WEXITSTATUS(status) == 127)
            die("cannot run %s; check that it is installed and in PATH", server->argv[0]);
        if (ended && clock_now_ns() < end && restarted_too_early(server)) {
            poll(NULL, 0, 20);
            server_spawn(server);
        } else if (ended || clock_now_ns() > end) {
            fprintf(stderr, "server: %s did not start; the last lines of its log:\n",
                    server->argv[0]);
            char command[128];
            snprintf(command, sizeof command, "tail -5 %s/log >&2", server->dir);
            if (system(command)) fputs("(no log)\n", stderr);
            kill(server->pid, SIGKILL);
            exit(1);
        }
        poll(NULL, 0, 10);
    }
}

void server_spawn(struct server *server) {
    pid_t parent = getpid();
    if (server->preload) {
        skew_set(server, 0);
        copy_preload_library(server);
    }

    if (!server->stop_signal) server->stop_signal = SIGKILL;
    server->pid = fork();
    if (server->pid < 0) die("cannot fork: %s", strerror(errno));

    if (server->pid == 0) exec_server(server, parent);
    register_server(server);
}

void server_run(struct server *server) {
    server_spawn(server);
    server_wait_ready(server);
}

/* Prefers the library in the build tree to the installed one. */
const char *skew_library(void) {
    return access(SKEW_BUILT, R_OK) == 0 ? SKEW_BUILT : SKEW_INSTALLED;
}

static void write_skew(const struct server *server, off_t offset, const void *value, size_t size) {
    char path[sizeof server->dir + 8];
    snprintf(path, sizeof path, "%s/skew", server->dir);
    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    if (fd < 0 || pwrite(fd, value, size, offset) != (ssize_t)size)
        die("cannot write %s: %s", path, strerror(errno));
    close(fd);
}

void skew_set(const struct server *server, int64_t ms) {
    write_skew(server, offsetof(struct skew_file, offset_ms), &ms, sizeof ms);
}

void skew_set_stopped(const struct server *server, bool stopped) {
    int64_t now_us = clock_wall_us();
    if (stopped)
        write_skew(server, offsetof(struct skew_file, stopped_at_us), &now_us, sizeof now_us);
    write_skew(server, offsetof(struct skew_file, stopped), &stopped, sizeof stopped);
}

void server_kill(struct server *server, int signal) {
    if (!server->pid) return;
    kill(server->pid, signal);
    int64_t end = clock_after_ms(clock_now_ns(), signal == SIGSTOP ? 1000 : 5000);

    /* Wait until all threads have stopped. This times out if the server was already stopped. */
    if (signal == SIGSTOP)
        while (waitpid(server->pid, NULL, WUNTRACED | WNOHANG) == 0 && clock_now_ns() < end)
            poll(NULL, 0, 1);
    if (signal == SIGSTOP || signal == SIGCONT) return;

    while (waitpid(server->pid, NULL, WNOHANG) == 0) {
        /* PostgreSQL can miss a SIGQUIT during startup. */
        if (clock_now_ns() > end) kill(server->pid, SIGKILL);
        poll(NULL, 0, 2);
    }
    server->pid = 0;
}

void server_restart(struct server *server) {
    server_kill(server, SIGKILL);
    server_run(server);
}

void server_stop(struct server *server) {
    proxy_stop(server->bus_proxy);
    struct registration *entry = server->dir[0] ? find_registration(server->dir) : NULL;
    if (server->pid) kill(server->pid, SIGCONT);
    server_kill(server, server->stop_signal ? server->stop_signal : SIGKILL);
    if (server->dir[0]) remove_dir(server->dir);
    if (entry) *entry->dir = 0;
    if (server->storage) server_stop(server->storage);
    free(server->storage);
    for (int i = 0; server->argv[i]; i++)
        free(server->argv[i]);
    memset(server, 0, sizeof *server);
}

bool poll_until(bool (*condition)(void *), void *data, int ms) {
    int64_t end = clock_after_ms(clock_now_ns(), ms);
    for (;;) {
        if (condition(data)) return true;
        if (clock_now_ns() > end) return false;
        poll(NULL, 0, 10);
    }
}
