/* Tests that the file: backend refuses unsafe directories and mounts, and reports exhausted
 * resources. tests/faults/file has the tests that need no internals. */
#include "backends/file/path.h"
#include "os/linux/mountinfo.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/file/contenders.h"
#include <fcntl.h>
#include <grp.h>
#include <sched.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

enum {
    UNPRIVILEGED_ID = 65534,
    EXIT_SKIP = 77,
};

/* Asserts that acquiring `name` fails with `code` and a message that contains `fragment`. */
static void assert_refused(const char *name, int code, const char *fragment) {
    struct contender contender;
    contender_open(&contender, dir, name);
    for (int queue = 0; queue < 2; queue++) {
        assert_int_equal(contender_acquire(&contender, queue), OP_FAILED);
        if (contender.error.code != code || !strstr(contender.error.message, fragment))
            fail_msg("%s: code %d: %s", name, contender.error.code, contender.error.message);
    }
    contender_close(&contender);
}

static void test_lock_file_stays_usable_if_truncated_before_a_write(void **state) {
    (void)state;
    struct file_directory *directory;
    struct lockfile file;
    assert_int_equal(directory_open(dir, false, &directory, NULL), PAWL_OK);

    for (int is_waiter = 0; is_waiter <= 1; is_waiter++) {
        assert_int_equal(lockfile_open(directory, "job", 3, &file, NULL), PAWL_OK);
        assert_true(file.has_header);
        assert_int_equal(truncate(in_dir("job"), 0), 0);
        if (is_waiter) assert_int_equal(lockfile_join_queue(&file), 0);
        lockfile_write_record(&file, "job", 3, &(struct slot){.kind = slot_kind(is_waiter, false)});
        lockfile_close(&file);

        struct contender contender;
        contender_open(&contender, dir, "job");
        assert_int_equal(contender_acquire(&contender, false), OP_OK);
        contender_close(&contender);
    }
    directory_close(directory);

    /* Other files can start with zeros too. */
    write_file(in_dir("image"), (char[4096]){[3584] = 'x'}, 4096);
    assert_refused("image", PAWL_EUNSAFE, "pawl did not write it");
}

/* Returns the result of directory_open. An error message must contain `fragment`. */
static int try_open_directory(const char *path, bool create, const char *fragment) {
    struct file_directory *directory;
    pawl_error error = PAWL_ERROR_INIT;
    int code = directory_open(path, create, &directory, &error);
    if (code == PAWL_OK)
        directory_close(directory);
    else if (!strstr(error.message, fragment))
        fail_msg("%s: %s", path, error.message);
    return code;
}

static void test_open_validates_or_creates_directory(void **state) {
    (void)state;
    assert_int_equal(
        try_open_directory("/nonexistent/locks", false, "/nonexistent/locks does not exist"),
        PAWL_EDENIED);

    write_file(in_dir("file"), "", 0);
    assert_int_equal(try_open_directory(in_dir("file"), false, "Not a directory"), PAWL_EDENIED);
    assert_int_equal(chmod(dir, 0777), 0);
    assert_int_equal(try_open_directory(dir, false, "any user can remove files"), PAWL_EUNSAFE);
    assert_int_equal(chmod(dir, 0700), 0);

    /* The default directory is created together with its parents. */
    assert_int_equal(try_open_directory(in_dir("a/b/c"), true, ""), PAWL_OK);
    struct stat info;
    assert_int_equal(stat(in_dir("a/b"), &info), 0);
    assert_int_equal(info.st_mode & 07777, 0700);
}

static void test_default_directory_of_another_user_is_refused(void **state) {
    (void)state;
    skip_unless(geteuid() == 0, "needs root");
    assert_int_equal(chown(dir, UNPRIVILEGED_ID, UNPRIVILEGED_ID), 0);
    assert_int_equal(try_open_directory(dir, true, "belongs to user 65534"), PAWL_EUNSAFE);
}

static void test_only_default_directory_is_recreated(void **state) {
    (void)state;
    for (int is_default = 0; is_default <= 1; is_default++) {
        struct file_directory *directory;
        assert_int_equal(mkdir(in_dir("locks"), 0700), 0);
        assert_int_equal(directory_open(in_dir("locks"), is_default, &directory, NULL), PAWL_OK);

        assert_int_equal(rmdir(in_dir("locks")), 0);
        assert_int_equal(directory_refresh(directory, NULL), is_default ? PAWL_OK : PAWL_EDENIED);
        assert_int_equal(access(in_dir("locks"), F_OK) == 0, is_default);
        directory_close(directory);
    }
}

/* Runs `function` in a child process as an unprivileged user and returns its result. */
static int run_unprivileged(int (*function)(void)) {
    int status;
    pid_t pid = fork();
    if (pid == 0)
        _exit(setgroups(0, NULL) || setgid(UNPRIVILEGED_ID) || setuid(UNPRIVILEGED_ID)
                  ? 98
                  : function());
    assert_int_equal(waitpid(pid, &status, 0), pid);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 97;
}

static int check_acquire_is_denied(void) {
    struct contender contender;
    contender_open(&contender, dir, "x");
    if (contender_acquire(&contender, true) != OP_FAILED || contender.error.code != PAWL_EDENIED)
        return 1;
    return strstr(contender.error.message, in_dir("x")) &&
                   strstr(contender.error.message, "Permission denied")
               ? 0
               : 2;
}

static int check_default_ignores_environment(void) {
    char path[4096];
    pawl_error error = PAWL_ERROR_INIT;
    setenv("HOME", dir, 1);
    setenv("XDG_STATE_HOME", dir, 1);
    if (fs_default_lock_directory(path, &error)) return 1;
    return strcmp(path, "/nonexistent/.local/state/pawl") == 0 ? 0 : 2;
}

static int create_missing_home(void) {
    return try_open_directory("/nonexistent/.local/state/pawl", true, "/nonexistent");
}

static void test_missing_permissions_are_reported(void **state) {
    (void)state;
    skip_unless(geteuid() == 0, "needs root");
    assert_int_equal(chmod(dir, 0755), 0);
    assert_int_equal(run_unprivileged(check_acquire_is_denied), 0);
    assert_int_equal(shell("test -z \"$(ls -A %s)\"", dir), 0); /* no temporary file remains */

    write_file(in_dir("x"), "", 0); /* owned by root, with mode 0600 */
    assert_int_equal(run_unprivileged(check_acquire_is_denied), 0);
    assert_int_equal(run_unprivileged(check_default_ignores_environment), 0);

    if (access("/nonexistent", F_OK) != 0)
        assert_int_equal(run_unprivileged(create_missing_home), PAWL_EDENIED);
}

static void test_default_directory_of_root_ignores_home(void **state) {
    (void)state;
    skip_unless(geteuid() == 0, "needs root");
    char path[PATH_MAX];
    setenv("HOME", dir, 1);
    assert_int_equal(fs_default_lock_directory(path, NULL), PAWL_OK);
    assert_string_equal(path, "/var/lib/pawl");
}

static void test_full_disk_fails_without_leaving_files(void **state) {
    (void)state;
    skip_unless(mount("tmpfs", dir, "tmpfs", 0, "size=8k,mode=700") == 0, "needs root and mounts");
    assert_int_equal(shell("cat /dev/zero > %s/.fill 2>/dev/null || true", dir), 0);
    assert_refused("lock", PAWL_EDENIED, "No space");
    assert_int_equal(shell("test \"$(ls -A %s)\" = .fill", dir), 0);

    unlink(in_dir(".fill"));
    struct contender contender;
    contender_open(&contender, dir, "lock");
    assert_int_equal(contender_acquire(&contender, false), OP_OK);

    contender_close(&contender);
    umount2(dir, MNT_DETACH);
}

static void test_acquire_recovers_from_descriptor_exhaustion(void **state) {
    (void)state;
    struct rlimit before, limit;
    struct contender contender, other;

    contender_open(&contender, dir, "few");
    contender_open(&other, dir, "few");
    int lowest = open("/dev/null", O_RDONLY | O_CLOEXEC);
    close(lowest);
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &before), 0);

    limit = before;
    /* Each round allows one more descriptor, so a different call fails. */
    for (rlim_t spare = 0; spare < 3; spare++) {
        limit.rlim_cur = (rlim_t)lowest + spare;
        assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
        enum op_result result = contender_acquire(&contender, false);
        if (result == OP_OK)
            result = contender_acquire(&other, true);
        else
            assert_int_equal(contender.error.code, PAWL_EINTERNAL);
        if (result == OP_FAILED && contender.held)
            assert_int_equal(other.error.code, PAWL_EINTERNAL);
        contender_cancel(&other);
        if (contender.held) contender_release(&contender);
    }

    assert_int_equal(setrlimit(RLIMIT_NOFILE, &before), 0);
    assert_int_equal(contender_acquire(&contender, false), OP_OK);
    contender_close(&contender);
    contender_close(&other);
}

/* A daemon may start with descriptors 0, 1 and 2 closed. Its output must not end up in a lock
 * file. */
static void test_closed_standard_descriptors_are_not_reused(void **state) {
    (void)state;
    int status;
    pid_t pid = fork();
    if (pid == 0) {
        struct contender contender;
        clearenv();
        for (int fd = 0; fd < 3; fd++)
            close(fd);
        contender_open(&contender, dir, "x");
        if (contender_acquire(&contender, false) != OP_OK) _exit(1);
        struct contender waiter;
        contender_open(&waiter, dir, "x");
        if (contender_acquire(&waiter, true) != OP_REJECTED) _exit(1);
        for (int fd = 0; fd < 3; fd++)
            if (write(fd, "stray program output", 20) > 0) _exit(2);
        if (contender_acquire(&waiter, true) != OP_REJECTED) _exit(3);
        contender_close(&waiter);
        contender_close(&contender);
        _exit(0);
    }

    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_int_equal(status, 0);
}

/* Guarantees: file-11 */
static void test_network_mounts_are_found_in_mountinfo(void **state) {
    (void)state;
    static char table[] =
        "21 1 254:0 / / rw - ext4 /dev/vda rw\n"
        "30 21 0:40 / /mnt/nas rw,relatime shared:5 - nfs4 nas:/x rw,local_lock=none\n"
        "35 21 0:45 / /mnt/own rw - nfs4 nas:/y rw,local_lock=all\n"
        "36 21 0:46 / /mnt/old rw - nfs nas:/z rw,local_lock=none\n"
        "31 30 0:41 / /mnt/nas/local rw - tmpfs tmpfs rw\n"
        "32 21 0:42 / /home/my\\040dir rw - fuse.sshfs host:/ rw\n"
        "33 21 0:43 / /over rw - cifs //host/x rw\n"
        "34 33 0:44 / /over rw - ext4 /dev/vdb rw\n";
    static const struct {
        const char *path;
        struct mount_info mount;
    } cases[] = {
        {"/var/lib/pawl", {MOUNT_DISK, "ext4", "/"}},
        {"/mnt/nas/locks", {MOUNT_SERVER_LOCKS, "nfs4", "/mnt/nas"}},
        {"/mnt/nas", {MOUNT_SERVER_LOCKS, "nfs4", "/mnt/nas"}},
        {"/mnt/nasty", {MOUNT_DISK, "ext4", "/"}},
        {"/mnt/nas/local/x", {MOUNT_MEMORY, "tmpfs", "/mnt/nas/local"}},
        {"/home/my dir/x", {MOUNT_REMOTE, "fuse", "/home/my dir"}},
        {"/mnt/own", {MOUNT_REMOTE, "nfs4", "/mnt/own"}},
        {"/mnt/old", {MOUNT_REMOTE, "nfs", "/mnt/old"}},
        {"/over/x", {MOUNT_DISK, "ext4", "/over"}}, /* a later mount hides the network mount */
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct mount_info found;
        FILE *stream = fmemopen(table, sizeof table - 1, "r");
        assert_true(mountinfo_find(stream, cases[i].path, &found));
        fclose(stream);
        assert_int_equal(found.kind, cases[i].mount.kind);
        assert_string_equal(found.type, cases[i].mount.type);
        assert_string_equal(found.point, cases[i].mount.point);
    }
}

/* In a private mount namespace, replaces /proc by a table that lists the directory as `type`. */
static int lock_on_mount(const char *type) {
    struct file_directory *directory;
    struct lockfile file;
    pawl_error error = PAWL_ERROR_INIT;
    if (unshare(CLONE_NEWNS) || mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL) ||
        mount("tmpfs", "/proc", "tmpfs", 0, NULL))
        return EXIT_SKIP;
    shell(
        "mkdir /proc/self; echo '1 1 0:1 / %s rw - %s x rw,local_lock=none' >/proc/self/mountinfo",
        dir, type);

    bool fence_works = directory_check_mount(dir, USE_FENCES, NULL) == PAWL_OK;
    if (fence_works != (strcmp(type, "nfs4") == 0)) return 3;

    if (directory_open(dir, false, &directory, &error) != PAWL_EUNSAFE ||
        !strstr(error.message, type))
        return 1;
    return path_open(NULL, in_dir("job"), &file, NULL) == PAWL_EUNSAFE ? 0 : 2;
}

/* Guarantees: file-11 */
static void test_network_mount_is_refused(void **state) {
    (void)state;
    static const char *const types[] = {"nfs4", "cifs", "fuse", "fakeowner", "vboxsf", "pvfs2"};
    for (size_t i = 0; i < sizeof types / sizeof *types; i++) {
        int status;
        pid_t pid = fork();
        if (pid == 0) _exit(lock_on_mount(types[i]));

        assert_int_equal(waitpid(pid, &status, 0), pid);
        skip_unless(WEXITSTATUS(status) != EXIT_SKIP, "needs root and mount namespaces");
        assert_int_equal(status, 0);
    }
}

static void test_unresponsive_mount_is_refused_without_hanging(void **state) {
    (void)state;
    char options[100];
    int fd = open("/dev/fuse", O_RDWR | O_CLOEXEC);
    skip_unless(fd >= 0, "needs root and FUSE");
    snprintf(options, sizeof options, "fd=%d,rootmode=40000,user_id=0,group_id=0", fd);
    if (mount("dead", dir, "fuse", MS_NOSUID | MS_NODEV, options) != 0) {
        close(fd);
        skip_unless(false, "needs root and FUSE");
    }

    int code = try_open_directory(in_dir("locks"), false, "fuse mount at");
    int code_root = try_open_directory(dir, false, dir);
    struct lockfile file;
    int code_path = path_open(NULL, in_dir("job.lock"), &file, NULL);

    umount2(dir, MNT_DETACH | MNT_FORCE);
    close(fd);
    assert_int_equal(code_path, PAWL_EUNSAFE);
    assert_int_equal(code, PAWL_EUNSAFE);
    assert_int_equal(code_root, PAWL_EUNSAFE);
}

int main(void) {
#define TEST(function) cmocka_unit_test_setup_teardown(function, dir_setup, dir_teardown)
    const struct CMUnitTest tests[] = {
        TEST(test_lock_file_stays_usable_if_truncated_before_a_write),
        TEST(test_open_validates_or_creates_directory),
        TEST(test_default_directory_of_another_user_is_refused),
        TEST(test_only_default_directory_is_recreated),
        TEST(test_missing_permissions_are_reported),
        TEST(test_default_directory_of_root_ignores_home),
        TEST(test_full_disk_fails_without_leaving_files),
        TEST(test_acquire_recovers_from_descriptor_exhaustion),
        TEST(test_closed_standard_descriptors_are_not_reused),
        TEST(test_network_mounts_are_found_in_mountinfo),
        TEST(test_network_mount_is_refused),
        TEST(test_unresponsive_mount_is_refused_without_hanging),
    };
    return cmocka_run_group_tests_name("file_errors", tests, NULL, NULL);
}
