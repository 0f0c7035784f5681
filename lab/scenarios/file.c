/* Scenarios for file locks on one machine. */
#include "lab/scenarios/fixture.h"
#include <errno.h>
#include <fcntl.h>
#include <linux/sched.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

struct scenario_directory {
    char dir[96];
    char url[112];
};

static void create_lock_dir(struct fixture *fixture, struct scenario_directory *locks) {
    snprintf(locks->dir, sizeof locks->dir, "%s/locks", fixture_dir(fixture));
    snprintf(locks->url, sizeof locks->url, "file:%s", locks->dir);
    if (mkdir(locks->dir, 0700))
        fixture_fail(fixture, "cannot create %s: %s", locks->dir, strerror(errno));
}

static void run_removed(struct fixture *fixture) {
    struct scenario_directory locks;
    char path[112];

    create_lock_dir(fixture, &locks);
    struct worker *a = fixture_worker(fixture, "A", locks.url);
    struct worker *b = fixture_worker(fixture, "B", locks.url);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    snprintf(path, sizeof path, "%s/lock", locks.dir);
    if (unlink(path)) fixture_fail(fixture, "cannot remove %s: %s", path, strerror(errno));

    fixture_fault(fixture, "lock file", "a cleanup job removes the lock file");
    worker_must_acquire(fixture, b, 5000);
    worker_write(fixture, b);
    fixture_sleep(300);
    worker_write_unchecked(fixture, a); /* A checked its lock before the removal */
    worker_release(fixture, a);
}

/* Starts a process with a dead process's pid, as can happen after a reboot or pid wraparound.
 * Returns false if an unrelated process already has the pid. */
static bool reuse_pid(struct fixture *fixture, pid_t pid) {
    struct clone_args args = {
        .exit_signal = SIGCHLD, .set_tid = (uint64_t)(uintptr_t)&pid, .set_tid_size = 1};
    pid_t parent = getpid();
    long child = syscall(SYS_clone3, &args, sizeof args);
    if (child == 0) {
        signal(SIGTERM, SIG_DFL);
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        while (getppid() == parent)
            pause();
        _exit(0);
    }

    if (child < 0 && errno != EEXIST)
        fixture_skip(fixture, "choosing a pid needs CAP_SYS_ADMIN: %s", strerror(errno));
    return child > 0;
}

static void run_pid(struct fixture *fixture) {
    struct scenario_directory locks;
    create_lock_dir(fixture, &locks);
    struct worker *a = fixture_worker(fixture, "A", locks.url);
    struct worker *b = fixture_worker(fixture, "B", locks.url);

    worker_must_acquire(fixture, a, 5000);
    worker_write(fixture, a);
    pid_t pid = a->pid;
    worker_kill(fixture, a);
    bool is_our_child = reuse_pid(fixture, pid);
    fixture_log(fixture, "another program gets A's pid");

    if (worker_acquire(fixture, b, 4000))
        worker_write(fixture, b);
    else
        fixture_violation(fixture,
                          "the lock is never freed, because the dead holder's pid was reused");

    if (is_our_child) {
        kill(pid, SIGKILL);
        waitpid(pid, NULL, 0);
    }
}

static void write_line(const char *path, const char *format, unsigned id) {
    int fd = open(path, O_WRONLY | O_CLOEXEC);
    if (fd < 0) return;
    dprintf(fd, format, id, id);
    close(fd);
}

/* Mounts a small tmpfs in a private mount namespace. Without root, this also needs a user
 * namespace. */
static void mount_small_disk(struct fixture *fixture, const char *dir) {
    unsigned user = getuid();
    unsigned group = getgid();

    if (unshare(CLONE_NEWNS | (user ? CLONE_NEWUSER : 0)))
        fixture_skip(fixture, "cannot create a mount namespace: %s", strerror(errno));
    if (user) {
        write_line("/proc/self/setgroups", "deny", 0);
        write_line("/proc/self/uid_map", "%u %u 1", user);
        write_line("/proc/self/gid_map", "%u %u 1", group);
    }

    if (mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL) ||
        mount("tmpfs", dir, "tmpfs", 0, "size=256k,mode=0700"))
        fixture_skip(fixture, "cannot mount a tmpfs: %s", strerror(errno));
}

static void fill_disk(struct fixture *fixture, const char *path) {
    static const char block[4096];
    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    int blocks = 0;

    while (fd >= 0 && write(fd, block, sizeof block) == (ssize_t)sizeof block && blocks < 1000)
        blocks++;
    bool full = fd >= 0 && errno == ENOSPC;
    if (fd >= 0) close(fd);
    if (!full) fixture_fail(fixture, "cannot fill the disk");
}

static void acquire_write_release(struct fixture *fixture, struct worker *worker) {
    if (!worker_acquire(fixture, worker, 3000)) return;
    worker_write(fixture, worker);
    fixture_sleep(200);
    worker_release(fixture, worker);
}

static void run_full(struct fixture *fixture) {
    struct scenario_directory locks;
    char filler[112];

    create_lock_dir(fixture, &locks);
    mount_small_disk(fixture, locks.dir);
    snprintf(filler, sizeof filler, "%s/log", locks.dir);

    struct worker *a = fixture_worker(fixture, "A", locks.url);
    struct worker *b = fixture_worker(fixture, "B", locks.url);

    acquire_write_release(fixture, a);
    acquire_write_release(fixture, b);
    fill_disk(fixture, filler);
    fixture_fault(fixture, "disk", "a log fills the disk");

    acquire_write_release(fixture, a);
    unlink(filler);
    fixture_fault_end(fixture, "disk", "the log is removed, which frees disk space");

    acquire_write_release(fixture, b);
    acquire_write_release(fixture, a);
}

#define FILES .service = "file", .needs = "", .naive_breaks = true

const struct scenario scenario_file_removed = {
    .name = "file-removed",
    .title = "the lock file is removed while it is held",
    .summary = "A locks a file. A cleanup job or another script removes it. B creates a new file "
               "with the same name and locks that file.",
    .assumption = "Old lock files can safely be removed.",
    .explanation = "The kernel locks the file, not its name. pawl notifies A within about 50 ms, "
                   "but a write may already be in progress. The token counter is in a separate "
                   "file and keeps increasing, so a guard rejects A's write.",
    FILES,
    .naive = &naive_flock,
    .pawl_breaks = true,
    .quick = true,
    .run = run_removed};

const struct scenario scenario_stale_pid = {
    .name = "stale-pid",
    .title = "the pid in a dead holder's pid file is reused",
    .summary = "A writes its pid to a file and is killed. Another program gets the same pid. B "
               "sees that the pid is running and waits forever.",
    .assumption = "kill -0 shows whether the holder is alive.",
    .explanation = "kill -0 only shows that some process in this pid namespace has that pid. A "
                   "kernel lock is released when its holder dies, regardless of pid reuse.",
    FILES,
    .naive = &naive_pidfile,
    .run = run_pid};

const struct scenario scenario_full_disk = {
    .name = "full-disk",
    .title = "the disk that stores the token counter fills up",
    .summary = "The naive lock writes its counter to a new file and renames it over the old one. "
               "The disk is full, so the new file is empty. Tokens restart at 1.",
    .assumption = "A rename is atomic, so the counter has either its old or its new value.",
    .explanation = "The rename succeeds even if the write failed. pawl overwrites its counter, "
                   "protects it with a checksum, and grants no lock if the write fails.",
    FILES,
    .naive = &naive_counter,
    .naive_uses_guard = true,
    .run = run_full};
