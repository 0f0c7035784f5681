#include "cli/common/lock_name.h"
#include "base/slot_set.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

bool lock_name_is_file(const struct common_options *common, const char *name) {
    return strcmp(common->url, "file:") == 0 && fs_is_path(name);
}

const char *lock_name_canonical(const struct common_options *common, const char *name,
                                char buffer[PATH_MAX]) {
    return lock_name_is_file(common, name) && fs_resolve(name, buffer) ? buffer : name;
}

const char *lock_name_of_slot(const char *name, int slot, char buffer[PATH_MAX]) {
    slot_name(name, slot, buffer, PATH_MAX);
    return buffer;
}

struct lock_variables lock_name_variables(int index) {
    struct lock_variables variables = {"PAWL_NAME", "PAWL_TOKEN"};
    if (index > 0) {
        snprintf(variables.name, sizeof variables.name, "PAWL_NAME_%d", index + 1);
        snprintf(variables.token, sizeof variables.token, "PAWL_TOKEN_%d", index + 1);
    }
    return variables;
}

static bool has_lock_suffix(const char *name) {
    const char *suffix = strrchr(name, '.');
    if (!suffix) return false;
    return strcmp(suffix, ".lock") == 0 || strcmp(suffix, ".lck") == 0 ||
           strcmp(suffix, ".pid") == 0;
}

/* Returns whether `name` starts with a directory that exists, other than the root directory. */
static bool has_existing_directory(const char *name) {
    char parent[PATH_MAX];
    struct stat status;
    return strchr(name, '/') && fs_parent(name, parent, &status) && S_ISDIR(status.st_mode) &&
           strcmp(parent, "/") != 0;
}

/* An existing file alone is not suspicious, because `pawl run backup ./backup` must work. */
static bool looks_like_lock_file(const char *name) {
    struct stat file;
    if (stat(name, &file) != 0) return has_lock_suffix(name) && has_existing_directory(name);

    bool is_dots = strcmp(name, ".") == 0 || strcmp(name, "..") == 0;
    if (is_dots || name[strlen(name) - 1] == '/') return true;

    bool empty = S_ISREG(file.st_mode) && file.st_size == 0;
    return has_lock_suffix(name) || (empty && strcasestr(name, "lock"));
}

static int check_default_url(const char *name) {
    if (fs_is_path(name) || !looks_like_lock_file(name)) return 0;

    char *url = display_url("file:");
    log_error(EXIT_FAILED, name,
              "ambiguous name: write ./%s to lock that file as flock(1) does, or add -u %s for a "
              "named lock",
              name, url ? url : "file:DIR");
    free(url);
    return EXIT_FAILED;
}

int lock_name_check(const struct common_options *common, const char *name) {
    if (strcmp(common->url, "file:") == 0) return check_default_url(name);
    if (!fs_is_path(name)) return 0;

    /* The name is not ambiguous if the command line also names a server. */
    bool server = strncmp(common->url, "file:", 5) != 0;
    if (server && common->url_is_explicit) return 0;
    if (!has_existing_directory(name) && access(name, F_OK) != 0) return 0;

    return log_error(EXIT_FAILED, name,
                     "with the URL from %s, this path is only a name and does not lock the file; "
                     "write -u file: %s to lock the file, or %s",
                     common->url_source, name,
                     server ? "name the server with -u" : "use a name that is not a path");
}
