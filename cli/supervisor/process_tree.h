/* Lists, signals and kills the descendants of a process.
 *
 * Signalling the job's process group is not enough, because a descendant can leave it with
 * setsid(2) or setpgid(2). On a terminal, the group also contains the frontend and the rest of its
 * pipeline. So this module follows the parent links in /proc. The caller must be a child subreaper,
 * so that orphaned descendants become its children and stay in the tree.
 *
 * A listing can be incomplete, because processes can fork while it is read. It only finds processes
 * to signal. The proof that the tree is dead is that waitpid reports no remaining children. The pid
 * of an indirect descendant can be reused at any time, so it is signalled through a pidfd that is
 * validated after opening. Where a sandbox or an old kernel has no pidfds, kill(2) follows that
 * validation directly. */
#ifndef PAWL_CLI_SUPERVISOR_PROCESS_TREE_H
#define PAWL_CLI_SUPERVISOR_PROCESS_TREE_H
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#define SUPERVISOR_NAME "pawl-holder"

/* Returns false if /proc is not mounted or belongs to another pid namespace. */
bool tree_visible(void);

/* Formats as many descendants as fit, as in "sleep (pid 4711), sh (pid 4712)". Leaves `ret`
 * unchanged if there are none. */
void tree_describe(pid_t root, char *ret, size_t size);

/* Sends SIGTERM to everything below root, then SIGCONT so that a stopped process acts on it.
 * Returns an estimate of how many nanoseconds it takes to kill these processes. Skips the rest of a
 * large tree once only that much time remains until `deadline_ns`. */
int64_t tree_terminate(pid_t root, int64_t deadline_ns);

/* A termination signal that was addressed to a job. */
struct job_signal {
    int number;     /* 0 if there was no signal */
    pid_t group;    /* the job's process group */
    bool delivered; /* the terminal has already sent it to the whole group */
};

/* Like tree_terminate, but members of the job's group that do not ignore the job's signal get that
 * signal, once. An additional SIGTERM would interrupt their cleanup. */
int64_t tree_pass_signal(pid_t root, struct job_signal job, int64_t deadline_ns);

struct tree_kill_result {
    pid_t survivor_pid; /* a remaining child, if none of them may be signalled */
    int leader_status;  /* wait status of `leader` if it was reaped here, else -1 */
};

/* Kills and reaps all descendants of the caller, which must have blocked SIGCHLD. Returns false if
 * some remain because they belong to another user or are blocked in the kernel. The caller should
 * then retry. `leader` is the process whose status is reported, or 0. */
bool tree_kill(pid_t leader, struct tree_kill_result *ret);

/* A process that is about to be signalled. */
struct process {
    pid_t pid;
    int fd; /* a pidfd, or -1 if the system provides none */
};

/* Returns false if the process is gone. Otherwise the caller must call process_close. */
bool process_open(pid_t pid, struct process *ret);

/* `queued` is NULL, or carries the value of a signal from sigqueue(3). */
void process_signal(struct process process, int sig, siginfo_t *queued);

void process_close(struct process process);

struct process_info {
    char state; /* 'R', 'S', 'T', ... */
    pid_t parent;
    uint64_t start_ticks; /* since boot */
    char name[16];
};

/* All fields are zero if the process does not exist. */
struct process_info process_inspect(pid_t pid);

/* Returns false if the process does not exist. */
bool process_ignores_signal(pid_t pid, int sig);
#endif
