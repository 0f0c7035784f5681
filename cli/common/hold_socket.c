#include "cli/common/hold_socket.h"
#include "base/error.h"
#include "cli/common/output.h"
#include "os/clock.h"
#include "os/random.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <pwd.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#define REQUEST "release\n"

enum { REQUEST_LENGTH = sizeof REQUEST - 1, RETRIES_MAX = 3, KEEP_RESULTS_S = 86400 };

static bool usual_directory(char ret[PATH_MAX]) {
    if (geteuid() == 0) return snprintf(ret, PATH_MAX, "/run/pawl-hold") > 0;

    const struct passwd *entry = getpwuid(geteuid());
    if (!entry || !entry->pw_dir || *entry->pw_dir != '/') return false;
    return snprintf(ret, PATH_MAX, "%s/.local/state/pawl-hold", entry->pw_dir) < PATH_MAX;
}

/* Creates the directory and its missing parents with mode 0700. */
static void make_directories(char *path) {
    for (char *slash = strchr(path + 1, '/'); slash; slash = strchr(slash + 1, '/')) {
        *slash = 0;
        mkdir(path, 0700);
        *slash = '/';
    }

    mkdir(path, 0700);
}

/* A service account or a container may have no writable home or /run. Returns false, with errno
 * set, if the directory cannot be created. */
static bool choose_directory(bool create, char ret[PATH_MAX]) {
    if (usual_directory(ret)) {
        if (create) make_directories(ret);
        if (access(ret, W_OK) == 0) return true;
    }

    const char *temporary = getenv("TMPDIR");
    if (!temporary || *temporary != '/') temporary = "/tmp";
    snprintf(ret, PATH_MAX, "%s/pawl-hold-%u", temporary, (unsigned)geteuid());
    return !create || mkdir(ret, 0700) == 0 || errno == EEXIST;
}

/* Returns a descriptor, or -1 with errno set. ret_path is filled in both cases. */
static int open_directory(bool create, char ret_path[PATH_MAX]) {
    struct stat status;

    if (!choose_directory(create, ret_path)) return -1;
    int fd = open(ret_path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0) return -1;
    if (fstat(fd, &status) || status.st_uid != geteuid() ||
        (status.st_mode & (S_IRWXG | S_IRWXO))) {
        close(fd);
        errno = EPERM;
        return -1;
    }
    return fd;
}

/* Removes uncollected results and the sockets of dead holds after one day. */
static void remove_expired(int directory) {
    int copy = openat(directory, ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    DIR *listing = copy < 0 ? NULL : fdopendir(copy);
    if (!listing) return;

    time_t now = clock_wall_us() / 1000000;
    for (const struct dirent *entry; (entry = readdir(listing));) {
        struct stat status;
        char *end;
        long pid = strtol(entry->d_name, &end, 10);
        if (pid <= 0 || *end != '-' ||
            fstatat(directory, entry->d_name, &status, AT_SYMLINK_NOFOLLOW))
            continue;
        bool gone = S_ISREG(status.st_mode) || (kill((pid_t)pid, 0) && errno == ESRCH);
        if (gone && now - status.st_mtime > KEEP_RESULTS_S) unlinkat(directory, entry->d_name, 0);
    }

    closedir(listing);
}

/* The address goes through /proc/self/fd, because a socket path is limited to 107 bytes. */
static void socket_address(int directory, const char *handle, struct sockaddr_un *ret) {
    ret->sun_family = AF_UNIX;
    snprintf(ret->sun_path, sizeof ret->sun_path, "/proc/self/fd/%d/%s.sock", directory, handle);
}

bool hold_handle_is_valid(const char *text) {
    size_t digits = strspn(text, "0123456789");
    return digits > 0 && digits < 11 && text[digits] == '-' && strlen(text + digits + 1) == 16 &&
           strspn(text + digits + 1, "0123456789abcdef") == 16;
}

int hold_socket_listen(char ret[HOLD_HANDLE_SIZE]) {
    struct sockaddr_un address;
    char path[PATH_MAX], handle[HOLD_HANDLE_SIZE];
    unsigned char bytes[8];
    int directory = open_directory(true, path);
    if (directory < 0) {
        log_error(
            EXIT_FAILED, NULL,
            "cannot use the directory %s: %s; %swithout a writable home, TMPDIR selects its place",
            path, strerror(errno),
            errno == EPERM ? "it must belong to this user and have mode 0700; " : "");
        return -1;
    }

    remove_expired(directory);
    random_bytes(bytes, sizeof bytes);
    char hex[2 * sizeof bytes + 1];
    hex_encode(bytes, sizeof bytes, hex);
    snprintf(handle, sizeof handle, "%d-%s", (int)getpid(), hex);
    socket_address(directory, handle, &address);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0 || bind(fd, (struct sockaddr *)&address, sizeof address) || listen(fd, 4)) {
        log_error(EXIT_FAILED, NULL, "hold -d cannot listen in %s: %s%s", path, strerror(errno),
                  error_sandbox_advice(errno));
        if (fd >= 0) close(fd);
        fd = -1;
    }

    close(directory);
    if (fd >= 0) memcpy(ret, handle, sizeof handle);
    return fd;
}

/* --- Results --- */

static void write_result(int fd, const struct hold_result *result) {
    dprintf(fd, "%d\n%s\n%s\n", result->code, result->json, result->text);
}

static bool read_result(int fd, struct hold_result *ret) {
    char buffer[sizeof *ret + 16];
    size_t used = 0;
    ssize_t n;
    while (used < sizeof buffer - 1 &&
           (n = read(fd, buffer + used, sizeof buffer - 1 - used)) != 0) {
        if (n < 0 && errno == EINTR) continue;
        if (n < 0) return false;
        used += (size_t)n;
    }

    buffer[used] = 0;
    char *rest = buffer;
    const char *code = strsep(&rest, "\n");
    const char *json = strsep(&rest, "\n");
    const char *text = strsep(&rest, "\n");
    if (!code || !json || !text || !rest || !parse_exit_code(code, &ret->code)) return false;

    snprintf(ret->json, sizeof ret->json, "%s", json);
    snprintf(ret->text, sizeof ret->text, "%s", text);
    return true;
}

void hold_socket_remove(const char *handle, const struct hold_result *result) {
    char path[PATH_MAX], name[HOLD_HANDLE_SIZE + 8];
    int directory = open_directory(false, path);
    if (directory < 0) return;

    /* Save the result first, so that a concurrent release finds either it or the socket. */
    if (result) {
        snprintf(name, sizeof name, "%s.end", handle);
        int fd =
            openat(directory, name, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0600);
        if (fd >= 0) {
            write_result(fd, result);
            close(fd);
        }
    }

    snprintf(name, sizeof name, "%s.sock", handle);
    unlinkat(directory, name, 0);
    close(directory);
}

/* Reads and deletes the result that an ended hold saved. */
static bool collect_result(int directory, const char *handle, struct hold_result *ret) {
    char name[HOLD_HANDLE_SIZE + 8];
    snprintf(name, sizeof name, "%s.end", handle);
    int fd = openat(directory, name, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0) return false;

    bool ok = read_result(fd, ret);
    close(fd);
    unlinkat(directory, name, 0);
    return ok;
}

static bool same_user(int fd) {
    struct ucred peer;
    socklen_t size = sizeof peer;
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &size) == 0 &&
           (peer.uid == geteuid() || peer.uid == 0);
}

static bool exchange(int fd, const struct sockaddr_un *address, struct hold_result *ret) {
    /* Allow twice the time that the hold may spend on releasing the lock. */
    const struct timeval timeout = {.tv_sec = 10};
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);

    /* The send timeout also limits connect(), which blocks while the backlog is full. */
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    if (connect(fd, (const struct sockaddr *)address, sizeof *address)) return false;

    errno = EPERM;
    if (!same_user(fd) || send(fd, REQUEST, REQUEST_LENGTH, MSG_NOSIGNAL) != REQUEST_LENGTH)
        return false;

    /* Report a truncated result as a reset connection. */
    errno = ECONNRESET;
    return read_result(fd, ret);
}

/* A hold counts as dead only if its socket refuses connections. */
static enum hold_state request_release(int directory, const char *handle, struct hold_result *ret) {
    struct sockaddr_un address;
    socket_address(directory, handle, &address);
    for (int retries = 0;; retries++) {
        int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
        bool ok = fd >= 0 && exchange(fd, &address, ret);
        int error = errno;
        if (fd >= 0) close(fd);
        if (ok) return HOLD_REPLIED;
        if (error == ENOENT) return HOLD_NOT_FOUND;
        if (error == ECONNREFUSED) return HOLD_DIED;
        /* The hold exited during the request. The next attempt will detect that. */
        if ((error == EPIPE || error == ECONNRESET) && retries < RETRIES_MAX) continue;
        if (error == EAGAIN)
            log_error(EXIT_FAILED, NULL,
                      "release: the hold %s does not respond; check whether its process is stopped",
                      handle);
        else
            log_error(EXIT_FAILED, NULL, "release: cannot contact the hold %s: %s", handle,
                      strerror(error));
        return HOLD_ERROR;
    }
}

enum hold_state hold_socket_release(const char *handle, struct hold_result *ret) {
    char path[PATH_MAX];
    int directory = open_directory(false, path);
    if (directory < 0 && errno == ENOENT) return HOLD_NOT_FOUND;
    if (directory < 0) {
        log_error(EXIT_FAILED, NULL, "cannot use the directory %s: %s", path, strerror(errno));
        return HOLD_ERROR;
    }

    enum hold_state state = request_release(directory, handle, ret);
    if (state == HOLD_DIED || state == HOLD_NOT_FOUND) {
        if (collect_result(directory, handle, ret))
            state = HOLD_ENDED;
        else if (state == HOLD_DIED)
            hold_socket_remove(handle, NULL);
    }

    remove_expired(directory);
    close(directory);
    return state;
}

int hold_socket_accept(int listener) {
    char request[16];
    const struct timeval timeout = {.tv_sec = 1};
    int fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
    if (fd < 0) return -1;

    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    if (same_user(fd) && recv(fd, request, sizeof request, 0) == REQUEST_LENGTH &&
        memcmp(request, REQUEST, REQUEST_LENGTH) == 0)
        return fd;

    close(fd);
    return -1;
}

void hold_socket_reply(int fd, const struct hold_result *result) {
    write_result(fd, result);
    close(fd);
}
