#include "cli/common/output.h"
#include "cli/common/system.h"
#include "os/compat.h"
#include <poll.h>
#include <pwd.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/stat.h>

/* Fills closed standard descriptors, so that no lock file or socket gets their numbers. Reads and
 * writes still fail, also through /dev/stdin or /dev/stdout, and child processes still see the
 * descriptors as closed. */
void system_prepare_streams(void) {
    for (int fd = STDIN_FILENO; fd <= STDERR_FILENO; fd++)
        if (fcntl(fd, F_GETFD) < 0) open("/", COMPAT_O_PATH | O_CLOEXEC);
}

size_t system_terminal_columns(void) {
    struct winsize window;
    return isatty(STDOUT_FILENO) && ioctl(STDOUT_FILENO, TIOCGWINSZ, &window) == 0 ? window.ws_col
                                                                                   : 0;
}

void system_discard_output(void) {
    compat_fpurge(stdout);
}

bool system_await_closed_output(int timeout_ms) {
    struct pollfd output = {.fd = STDOUT_FILENO};
    if (poll(&output, 1, timeout_ms) <= 0) return false;

    raise(SIGPIPE);
    return true;
}

const char *system_config_path(void) {
    return "/etc/pawl/config";
}

void system_user_config_path(char ret[PATH_MAX]) {
    const char *directory = getenv("XDG_CONFIG_HOME");
    const char *home = getenv("HOME");
    if (directory && *directory == '/') {
        snprintf(ret, PATH_MAX, "%s/pawl/config", directory);
        return;
    }

    if (!home || !*home) {
        const struct passwd *entry = getpwuid(geteuid());
        home = entry ? entry->pw_dir : "/nonexistent";
    }

    snprintf(ret, PATH_MAX, "%s/.config/pawl/config", home);
}

int system_check_private(FILE *file, const char *path) {
    struct stat status;
    if (fstat(fileno(file), &status))
        return log_error(EXIT_FAILED, NULL, "%s: %s", path, strerror(errno));

    mode_t forbidden = status.st_uid == 0 ? S_IRWXO : S_IRWXO | S_IRWXG;
    if (status.st_mode & forbidden)
        return log_error(EXIT_FAILED, NULL,
                         "%s has a password and others can read it (mode %03o): chmod 600 %s", path,
                         (unsigned)(status.st_mode & 0777), path);
    return 0;
}

bool system_shows_environment(void) {
    return true;
}

bool system_set_variable(const char *name, const char *value) {
    return setenv(name, value, 1) == 0;
}

bool system_has_file_modes(void) {
    return true;
}

bool system_is_sticky(const char *directory) {
    struct stat status;
    return stat(directory, &status) == 0 && (status.st_mode & S_ISVTX);
}

bool system_has_flock(void) {
    return true;
}

pid_t system_caller(void) {
    return getppid();
}

void system_process_name(pid_t pid, char *ret, size_t size) {
    char path[64], name[64];
    snprintf(path, sizeof path, "/proc/%d/comm", (int)pid);
    FILE *file = fopen(path, "re");
    if (file && fgets(name, sizeof name, file)) snprintf(ret, size, "%s", name);
    if (file) fclose(file);
}
