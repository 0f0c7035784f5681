#include "lab/harness/sandbox.h"
#include "lab/harness/command.h"
#include "os/clock.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

enum {
    GRACE_PERIOD_S = 3,
    KILL_TIMEOUT_MS = 12000,
    MAX_TMPDIR = 80,
    MAX_SERVER_TMPDIR = 14, /* the paths of Unix sockets must be short */
};

volatile sig_atomic_t lab_interrupted;
static char sandbox_dir[MAX_TMPDIR + 20];

/* --- child processes --- */

static bool is_postgres(pid_t pid) {
    char path[32];
    char name[16] = "";

    snprintf(path, sizeof path, "/proc/%d/comm", (int)pid);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return false;

    ssize_t n = read(fd, name, sizeof name - 1);
    close(fd);
    return n > 0 && strncmp(name, "postgres", 8) == 0;
}

/* With `graceful`, PostgreSQL gets SIGQUIT, because SIGKILL would leak its shared memory. */
static void kill_children(bool graceful) {
    char path[64];
    char text[4096];
    char *cursor = text;

    snprintf(path, sizeof path, "/proc/self/task/%d/children", (int)getpid());
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return;

    ssize_t n = read(fd, text, sizeof text - 1);
    close(fd);
    text[n > 0 ? n : 0] = 0;

    for (pid_t pid; (pid = (pid_t)strtol(cursor, &cursor, 10)) > 0 && *cursor == ' ';) {
        kill(pid, graceful && is_postgres(pid) ? SIGQUIT : SIGKILL);
        kill(pid, SIGCONT);
    }
}

void sandbox_kill_children(int64_t ms) {
    int64_t start = clock_now_ns();
    int64_t deadline = clock_after_ms(start, ms);

    for (;;) {
        pid_t ended;
        kill_children(clock_now_ns() < start + (deadline - start) / 2);
        while ((ended = waitpid(-1, NULL, WNOHANG)) > 0) {
        }
        if ((ended < 0 && errno == ECHILD) || clock_now_ns() > deadline) return;
        poll(NULL, 0, 5);
    }
}

/* --- the directory --- */

static void remove_dir(const char *dir) {
    if (access(dir, F_OK)) return;
    pid_t pid = fork();
    if (pid == 0) {
        execlp("rm", "rm", "-rf", "--", dir, (char *)NULL);
        _exit(127);
    }

    int status = -1;
    while (pid > 0 && waitpid(pid, &status, 0) < 0 && errno == EINTR) {
    }
    if (status) lab_error("cannot remove %s", dir);
}

/* Marks the directory as in use. Forked processes inherit the lock, so it stays held until they
 * have all exited. The file is locked before it gets its final name. */
static bool lock_dir(const char *dir) {
    char temp_path[sizeof sandbox_dir + 16];
    char path[sizeof sandbox_dir + 16];
    snprintf(temp_path, sizeof temp_path, "%s/.lock-new", dir);
    snprintf(path, sizeof path, "%s/.lock", dir);
    int fd = open(temp_path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    /* The descriptor stays open until the process exits. */
    return fd >= 0 && flock(fd, LOCK_EX | LOCK_NB) == 0 && rename(temp_path, path) == 0;
}

static void remove_if_abandoned(int base, const char *dir, const char *name) {
    char path[sizeof sandbox_dir + 16];
    struct stat info;

    snprintf(path, sizeof path, "%.24s/.lock", name);
    int fd = openat(base, path, O_RDWR | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0) return;

    if (fstat(fd, &info) == 0 && info.st_uid == geteuid() && flock(fd, LOCK_EX | LOCK_NB) == 0) {
        snprintf(path, sizeof path, "%.80s/%.24s", dir, name);
        remove_dir(path);
    }
    close(fd);
}

/* Removes the directories of earlier runs that were killed before they could clean up. */
static void remove_abandoned_dirs(const char *base) {
    DIR *dir = opendir(base);
    for (struct dirent *entry; dir && (entry = readdir(dir));)
        if (strncmp(entry->d_name, "pawl-lab-", 9) == 0 && strlen(entry->d_name) == 15)
            remove_if_abandoned(dirfd(dir), base, entry->d_name);
    if (dir) closedir(dir);
}

static int create_dir(bool starts_servers) {
    const char *base = getenv("TMPDIR");
    if (!base || !*base || strlen(base) > (starts_servers ? MAX_SERVER_TMPDIR : MAX_TMPDIR))
        base = "/tmp";
    remove_abandoned_dirs(base);
    snprintf(sandbox_dir, sizeof sandbox_dir, "%s/pawl-lab-XXXXXX", base);
    if (!mkdtemp(sandbox_dir) || chmod(sandbox_dir, 0711) || !lock_dir(sandbox_dir))
        return lab_error("cannot create a directory in %s: %s", base, strerror(errno));

    setenv("TMPDIR", sandbox_dir, 1);
    return LAB_OK;
}

/* --- parent and child --- */

static void clean_up(void) {
    /* The watchdog thread may call this function concurrently. */
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    pthread_mutex_lock(&mutex);
    sandbox_kill_children(3000);
    remove_dir(sandbox_dir);
    pthread_mutex_unlock(&mutex);
}

static sem_t interrupted;

static void interrupt(int signal) {
    lab_interrupted = signal;
    sem_post(&interrupted);
}

/* Cleans up and exits if the subcommand does not return soon after a signal. This is a thread
 * because the cleanup is not async-signal-safe. */
static void *watchdog_main(void *unused) {
    (void)unused;
    while (sem_wait(&interrupted))
        continue;
    int64_t deadline = clock_after_ms(clock_now_ns(), GRACE_PERIOD_S * 1000);
    while (clock_now_ns() < deadline)
        poll(NULL, 0, 100);
    clean_up();
    _exit(LAB_INTERRUPTED);
}

/* The watchdog blocks all signals, so that they interrupt the main thread. */
static void start_watchdog(void) {
    sigset_t all;
    sigset_t old;
    pthread_t thread;

    sem_init(&interrupted, 0, 0);
    sigfillset(&all);
    sigprocmask(SIG_SETMASK, &all, &old);
    if (pthread_create(&thread, NULL, watchdog_main, NULL) == 0) pthread_detach(thread);
    sigprocmask(SIG_SETMASK, &old, NULL);
}

static _Noreturn void child_main(int (*fn)(const void *), const void *data, pid_t parent,
                                 const sigset_t *mask, int *ret) {
    struct sigaction act = {.sa_handler = interrupt};
    start_watchdog();
    setpgid(0, 0); /* terminal signals go to the parent, which forwards them */
    signal(SIGTTOU, SIG_IGN);
    sigaction(SIGTERM, &act, NULL);
    sigaction(SIGINT, &act, NULL);
    sigaction(SIGQUIT, &act, NULL);
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    prctl(PR_SET_PDEATHSIG, SIGTERM);
    if (getppid() != parent) raise(SIGTERM);
    sigprocmask(SIG_SETMASK, mask, NULL);

    int code = fn(data);
    int64_t deadline = clock_after_ms(clock_now_ns(), lab_interrupted ? 0 : 5000);

    /* Give the servers' remaining child processes time to exit. */
    while (waitpid(-1, NULL, WNOHANG) >= 0 && clock_now_ns() < deadline)
        poll(NULL, 0, 10);
    clean_up();
    *ret = lab_finish_output(code);
    exit(0);
}

/* Forwards signals as SIGTERM until the child exits. Returns the last signal, or 0. */
static int supervise_child(pid_t child, const sigset_t *mask) {
    int received = 0;
    int64_t deadline = INT64_MAX;

    while (waitpid(child, NULL, WNOHANG) == 0) {
        int signal = sigtimedwait(mask, NULL, &(struct timespec){.tv_nsec = 200000000});
        if (clock_now_ns() > deadline) kill(child, SIGKILL);
        if (signal <= 0 || signal == SIGCHLD) continue;
        if (!received) deadline = clock_after_ms(clock_now_ns(), KILL_TIMEOUT_MS);
        received = signal;
        kill(child, SIGTERM);
    }
    return received;
}

int sandbox_run(int (*fn)(const void *data), const void *data, bool starts_servers) {
    static const int handled[] = {SIGINT, SIGTERM, SIGQUIT, SIGHUP, SIGCHLD};
    sigset_t mask;
    sigset_t old;
    pid_t parent = getpid();
    if (create_dir(starts_servers)) return LAB_FAILED;

    int *code = mmap(NULL, sizeof *code, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (code == MAP_FAILED) return lab_error("out of memory");

    *code = -1;
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    sigemptyset(&mask);

    for (size_t i = 0; i < sizeof handled / sizeof *handled; i++) {
        struct sigaction previous;
        sigaction(handled[i], NULL, &previous);
        if (handled[i] == SIGHUP && previous.sa_handler == SIG_IGN) continue; /* respect nohup */
        signal(handled[i], SIG_DFL);
        sigaddset(&mask, handled[i]);
    }

    sigprocmask(SIG_BLOCK, &mask, &old);
    fflush(NULL);
    pid_t pid = fork();
    if (pid == 0) child_main(fn, data, parent, &old, code);

    int signal = pid < 0 ? 0 : supervise_child(pid, &mask);
    clean_up();
    if (*code >= 0 && *code != LAB_INTERRUPTED) return *code;
    if (signal) return 128 + signal;
    return *code < 0 ? lab_error("the subcommand exited early; see the errors above") : *code;
}
