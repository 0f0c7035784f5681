/* Tests of held locks: duplicated descriptors, dead holders, replaced files, shared directories
 * and listing. */
#include "backends/file/fence_file.h"
#include "backends/file/lockfile.h"
#include "backends/file/sweep.h"
#include "backends/file/token.h"
#include "os/clock.h"
#include "tests/c/lib/blocking.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/file/contenders.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <grp.h>
#include <poll.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

static void assert_child_status(int status) {
    int actual;
    assert_true(wait(&actual) > 0);
    assert_int_equal(actual, status);
}

/* --- Duplicated descriptors --- */

static void test_release_frees_lock_despite_forked_child(void **state) {
    (void)state;
    struct contender contender, other;
    char byte;
    int keep_alive[2];

    assert_int_equal(pipe2(keep_alive, O_CLOEXEC), 0);
    contender_open(&contender, dir, "x");
    contender_open(&other, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);

    pid_t child = fork();
    if (child == 0) {
        close(keep_alive[1]);
        _exit(read(keep_alive[0], &byte, 1) == 0 ? 0 : 1);
    }

    contender_release(&contender);
    assert_int_equal(contender_acquire(&other, false), OP_OK);
    close(keep_alive[1]);
    close(keep_alive[0]);
    assert_child_status(0);

    contender_close(&contender);
    contender_close(&other);
}

static void test_close_in_forked_child_keeps_parent_lock(void **state) {
    (void)state;
    struct contender contender, other;
    contender_open(&contender, dir, "x");
    contender_open(&other, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);

    if (fork() == 0) {
        file_backend.lock->free_grant(&contender.grant, true);
        file_backend.conn->disconnect(contender.conn, CLOSE_FORKED);
        file_backend.conn->close(contender.backend, true);
        _exit(0);
    }

    assert_child_status(0);
    assert_int_equal(contender_acquire(&other, false), OP_REJECTED);
    assert_int_equal(blocking_verify(&file_backend, &contender.conn, &contender.grant,
                                     default_deadline(), &contender.error),
                     OP_OK);

    contender_close(&contender);
    contender_close(&other);
}

enum fork_time { DURING_EARLIER_GRANT, BETWEEN_GRANTS, DURING_LAST_GRANT };

/* Kills a holder whose forked child keeps running, and returns whether the lock is then free. */
static bool is_free_after_kill(enum fork_time when) {
    struct contender other;
    char byte;
    int progress[2], keep_alive[2];

    assert_int_equal(pipe2(progress, O_CLOEXEC) | pipe2(keep_alive, O_CLOEXEC), 0);
    pid_t holder = fork();
    if (holder == 0) {
        struct contender contender;
        close(keep_alive[1]);
        contender_open(&contender, dir, "x");
        if (contender_acquire(&contender, false) != OP_OK) _exit(1);
        if (when == BETWEEN_GRANTS) contender_release(&contender);
        if (fork() == 0) _exit(read(keep_alive[0], &byte, 1) == 0 ? 0 : 1);
        if (when == DURING_EARLIER_GRANT) contender_release(&contender);
        if (when != DURING_LAST_GRANT && contender_acquire(&contender, false) != OP_OK) _exit(1);
        if (write(progress[1], "x", 1) == 1) pause();
        _exit(1);
    }

    close(keep_alive[0]);
    close(progress[1]);
    assert_int_equal(read(progress[0], &byte, 1), 1);

    kill(holder, SIGKILL);
    assert_child_status(SIGKILL);
    contender_open(&other, dir, "x");
    enum op_result result = contender_acquire(&other, false);
    close(keep_alive[1]);
    close(progress[0]);

    /* The child now exits, which frees the lock. */
    if (result == OP_REJECTED) assert_true(contender_wait(&other));
    contender_close(&other);
    return result == OP_OK;
}

/* Guarantees: file-9 */
static void test_killed_holder_frees_lock_unless_child_inherited_it(void **state) {
    (void)state;
    /* A child that was forked while the lock was held keeps it, as documented. */
    assert_false(is_free_after_kill(DURING_LAST_GRANT));
    /* A child that was forked earlier must not keep the lock through a cached descriptor. */
    assert_true(is_free_after_kill(BETWEEN_GRANTS));
    assert_true(is_free_after_kill(DURING_EARLIER_GRANT));
}

static void test_file_is_opened_again_only_after_a_fork(void **state) {
    (void)state;
    struct contender contender;
    struct inotify_event event;
    contender_open(&contender, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    int watch = inotify_init1(IN_NONBLOCK | IN_CLOEXEC);
    assert_true(inotify_add_watch(watch, in_dir("x"), IN_OPEN) >= 0);

    if (fork() == 0) _exit(0);
    assert_child_status(0);
    for (int round = 0; round < 3; round++) {
        contender_release(&contender);
        assert_int_equal(contender_acquire(&contender, false), OP_OK);
        bool was_opened = read(watch, &event, sizeof event) > 0;
        assert_int_equal(was_opened, round == 0);
    }

    close(watch);
    contender_close(&contender);
}

static void test_exported_descriptor_affects_only_its_own_grant(void **state) {
    (void)state;
    struct contender contender, other;
    int fd;

    contender_open(&contender, dir, "x");
    contender_open(&other, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    fd = file_backend.lock->grant_fd(&contender.grant);
    assert_true(fd >= 0);

    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    /* Simulate the holder's death. The duplicate keeps the lock. */
    file_backend.lock->free_grant(&contender.grant, false);
    contender.held = false;
    assert_int_equal(contender_acquire(&other, false), OP_REJECTED);

    close(copy);
    assert_int_equal(contender_acquire(&other, false), OP_OK);
    contender_release(&other);

    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    fd = file_backend.lock->grant_fd(&contender.grant);
    assert_true(fd >= 0);
    copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    contender_release(&contender);
    assert_int_equal(contender_acquire(&contender, false), OP_OK);

    /* A descriptor from the previous grant must not be able to release this one. */
    flock(copy, LOCK_UN);
    assert_int_equal(contender_acquire(&other, false), OP_REJECTED);

    close(copy);
    contender_close(&contender);
    contender_close(&other);
}

/* --- Removed and replaced files --- */

static void test_lock_is_lost_when_its_file_is_removed(void **state) {
    (void)state;
    struct contender contender, other;
    struct lock_grant *grant = &contender.grant;

    static const char *const commands[] = {"rm x", "mv x y", "cp -p x z && mv z x"};
    for (size_t i = 0; i < 3; i++) {
        contender_open(&contender, dir, "x");
        contender_open(&other, dir, "x");
        assert_int_equal(contender_acquire(&contender, false), OP_OK);
        assert_int_equal(shell("cd %s && %s", dir, commands[i]), 0);
        assert_int_equal(blocking_verify(&file_backend, &contender.conn, &contender.grant,
                                         default_deadline(), &contender.error),
                         OP_REJECTED);
        assert_int_equal(contender_acquire(&other, false), OP_OK);
        assert_int_equal(blocking_release(&file_backend, &contender.conn, grant, default_deadline(),
                                          &contender.error),
                         OP_REJECTED);
        contender_close(&contender);
        contender_close(&other);
    }
}

static void test_waiter_reopens_lock_file_after_rename(void **state) {
    (void)state;
    struct contender contender, other;
    contender_open(&contender, dir, "x");
    contender_open(&other, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    assert_int_equal(contender_acquire(&other, true), OP_REJECTED);
    assert_int_equal(shell("mv %s/x %s/old", dir, dir), 0);
    assert_in_range(other.busy.retry_after_ms, 1, 5000);

    /* The next retry finds the new file. */
    assert_int_equal(contender_acquire(&other, true), OP_OK);
    contender_close(&contender);
    contender_close(&other);
}

/* The kernel grants the old file to the waiter, while a rival holds the new one. */
static void test_waiter_does_not_accept_a_replaced_file(void **state) {
    (void)state;
    struct contender holder, waiter, rival;
    contender_open(&holder, dir, "x");
    contender_open(&waiter, dir, "x");
    contender_open(&rival, dir, "x");
    assert_int_equal(contender_acquire(&holder, false), OP_OK);
    assert_int_equal(contender_acquire(&waiter, true), OP_REJECTED);
    contender_release(&holder);
    assert_int_equal(poll(&(struct pollfd){waiter.busy.wake_fd, POLLIN}, 1, 60000), 1);

    assert_int_equal(shell("mv %s/x %s/old", dir, dir), 0);
    assert_int_equal(contender_acquire(&rival, false), OP_OK);
    assert_int_equal(contender_acquire(&waiter, true), OP_REJECTED);
    contender_close(&holder);
    contender_close(&waiter);
    contender_close(&rival);
}

static void test_replaced_directory_is_reopened(void **state) {
    (void)state;
    struct contender contender, other;
    contender_open(&contender, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);

    contender_release(&contender);
    assert_int_equal(shell("mv %s %s.old && mkdir -m 700 %s && rm -r %s.old", dir, dir, dir, dir),
                     0);

    contender_open(&other, dir, "x");
    assert_int_equal(contender_acquire(&other, false), OP_OK);
    assert_int_equal(contender_acquire(&contender, false), OP_REJECTED);

    contender_release(&other);
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    contender_close(&contender);
    contender_close(&other);
}

static bool remove_if_unused(const char *file) {
    struct file_directory *directory;
    assert_int_equal(directory_open(dir, false, &directory, NULL), PAWL_OK);
    bool removed = lockfile_remove_if_unused(directory, file);
    directory_close(directory);
    return removed;
}

static void acquire_until_stopped(int stop, atomic_int *grants) {
    struct pollfd stop_event = {.fd = stop, .events = POLLIN};
    struct contender contender;
    contender_open(&contender, dir, "x");

    while (poll(&stop_event, 1, 0) == 0) {
        if (!contender_wait(&contender)) _exit(1);
        int marker = open(in_dir(".in"), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
        if (marker < 0) _exit(2);
        close(marker);
        if (unlink(in_dir(".in")) != 0) _exit(3);
        contender_release(&contender);

        /* Without pauses, a single CPU would rarely find the file unused. Waiters that poll need
         * longer to empty the queue. */
        int count = atomic_fetch_add(grants, 1);
        if (!lockfile_can_block())
            poll(NULL, 0, count % 4);
        else if (count % 8 == 0)
            poll(NULL, 0, 1);
    }
    _exit(0);
}

/* Guarantees: file-1 */
static void test_removing_unused_files_preserves_mutual_exclusion(void **state) {
    (void)state;
    enum { WORKERS = 3, GRANTS_PER_REMOVAL = 30 };
    int stop[2];
    int removed = 0;
    atomic_int *grants =
        mmap(NULL, sizeof *grants, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    assert_true(grants != MAP_FAILED && pipe2(stop, O_CLOEXEC) == 0);

    for (int worker = 0; worker < WORKERS; worker++)
        if (fork() == 0) {
            close(stop[1]);
            acquire_until_stopped(stop[0], grants);
        }

    /* An acquire gives up after MAX_REOPENS removals, so the total stays below that. */
    int64_t deadline_ns = clock_after_ms(clock_now_ns(), 20000);
    while (removed < MAX_REOPENS - 1 && clock_now_ns() < deadline_ns)
        if (*grants > removed * GRANTS_PER_REMOVAL) removed += remove_if_unused("x");

    printf("# acquired %d times, removed %d times\n", *grants, removed);
    close(stop[1]);
    for (int worker = 0; worker < WORKERS; worker++)
        assert_child_status(0);
    close(stop[0]);
    assert_true(*grants > 0 && removed > 0);
}

static int count_files(void) {
    int count = 0;
    DIR *listing = opendir(dir);
    assert_non_null(listing);
    while (readdir(listing))
        count++;
    closedir(listing);
    return count;
}

/* Guarantees: file-3 */
static void test_one_off_names_do_not_fill_the_directory(void **state) {
    (void)state;
    static const char *const kept[] = {"held", "read",         "by-flock",
                                       "data", ".pawl.tokens", ".pawl.new.1"};
    struct contender holder, reader, waiter, client;
    uint64_t last_token = 0;
    char name[32];

    write_file(in_dir("data"), "content", 7);
    write_file(in_dir("by-flock"), "", 0);
    contender_open(&client, dir, "first");
    contender_open(&holder, dir, "held");
    assert_int_equal(contender_acquire(&holder, false), OP_OK);
    contender_open(&waiter, dir, "held");
    assert_int_equal(contender_acquire(&waiter, true), OP_REJECTED);
    contender_open(&reader, dir, "read");
    reader.request.shared = true;
    assert_int_equal(contender_acquire(&reader, false), OP_OK);
    assert_int_equal(shell("cd %s && cp -p held .pawl.new.1", dir), 0);

    client.request.name = name;
    for (int i = 0; i < 10000; i++) {
        client.request.name_len = (size_t)snprintf(name, sizeof name, "order-%d", i);
        assert_int_equal(contender_acquire(&client, false), OP_OK);
        assert_true(client.grant.token > last_token);
        last_token = client.grant.token;
        contender_release(&client);
    }

    /* About 1,000 files remain. Sweeps are random, but the chance of 5,000 is below 10^-10. */
    assert_in_range(count_files(), 1, 5000);
    for (size_t i = 0; i < sizeof kept / sizeof *kept; i++) {
        assert_false(remove_if_unused(kept[i]));
        assert_int_equal(access(in_dir(kept[i]), F_OK), 0);
    }

    contender_release(&holder);
    assert_true(contender_wait(&waiter));
    contender_close(&holder);
    contender_close(&reader);
    contender_close(&waiter);
    contender_close(&client);
}

/* Root could remove the file, and any user could then create one with its name. */
static void test_file_of_another_user_stays_in_a_public_directory(void **state) {
    (void)state;
    skip_unless(geteuid() == 0, "needs root");
    struct contender client;
    contender_open(&client, dir, "x");
    assert_int_equal(contender_acquire(&client, false), OP_OK);
    contender_close(&client);

    assert_int_equal(chmod(dir, 01777), 0);
    assert_int_equal(chown(in_dir("x"), 65534, (gid_t)-1), 0);
    assert_false(remove_if_unused("x"));
    assert_int_equal(chown(in_dir("x"), 0, (gid_t)-1), 0);
    assert_true(remove_if_unused("x"));
}

static void sweep_all_period_records(void) {
    struct file_directory *directory;
    assert_int_equal(directory_open(dir, false, &directory, NULL), PAWL_OK);
    DIR *listing = opendir(dir);
    for (struct dirent *entry; (entry = readdir(listing));)
        sweep_period_record(directory, entry->d_name);
    closedir(listing);
    directory_close(directory);
}

static void test_sweep_removes_only_expired_period_records(void **state) {
    (void)state;
    static const struct {
        const char *file;
        int age_hours;
        bool kept;
    } files[] = {
        {".pawl-once.60.old", 73, false},
        {".pawl-once.60.used", 49, true},
        {".pawl-once.60.locked", 99, true},
        {"data", 99, true},
    };
    for (size_t i = 0; i < sizeof files / sizeof *files; i++) {
        struct timespec at = {.tv_sec = clock_wall_us() / 1000000 - files[i].age_hours * 3600};
        char text[FENCE_FILE_SIZE];
        struct fence record = {.token = 1, .at_ms = at.tv_sec * 1000, .lock = "job"};
        write_file(in_dir(files[i].file), text, fence_format(&record, text));
        assert_int_equal(utimensat(AT_FDCWD, in_dir(files[i].file), (struct timespec[]){at, at}, 0),
                         0);
    }

    int fd = open(in_dir(".pawl-once.60.locked"), O_RDWR | O_CLOEXEC);
    assert_int_equal(fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK, .l_len = 1}), 0);
    sweep_all_period_records();
    close(fd);
    for (size_t i = 0; i < sizeof files / sizeof *files; i++)
        assert_int_equal(access(in_dir(files[i].file), F_OK) == 0, files[i].kept);
}

/* The test stands in for a sweep that is paused while it has the file locked. */
static void test_removal_does_not_make_a_free_lock_busy(void **state) {
    (void)state;
    struct flock removal = {.l_type = F_WRLCK, .l_start = (INT64_C(1) << 61) - 1, .l_len = 1};
    struct contender client;
    contender_open(&client, dir, "x");
    assert_int_equal(contender_acquire(&client, false), OP_OK);
    contender_release(&client);

    int fd = open(in_dir("x"), O_RDWR | O_CLOEXEC);
    assert_int_equal(fcntl(fd, F_OFD_SETLK, &removal), 0);
    if (fs_traits.flock_covers_ranges)
        assert_int_equal(fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK, .l_len = 1}), 0);
    else
        assert_int_equal(flock(fd, LOCK_EX), 0);
    assert_int_equal(contender_acquire(&client, false), OP_FAILED);
    assert_int_equal(client.error.code, PAWL_EUNREACHABLE);

    /* A program that locks the whole file is a holder, not a sweep. */
    assert_int_equal(fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}), 0);
    assert_int_equal(contender_acquire(&client, false), OP_REJECTED);

    assert_int_equal(unlink(in_dir("x")), 0);
    assert_int_equal(contender_acquire(&client, false), OP_OK);
    close(fd);
    contender_close(&client);
}

/* --- Permissions --- */

static int acquire_as(uid_t uid, bool queue, int *ret_status) {
    pid_t pid = fork();
    if (pid == 0) {
        gid_t group = 4242;
        umask(077);
        if (setgroups(1, &group) || setgid(uid) || setuid(uid)) _exit(98);
        struct contender contender;
        contender_open(&contender, dir, "shared");
        enum op_result result = contender_acquire(&contender, queue);
        if (result != OP_OK) fprintf(stderr, "# %s\n", contender.error.message);
        if (result == OP_OK) contender_release(&contender);
        _exit((int)result);
    }

    assert_int_equal(waitpid(pid, ret_status, 0), pid);
    return *ret_status;
}

static void test_group_members_share_locks(void **state) {
    (void)state;
    int status;
    skip_unless(geteuid() == 0, "needs root");
    assert_int_equal(chown(dir, 0, 4242), 0);
    assert_int_equal(chmod(dir, 02770), 0);

    for (uid_t uid = 5001; uid <= 5003; uid++)
        assert_int_equal(acquire_as(uid, false, &status), 0);
    struct stat info;
    assert_int_equal(stat(in_dir("shared"), &info), 0);
    assert_int_equal(info.st_mode & 07777, S_ISVTX | 0660);
    assert_int_equal(info.st_gid, 4242);
    assert_int_equal(stat(in_dir(COUNTER_FILE), &info), 0);
    assert_int_equal(info.st_mode & 07777, 0660);
}

static void test_files_are_private_by_default(void **state) {
    (void)state;
    struct contender contender;
    struct stat info;
    mode_t before = umask(0);

    contender_open(&contender, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    umask(before);
    assert_int_equal(stat(in_dir("x"), &info), 0);
    assert_int_equal(info.st_mode & 07777, S_ISVTX | 0600);
    assert_int_equal(stat(in_dir(COUNTER_FILE), &info), 0);
    assert_int_equal(info.st_mode & 07777, 0600);
    contender_close(&contender);
}

/* --- Listing --- */

static void test_list_omits_dead_holders(void **state) {
    (void)state;
    struct contender contender, watcher;
    struct listed_record listed[8];
    char byte;
    int progress[2];

    contender_open(&watcher, dir, "x");
    /* The lock file does not exist yet. */
    assert_int_equal(contender_list(&watcher, "x", listed, 8), 0);
    assert_int_equal(pipe2(progress, O_CLOEXEC), 0);

    pid_t holder = fork();
    if (holder == 0) {
        contender_open(&contender, dir, "x");
        contender.request.holder_info = "host=h&pid=4711&command=backup";
        if (contender_acquire(&contender, false) == OP_OK && write(progress[1], "x", 1) == 1)
            pause();
        _exit(1);
    }

    assert_int_equal(read(progress[0], &byte, 1), 1);
    assert_int_equal(contender_list(&watcher, "x", listed, 8), 1);
    assert_string_equal(listed[0].holder_info, "host=h&pid=4711&command=backup");
    assert_true(listed[0].record.token > 0 && listed[0].record.remaining_ms == -1 &&
                listed[0].record.position == 0);
    assert_true(llabs(listed[0].record.since_ms - clock_wall_us() / 1000) < 60000);
    assert_int_equal(contender_acquire(&watcher, false), OP_REJECTED);
    assert_string_equal(watcher.busy.holder, "host=h&pid=4711&command=backup");

    kill(holder, SIGKILL);
    assert_child_status(SIGKILL);

    /* The dead holder's record is still in the file, but must not be listed. */
    assert_int_equal(contender_list(&watcher, "x", listed, 8), 0);
    assert_int_equal(contender_list(&watcher, NULL, listed, 8), 0);

    close(progress[0]);
    close(progress[1]);
    contender_close(&watcher);
}

static bool ignore_record(const struct lock_record *record, void *data) {
    (void)record;
    (void)data;
    return true;
}

static bool list_is_denied(struct contender *contender, const char *name) {
    return file_backend.admin->list(contender->conn, name, ignore_record, NULL, default_deadline(),
                                    &contender->error) == OP_FAILED &&
           contender->error.code == PAWL_EDENIED;
}

static void test_list_fails_without_read_permission(void **state) {
    (void)state;
    struct contender contender;
    int status;
    skip_unless(geteuid() == 0, "needs root");
    assert_int_equal(chmod(dir, 0755), 0);

    contender_open(&contender, dir, "x");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    pid_t pid = fork();
    if (pid == 0) {
        struct contender outsider;
        if (setgroups(0, NULL) || setgid(5001) || setuid(5001)) _exit(98);
        contender_open(&outsider, dir, "x");
        _exit(list_is_denied(&outsider, "x") && list_is_denied(&outsider, NULL) ? 0 : 97);
    }
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_int_equal(status, 0);
    contender_close(&contender);
}

static void test_list_shows_readers_and_waiters_in_order(void **state) {
    (void)state;
    struct contender reader[2], waiter[3], watcher;
    struct listed_record listed[16];
    char holder_info[3][40];

    contender_open(&watcher, dir, "a.b/c");
    for (int i = 0; i < 2; i++) {
        contender_open(reader + i, dir, "a.b/c");
        reader[i].request.shared = true;
        assert_int_equal(contender_acquire(reader + i, false), OP_OK);
    }

    for (int i = 0; i < 3; i++) {
        contender_open(waiter + i, dir, "a.b/c");
        snprintf(holder_info[i], sizeof holder_info[i], "pid=%d&command=w%d", (int)getpid(), i);
        waiter[i].request.holder_info = holder_info[i];
        waiter[i].request.shared = i == 1;
        assert_int_equal(contender_acquire(waiter + i, true), OP_REJECTED);
    }

    assert_int_equal(contender_list(&watcher, NULL, listed, 16), 5);
    assert_true(listed[0].record.shared && listed[1].record.shared &&
                listed[0].record.position == 0);

    for (int i = 0; i < 3; i++) {
        assert_string_equal(listed[2 + i].name, "a.b/c");
        assert_string_equal(listed[2 + i].holder_info, holder_info[i]);
        assert_int_equal(listed[2 + i].record.position, i + 1);
        assert_int_equal(listed[2 + i].record.shared, i == 1);
        assert_int_equal(listed[2 + i].record.token, 0);
    }

    contender_cancel(waiter);
    /* The next reader is acquiring the lock concurrently, so it may be missing from the list. */
    assert_in_range(contender_list(&watcher, "a.b/c", listed, 16), 3, 4);

    contender_release(reader);
    contender_release(reader + 1);
    assert_true(contender_wait(waiter + 1)); /* this reader is now first in the queue */
    assert_int_equal(contender_list(&watcher, "a.b/c", listed, 16), 2);
    assert_string_equal(listed[0].holder_info, holder_info[1]);
    assert_int_equal(listed[0].record.position, 0);

    contender_release(waiter + 1);
    assert_true(contender_wait(waiter + 2));
    assert_int_equal(contender_list(&watcher, "a.b/c", listed, 16), 1);

    for (int i = 0; i < 2; i++)
        contender_close(reader + i);
    for (int i = 0; i < 3; i++)
        contender_close(waiter + i);
    contender_close(&watcher);
}

static void test_listing_never_makes_a_lock_busy(void **state) {
    (void)state;
    struct contender contender, watcher;
    struct listed_record listed[4];

    contender_open(&watcher, dir, "x");
    pid_t pid = fork();
    if (pid == 0)
        for (;;)
            contender_list(&watcher, NULL, listed, 4);
    contender_open(&contender, dir, "x");

    for (int i = 0; i < 5000; i++) {
        assert_int_equal(contender_acquire(&contender, false), OP_OK);
        contender_release(&contender);
    }

    kill(pid, SIGKILL);
    assert_child_status(SIGKILL);
    contender_close(&contender);
    contender_close(&watcher);
}

static void test_unusual_names_are_distinct_and_listed(void **state) {
    (void)state;
    static const char *const names[] = {".",     "..",  "../x", "/etc/passwd", ".pawl.tokens",
                                        "a%2Fb", "a/b", "A",    "a",           "\xc3\xa4 b\n"};
    struct contender contender[sizeof names / sizeof *names];
    struct listed_record listed[32];
    char long_a[513], long_b[513];
    size_t n = sizeof names / sizeof *names;

    for (size_t i = 0; i < n; i++) {
        contender_open(contender + i, dir, names[i]);
        assert_int_equal(contender_acquire(contender + i, false), OP_OK);
    }

    memset(long_a, 'n', 512);
    long_a[512] = 0;
    strcpy(long_b, long_a);
    long_b[511] = 'm';
    struct contender holder_a, holder_b;
    contender_open(&holder_a, dir, long_a);
    contender_open(&holder_b, dir, long_b);
    assert_int_equal(contender_acquire(&holder_a, false), OP_OK);
    assert_int_equal(contender_acquire(&holder_b, false), OP_OK);
    assert_int_equal(contender_list(&holder_a, NULL, listed, 32), (int)n + 2);

    int found = 0;
    for (size_t i = 0; i < n + 2; i++) {
        for (size_t j = 0; j < n; j++)
            found += strcmp(listed[i].name, names[j]) == 0;
        found += strcmp(listed[i].name, long_a) == 0;
        found += strcmp(listed[i].name, long_b) == 0;
    }

    assert_int_equal(found, (int)n + 2);
    for (size_t i = 0; i < n; i++)
        contender_close(contender + i);
    contender_close(&holder_a);
    contender_close(&holder_b);
}

int main(void) {
#define TEST(f) cmocka_unit_test_setup_teardown(f, dir_setup, dir_teardown)
    const struct CMUnitTest tests[] = {
        TEST(test_release_frees_lock_despite_forked_child),
        TEST(test_close_in_forked_child_keeps_parent_lock),
        TEST(test_killed_holder_frees_lock_unless_child_inherited_it),
        TEST(test_file_is_opened_again_only_after_a_fork),
        TEST(test_exported_descriptor_affects_only_its_own_grant),
        TEST(test_lock_is_lost_when_its_file_is_removed),
        TEST(test_waiter_reopens_lock_file_after_rename),
        TEST(test_waiter_does_not_accept_a_replaced_file),
        TEST(test_replaced_directory_is_reopened),
        TEST(test_removing_unused_files_preserves_mutual_exclusion),
        TEST(test_one_off_names_do_not_fill_the_directory),
        TEST(test_file_of_another_user_stays_in_a_public_directory),
        TEST(test_sweep_removes_only_expired_period_records),
        TEST(test_removal_does_not_make_a_free_lock_busy),
        TEST(test_group_members_share_locks),
        TEST(test_files_are_private_by_default),
        TEST(test_list_omits_dead_holders),
        TEST(test_list_fails_without_read_permission),
        TEST(test_list_shows_readers_and_waiters_in_order),
        TEST(test_listing_never_makes_a_lock_busy),
        TEST(test_unusual_names_are_distinct_and_listed),
    };
    return cmocka_run_group_tests_name("file_holding", tests, NULL, NULL);
}
