#include "cli/common/lock_name.h"
#include "base/slot_set.h"
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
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

/* Returns whether `name` starts with a directory that exists, other than the root directory. */
static bool has_existing_directory(const char *name) {
    char parent[PATH_MAX];
    struct stat status;
    int length = (int)(fs_last_component(name) - name) - 1;
    snprintf(parent, sizeof parent, "%.*s", length, name);
    return length > 0 && stat(parent, &status) == 0 && S_ISDIR(status.st_mode) &&
           strcmp(parent, "/") != 0;
}

int lock_name_check(const struct common_options *common, const char *name) {
    if (strcmp(common->url, "file:") == 0 || !fs_is_path(name)) return 0;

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
