/* process_tree.h: the processes below one: listed, signalled, killed.
 *
 * The caller is a child subreaper, so whatever is orphaned below it becomes its own child: a tree
 * is dead when waitpid says that there are no children. Pids below a direct child may be reused at
 * any moment; they are signalled through a pidfd that was checked after it was opened. */
#ifndef PAWL_CLI_SUPERVISOR_PROCESS_TREE_H
#define PAWL_CLI_SUPERVISOR_PROCESS_TREE_H
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

#define SUPERVISOR_NAME "pawl-holder"

struct tree_entry {
    pid_t pid, parent;
};

/* Whether /proc shows what runs below this process. It does not where it is not mounted, as in a
 * bare chroot, or belongs to another pid namespace. */
bool tree_visible(void);
/* Everything below root, parents before children; the number of entries. *ret is to be freed. What
 * is forked meanwhile may be missing. */
size_t tree_list(pid_t root, struct tree_entry **ret);
/* "sleep (pid 4711), sh (pid 4712)": what runs below root, as far as there is room. ret is
 * untouched if nothing does. */
void tree_names(pid_t root, char *ret, size_t size);
/* Sends SIGTERM to everything below root, then SIGCONT so that a stopped process acts on it.
 * Returns the number of processes found. */
size_t tree_terminate(pid_t root);

/* A termination signal that was addressed to a job. */
struct job_signal {
    int number;     /* 0: none */
    pid_t group;    /* the job's process group */
    bool delivered; /* the terminal has already sent it to the whole group */
};
/* Like tree_terminate, but members of the job's group that do not ignore the job's signal get that
 * signal, once. An additional SIGTERM would interrupt their cleanup. */
size_t tree_pass_signal(pid_t root, struct job_signal job);

struct tree_death {
    pid_t spared_pid;  /* if only children that we may not signal remain: one of them; else 0 */
    int leader_status; /* wait status of `leader` if it was reaped here, else -1 */
};
/* Kills and reaps everything below the calling process. Returns false if processes remain after a
 * few rounds, because they belong to another user or are blocked in the kernel; call it again then.
 * SIGCHLD must be blocked. leader: the process whose status is wanted, or 0. */
bool tree_kill(pid_t leader, struct tree_death *ret);

/* The one-letter state of a process ('R', 'S', 'T', ...), 0 if there is none; parent, group and
 * start time (clock ticks since boot) where not NULL; name: at least 16 bytes, or NULL. */
char process_state(pid_t pid, pid_t *ret_parent, pid_t *ret_group, uint64_t *ret_start,
                   char *ret_name);
#endif
