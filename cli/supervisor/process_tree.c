/* A tree is killed in rounds. Each round signals every level of the tree, because a killed parent
 * passes its children on only once it is scheduled. The round then kills the direct children again,
 * which is fast enough to catch a process that repeatedly forks and exits. Stopping all processes
 * first cannot keep up with such a process. */
#include "cli/supervisor/process_tree.h"
#include "os/clock.h"
#include "os/linux/syscalls.h"
#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum {
    KILL_ROUNDS = 8,
    KILL_PER_PROCESS_NS = 100000,
    MIN_SIGNALLED = 16, /* processes that get SIGTERM even if SIGKILL is already due */
    MAX_ENTRY_TEXT = 48
};

static ssize_t read_file(const char *path, char *buffer, size_t size) {
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return -1;

    size_t length = 0;
    ssize_t n;
    while (length < size - 1 && (n = read(fd, buffer + length, size - 1 - length)) > 0)
        length += (size_t)n;
    close(fd);
    buffer[length] = 0;
    return (ssize_t)length;
}

struct process_info process_inspect(pid_t pid) {
    struct process_info info = {0};
    char path[40], text[1024];
    snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    if (read_file(path, text, sizeof text) <= 0) return info;

    /* The name may contain ')', so it ends at the last one. */
    char *name = strchr(text, '('), *end = strrchr(text, ')');
    if (!name || !end ||
        sscanf(
            end + 1,
            " %c %d %*d %*d %*d %*d %*u %*u %*u %*u %*u %*u %*u %*d %*d %*d %*d %*d %*d %" SCNu64,
            &info.state, &info.parent, &info.start_ticks) != 3)
        return (struct process_info){0};

    *end = 0;
    snprintf(info.name, sizeof info.name, "%s", name + 1);
    return info;
}

/* A stopped supervisor can collect thousands of zombies. The pidfd of a zombie is readable, so
 * polling it skips them much faster than reading /proc. */
bool process_open(pid_t pid, struct process *ret) {
    *ret = (struct process){.pid = pid, .fd = pidfd_open(pid, 0)};
    if (ret->fd < 0) return process_inspect(pid).state != 0;
    if (poll(&(struct pollfd){.fd = ret->fd, .events = POLLIN}, 1, 0) != 1) return true;

    close(ret->fd);
    return false;
}

void process_signal(struct process process, int sig, siginfo_t *queued) {
    assert(process.pid > 0); /* kill(2) would signal other processes */
    if (process.fd >= 0 && (pidfd_send_signal(process.fd, sig, queued, 0) == 0 || errno == ESRCH))
        return;

    if (queued)
        sigqueue(process.pid, sig, queued->si_value);
    else
        kill(process.pid, sig);
}

void process_close(struct process process) {
    if (process.fd >= 0) close(process.fd);
}

/* --- listing --- */

struct tree_entry {
    pid_t pid;
    pid_t parent;
};

struct process_list {
    struct tree_entry *entries;
    size_t count;
    size_t capacity;
};

static void append_process(struct process_list *list, pid_t pid, pid_t parent) {
    if (list->count == list->capacity) {
        size_t capacity = list->capacity ? 2 * list->capacity : 64;
        struct tree_entry *entries = realloc(list->entries, capacity * sizeof *entries);
        if (!entries) return; /* the next round will list the process again */
        list->entries = entries;
        list->capacity = capacity;
    }
    list->entries[list->count++] = (struct tree_entry){.pid = pid, .parent = parent};
}

static void add_children_of_thread(struct process_list *list, pid_t pid, const char *thread) {
    char path[64], buffer[4096];
    snprintf(path, sizeof path, "/proc/%d/task/%.16s/children", (int)pid, thread);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return;

    ssize_t n;
    long child = 0;
    while ((n = read(fd, buffer, sizeof buffer)) > 0)
        for (ssize_t i = 0; i < n; i++) {
            if (buffer[i] >= '0' && buffer[i] <= '9') {
                child = 10 * child + (buffer[i] - '0');
            } else if (child) {
                append_process(list, (pid_t)child, pid);
                child = 0;
            }
        }
    close(fd);
}

/* Scans all of /proc. This is the fallback for kernels without CONFIG_PROC_CHILDREN. */
static void scan_for_children(struct process_list *list, pid_t parent) {
    DIR *proc = opendir("/proc");
    if (!proc) return;

    for (struct dirent *entry; (entry = readdir(proc));) {
        pid_t pid = atoi(entry->d_name);
        if (pid > 0 && process_inspect(pid).parent == parent) append_process(list, pid, parent);
    }
    closedir(proc);
}

static bool kernel_lists_children(void) {
    return access("/proc/thread-self/children", F_OK) == 0;
}

static void add_children(struct process_list *list, pid_t pid) {
    char path[40];
    if (!kernel_lists_children()) {
        scan_for_children(list, pid);
        return;
    }

    snprintf(path, sizeof path, "/proc/%d/task", (int)pid);
    DIR *threads = opendir(path);
    if (!threads) return;

    for (struct dirent *entry; (entry = readdir(threads));)
        if (entry->d_name[0] != '.') add_children_of_thread(list, pid, entry->d_name);
    closedir(threads);
}

bool tree_visible(void) {
    char self[32];
    return read_file("/proc/self/stat", self, sizeof self) > 0 && atoi(self) == getpid() &&
           process_inspect(getpid()).state;
}

static int64_t kill_duration_ns(const struct process_list *list) {
    return (int64_t)list->count * KILL_PER_PROCESS_NS;
}

/* Whether to visit this entry. A walk ends early when the remaining time is needed for SIGKILL. */
static bool should_visit(const struct process_list *list, size_t index, int64_t deadline_ns) {
    if (index >= list->count) return false;
    return index < MIN_SIGNALLED || clock_now_ns() + kill_duration_ns(list) < deadline_ns;
}

/* Lists the descendants of `root`, parents first. Processes that start during the call may be
 * missing. The caller frees the entries. */
static struct process_list list_tree(pid_t root, int64_t deadline_ns) {
    struct process_list list = {0};
    add_children(&list, root);

    for (size_t i = 0; should_visit(&list, i, deadline_ns); i++) {
        struct process process;
        if (!process_open(list.entries[i].pid, &process)) continue;

        process_close(process);
        add_children(&list, list.entries[i].pid);
    }
    return list;
}

/* --- signalling --- */

/* Returns false if the process has exited. An unexpected parent means that the pid has been
 * reused. */
static bool open_entry(const struct tree_entry *entry, pid_t root, struct process *ret) {
    if (!process_open(entry->pid, ret)) return false;

    pid_t parent = process_inspect(entry->pid).parent;
    if (parent == entry->parent || parent == root || parent == getpid()) return true;

    process_close(*ret);
    return false;
}

bool process_ignores_signal(pid_t pid, int sig) {
    static const char key[] = "\nSigIgn:";
    char path[40], text[4096];
    snprintf(path, sizeof path, "/proc/%d/status", (int)pid);
    if (read_file(path, text, sizeof text) <= 0) return false;

    const char *line = strstr(text, key);
    return line && (strtoull(line + strlen(key), NULL, 16) >> (sig - 1) & 1);
}

/* The supervisor of a nested pawl must outlive its job, or the inner lock would be free too early.
 * It kills that job itself once its frontend is dead. While it has children, it therefore gets
 * SIGCONT instead of SIGKILL, in case it is stopped. */
static int kill_signal_for(pid_t pid) {
    struct process_info info = process_inspect(pid);
    if (strcmp(info.name, SUPERVISOR_NAME) != 0) return SIGKILL;

    struct process_list children = {0};
    add_children(&children, pid);
    free(children.entries);
    return children.count ? SIGCONT : SIGKILL;
}

int64_t tree_pass_signal(pid_t root, struct job_signal job, int64_t deadline_ns) {
    struct process_list list = list_tree(root, deadline_ns);

    for (size_t i = 0; should_visit(&list, i, deadline_ns); i++) {
        pid_t pid = list.entries[i].pid;
        struct process process;
        if (!open_entry(&list.entries[i], root, &process)) continue;

        bool in_job =
            job.number && getpgid(pid) == job.group && !process_ignores_signal(pid, job.number);
        if (!in_job)
            process_signal(process, SIGTERM, NULL);
        else if (!job.delivered)
            process_signal(process, job.number, NULL);
        process_signal(process, SIGCONT, NULL);
        process_close(process);
    }

    free(list.entries);
    return kill_duration_ns(&list);
}

int64_t tree_terminate(pid_t root, int64_t deadline_ns) {
    return tree_pass_signal(root, (struct job_signal){0}, deadline_ns);
}

/* --- killing --- */

/* Kills each process as soon as its children are known. */
static void kill_descendants(void) {
    pid_t self = getpid();
    struct process_list list = {0};
    add_children(&list, self);

    for (size_t i = 0; i < list.count; i++) {
        pid_t pid = list.entries[i].pid;
        struct process process;
        if (!open_entry(&list.entries[i], self, &process)) continue;

        add_children(&list, pid);
        process_signal(process, kill_signal_for(pid), NULL);
        process_close(process);
    }
    free(list.entries);
}

/* Reaps exited children. Returns true if no children remain. */
static bool reap_children(pid_t leader, struct tree_kill_result *ret) {
    for (;;) {
        int status;
        pid_t pid = waitpid(-1, &status, WNOHANG);
        if (pid < 0) return errno == ECHILD;
        if (pid == 0) return false;
        if (pid == leader) ret->leader_status = status;
    }
}

/* Returns the pid of a child if none of the children could be signalled, else 0. */
static pid_t kill_children(void) {
    struct process_list list = {0};
    add_children(&list, getpid());
    pid_t survivor = list.count ? list.entries[0].pid : 0;

    /* A direct child keeps its pid until it is reaped, so no pidfd is needed. */
    for (size_t i = 0; i < list.count; i++)
        if (kill(list.entries[i].pid, kill_signal_for(list.entries[i].pid)) == 0) survivor = 0;

    free(list.entries);
    return survivor;
}

bool tree_kill(pid_t leader, struct tree_kill_result *ret) {
    sigset_t chld;
    sigemptyset(&chld);
    sigaddset(&chld, SIGCHLD);
    *ret = (struct tree_kill_result){.leader_status = -1};

    pid_t survivor = 0;
    for (int round = 0; round < KILL_ROUNDS; round++) {
        if (round > 0) sigtimedwait(&chld, NULL, &(struct timespec){.tv_nsec = 1000000});

        /* Without the kernel's lists of children, the walk would scan /proc for every process,
         * which is too slow. The round then kills only the direct children, whose own children
         * become direct ones. */
        if (!survivor && kernel_lists_children()) kill_descendants();
        if (reap_children(leader, ret)) return true;

        survivor = kill_children();
        if (reap_children(leader, ret)) return true;
    }

    kill_descendants();
    ret->survivor_pid = survivor;
    return false;
}

void tree_describe(pid_t root, char *ret, size_t size) {
    struct process_list list = list_tree(root, INT64_MAX);
    struct tree_entry *entries = list.entries;
    size_t length = 0;
    for (size_t i = 0; i < list.count && length < size - MAX_ENTRY_TEXT; i++) {
        struct process_info info = process_inspect(entries[i].pid);
        if (info.state && info.state != 'Z')
            length += (size_t)snprintf(ret + length, size - length, "%s%s (pid %d)",
                                       length ? ", " : "", info.name, (int)entries[i].pid);
    }
    free(entries);
}
