#include "os/certificates.h"
#include "os/process.h"
#include <errno.h>
#include <limits.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

bool certificates_user_lacks(const char *path, bool reads_home) {
    char full_path[PATH_MAX], buffer[4096];
    struct passwd entry, *user = NULL;
    const char *home = reads_home ? process_getenv("HOME") : NULL;

    if (!home || !*home) {
        if (getpwuid_r(geteuid(), &entry, buffer, sizeof buffer, &user) == ERANGE) return false;
        if (!user) return true;
        home = user->pw_dir;
    }
    snprintf(full_path, sizeof full_path, "%s/.%s", home, path);
    return lstat(full_path, &(struct stat){0}) != 0 && (errno == ENOENT || errno == ENOTDIR);
}

const char *certificates_system_directory(void) {
    const char *directory = process_getenv("SSL_CERT_DIR");
    return directory && *directory ? directory : NULL;
}
