/* The process that executes the command. It is forked before the supervisor has threads or
 * connections, so the fork is cheap and the command cannot inherit the lock. The command starts
 * with the descriptors and signal settings that pawl inherited. */
#include "cli/common/lock_name.h"
#include "cli/common/secrets.h"
#include "cli/supervisor/state.h"
#include "os/linux/syscalls.h"
#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

static int compare_fds(const void *a, const void *b) {
    return *(const int *)a - *(const int *)b;
}

/* close_range needs Linux 5.9, and older seccomp profiles deny it. The fallback closes the
 * descriptors that /proc lists. */
static void close_fd_range(unsigned first, unsigned last) {
    if (close_range(first, last, 0) == 0) return;

    DIR *listing = opendir("/proc/self/fd");
    if (!listing) return;

    for (const struct dirent *entry; (entry = readdir(listing));) {
        int fd = atoi(entry->d_name);
        if ((unsigned)fd >= first && (unsigned)fd <= last && fd != dirfd(listing)) close(fd);
    }
    closedir(listing);
}

void close_fds_except(int *keep, size_t n) {
    int next = 3;
    qsort(keep, n, sizeof *keep, compare_fds);
    for (size_t i = 0; i < n; i++) {
        if (keep[i] < next) continue;
        if (keep[i] > next) close_fd_range((unsigned)next, (unsigned)keep[i] - 1);
        next = keep[i] + 1;
    }
    close_fd_range((unsigned)next, ~0U);
}

void silence_stdio(void) {
    int null = open("/dev/null", O_RDWR | O_CLOEXEC);
    if (null < 0) return;

    dup2(null, STDIN_FILENO);
    dup2(null, STDOUT_FILENO);
    if (null > 2) close(null);
}

/* Sets the variable to `to` if its value is `from`. Returns false if out of memory. */
static bool replace_number(const char *name, uintmax_t from, uintmax_t to) {
    char text[24];
    const char *value = getenv(name);
    snprintf(text, sizeof text, "%ju", from);
    if (!value || strcmp(value, text) != 0) return true;

    snprintf(text, sizeof text, "%ju", to);
    return setenv(name, text, 1) == 0;
}

static ino_t pidfd_inode(pid_t pid) {
    struct stat st;
    int fd = pidfd_open(pid, 0);
    if (fd < 0) return 0;

    ino_t inode = fstat(fd, &st) == 0 ? st.st_ino : 0;
    close(fd);
    return inode;
}

/* A service manager addresses sockets and watchdog settings to the process that it started. The
 * command ignores them unless the variables name the command, so this replaces the frontend's ID in
 * them with that of this process. Returns 0 or an errno. */
static int readdress_environment(pid_t frontend) {
    static const char *const names[] = {"LISTEN_PID", "WATCHDOG_PID", "SYSTEMD_EXEC_PID"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (!replace_number(names[i], (uintmax_t)frontend, (uintmax_t)getpid())) return ENOMEM;

    if (getenv("LISTEN_PIDFDID") &&
        !replace_number("LISTEN_PIDFDID", pidfd_inode(frontend), pidfd_inode(getpid())))
        return ENOMEM;
    return 0;
}

static bool set_number(const char *variable, int64_t number) {
    char text[24];
    snprintf(text, sizeof text, "%" PRId64, number);
    return setenv(variable, text, 1) == 0;
}

/* Sets the variables of one name, or removes those that an outer run has set. */
static bool set_name_and_token(const struct run *run, int index) {
    const struct run_result *result = &run->shared->result;
    struct lock_variables variables = lock_name_variables(index);
    if (index >= grant_count_names(&run->options))
        return unsetenv(variables.name) == 0 && unsetenv(variables.token) == 0;

    char buffer[PATH_MAX];
    return setenv(variables.name, grant_name(&run->options, result->slot, index, buffer), 1) == 0 &&
           set_number(variables.token, grant_token(result, index));
}

/* Sets the PAWL_* variables, replacing inherited values. Returns 0 or an errno. */
static int set_environment(const struct run *run, pid_t supervisor) {
    const struct run_result *result = &run->shared->result;
    for (int i = 0; i < PAWL_MAX_NAMES; i++)
        if (!set_name_and_token(run, i)) return ENOMEM;
    if (result->slot && !set_number("PAWL_SLOT", result->slot)) return ENOMEM;
    if (*result->period.id && setenv("PAWL_PERIOD", result->period.id, 1)) return ENOMEM;

    char backend[32];
    const char *url = run->options.common.url;
    snprintf(backend, sizeof backend, "%.*s", (int)strcspn(url, ":"), url);

    char *chain = nested_chain(&run->options, supervisor, result);
    int failed = !chain || setenv("PAWL_BACKEND", backend, 1) || setenv("PAWL_ENCLOSING", chain, 1);
    free(chain);
    return failed ? ENOMEM : 0;
}

static _Noreturn void child_main(struct run *run, pid_t supervisor, int start_fd, int exec_fd) {
    char byte;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != supervisor) _exit(0); /* the parent died before the prctl */

    ssize_t n;
    do
        n = read(start_fd, &byte, 1);
    while (n < 0 && errno == EINTR);
    if (n != 1) _exit(0); /* the lock was not acquired */

    int error = readdress_environment(run->frontend);
    if (!error && !run->fence_only) error = set_environment(run, supervisor);
    if (!error) {
        sigprocmask(SIG_SETMASK, &run->mask, NULL);
        secrets_execvp(run->options.command);
        error = errno;
    }

    if (write(exec_fd, &error, sizeof error) < 0) _exit(1);
    _exit(error == ENOENT ? EXIT_NOT_FOUND : EXIT_CANNOT_EXEC);
}

int child_fork(struct run *run, struct child *ret) {
    int go_pipe[2], exec_pipe[2];
    pid_t supervisor = getpid();
    if (pipe2(go_pipe, O_CLOEXEC)) return errno;
    if (pipe2(exec_pipe, O_CLOEXEC)) {
        int error = errno;
        close(go_pipe[0]);
        close(go_pipe[1]);
        return error;
    }

    pid_t pid = fork();
    if (pid == 0) {
        close(go_pipe[1]); /* so that the supervisor's exit causes EOF */
        child_main(run, supervisor, go_pipe[0], exec_pipe[1]);
    }

    int error = errno;
    close(go_pipe[0]);
    close(exec_pipe[1]);
    *ret = (struct child){.pid = pid, .start_fd = go_pipe[1], .exec_fd = exec_pipe[0]};
    ret->group = run->terminal ? getpgrp() : pid;

    /* The parent moves the child to its own process group, because the child could be killed before
     * it did so itself. Its exit from the caller's process group could orphan that group, and the
     * kernel would then send SIGHUP if a member is stopped. */
    if (pid > 0 && !run->terminal) setpgid(pid, pid);
    return pid < 0 ? error : 0;
}

void child_start(struct child *child) {
    assert(child->pid > 0 && child->start_fd >= 0);
    if (write(child->start_fd, "", 1) != 1) kill(child->pid, SIGKILL);
    close(child->start_fd);
    child->start_fd = -1;
}

int child_exec_errno(struct child *child) {
    int error = 0;
    ssize_t n = read(child->exec_fd, &error, sizeof error);
    close(child->exec_fd);
    child->exec_fd = -1;
    return n == sizeof error ? error : 0;
}
