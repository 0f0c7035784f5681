#include "tests/c/contract/contract.h"
#include "tests/c/lib/load_backend.h"
#include <dirent.h>
#include <fcntl.h>
#include <libgen.h>
#include <sys/stat.h>
#include <unistd.h>

int count_open_fds(void) {
    DIR *dir = opendir("/proc/self/fd");
    int n = 0;
    while (readdir(dir))
        n++;
    closedir(dir);
    return n;
}

bool system_is_inherited(int fd) {
    int flags = fcntl(fd, F_GETFD);
    assert_true(flags >= 0);
    return !(flags & FD_CLOEXEC);
}

static char parent[] = "/tmp/pawl-contract-XXXXXX";

static void remove_directory(const char *path) {
    DIR *dir = opendir(path);
    for (struct dirent *entry; dir && (entry = readdir(dir));)
        unlinkat(dirfd(dir), entry->d_name, 0);
    if (dir) closedir(dir);
    rmdir(path);
}

void system_create_directories(void) {
    assert_non_null(mkdtemp(parent));
}

void system_remove_directories(void) {
    for (int i = 0; i <= contract_case_number; i++)
        remove_directory(system_case_directory(i));
    rmdir(parent);
}

const char *system_case_directory(int number) {
    static char path[64];
    snprintf(path, sizeof path, "%s/%d", parent, number);
    mkdir(path, 0700);
    return path;
}

const struct backend_ops *system_load_module(const char *path) {
    return load_backend_file(path);
}

/* The library loads modules from the pawl/ directory next to its own file. Here that file is the
 * test program, so this function creates a link to the module there. */
void system_link_module(const char *module, const char *scheme) {
    char self[PATH_MAX] = "";
    char path[2 * PATH_MAX];
    char target[PATH_MAX];

    if (!realpath(module, target) || readlink("/proc/self/exe", self, sizeof self - 1) < 0) return;

    snprintf(path, sizeof path, "%s/pawl", dirname(self));
    mkdir(path, 0755);
    snprintf(path + strlen(path), sizeof path - strlen(path), "/pawl-%s.so", scheme);
    (void)!symlink(target, path);
}
