/* What the WebAssembly module imports from its host, the package bindings/go/internal/engine. The
 * opening comment of that package explains threads, memory and waiting.
 *
 * Only one thread runs C at a time, and it changes only inside a function of the host. The host
 * keeps errno for each thread. A function that can fail returns a negative errno value of WASI. */
#ifndef PAWL_OS_WASM_HOST_H
#define PAWL_OS_WASM_HOST_H
#include <errno.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define HOST(name) __attribute__((import_module("host"), import_name(#name)))
#define FOR_HOST(name) __attribute__((export_name(#name)))

/* Converts such a result to the convention of POSIX. */
static inline int host_result(int value) {
    if (value < 0) errno = -value;
    return value < 0 ? -1 : value;
}

/* --- threads and time --- */

/* Calls run_thread in a new thread. */
HOST(spawn) int host_spawn(void *thread);

/* Returns the argument of host_spawn that has started this thread. */
HOST(self) void *host_self(void);

/* Like a futex. The wait can end early. */
HOST(wait) void host_wait(const volatile void *address, int timeout_ms);
HOST(wake) void host_wake(const volatile void *address);

HOST(now) int64_t host_now_ns(void);

/* Returns false, and writes the reason, if the time zone cannot be loaded. */
HOST(load_zone) bool host_load_zone(char *ret, size_t size);
HOST(zone_offset) int host_zone_offset_s(int64_t at);

/* --- the process --- */

enum host_text { HOST_NAME, HOST_PROGRAM, HOST_DIRECTORY, HOST_BOOT_ID };
enum host_number {
    HOST_PID,
    HOST_UID,
    HOST_EUID,
    HOST_GID,
    HOST_EGID,
    HOST_PRIVILEGED,
    HOST_SYSTEM
};
enum host_system { HOST_OTHER, HOST_MACOS, HOST_WINDOWS };

/* These return the length of the text, and write it only if it fits with its NUL. */
HOST(text) int host_text(enum host_text, char *ret, size_t size);
HOST(variable) int host_variable(const char *name, char *ret, size_t size);

/* Writes the name, a NUL and the home directory. */
HOST(user) int host_user(unsigned uid, char *ret, size_t size);

HOST(number) int host_number(enum host_number);

/* --- descriptors --- */

enum { HOST_PEER_CLOSED = 0x2000 }; /* an event like POLLRDHUP */

struct poll_entry;
HOST(poll) int host_poll(struct poll_entry *, size_t n, int timeout_ms);
HOST(open_wakeup) int host_open_wakeup(void);
HOST(set_wakeup) void host_set_wakeup(int fd, bool is_readable);
HOST(close) int host_close(int fd);
HOST(duplicate) int host_duplicate(int fd, int target);

/* --- sockets; addresses are text --- */

enum host_option {
    HOST_NONBLOCKING,
    HOST_KEEPALIVE,
    HOST_KEEPALIVE_IDLE,
    HOST_KEEPALIVE_INTERVAL,
    HOST_KEEPALIVE_COUNT,
    HOST_USER_TIMEOUT,
    HOST_ABORT_ON_CLOSE,
};

HOST(socket) int host_socket(void);
HOST(set_option) void host_set_option(int fd, enum host_option, int value);

/* With the port -1, `address` is the path of a Unix socket. */
HOST(connect) int host_connect(int fd, const char *address, int port);
HOST(connect_result) int host_connect_result(int fd);

/* Returns the port. The address of a Unix socket is "". */
HOST(address) int host_address(int fd, bool remote, char *ret, size_t size);

HOST(recv) int host_recv(int fd, void *ret, size_t size);
HOST(send) int host_send(int fd, const void *data, size_t size);
HOST(shutdown) void host_shutdown(int fd);
HOST(keepalive_silence) int host_keepalive_silence_ms(int fd);

/* Writes the addresses, separated by spaces. Fails with ENOENT, or EAGAIN if DNS has no answer. */
HOST(resolve) int host_resolve(const char *name, char *ret, size_t size);

/* --- TLS --- */

#define HOST_SYSTEM_AUTHORITIES "system"

/* The host reads this as 32-bit words. A text may be NULL. */
struct host_tls {
    const char *name;
    const char *authorities; /* a file, or NULL for those of the system */
    const char *certificate;
    const char *key; /* NULL if it is in the certificate's file */
    const char *protocol;
    int checks_chain, checks_name, omits_sni;
    int min_version, max_version; /* 0 for the default, or 10 to 13 */
};

enum host_tls_state {
    HOST_TLS_READY,
    HOST_TLS_PENDING,
    HOST_TLS_BAD_FILE,
    HOST_TLS_DISTRUSTED, /* the server's certificate */
    HOST_TLS_REJECTED,   /* the client's certificate */
    HOST_TLS_NOT_TLS,
    HOST_TLS_CLOSED,
    HOST_TLS_ALERT,
    HOST_TLS_FAILED,
};

/* Starts a handshake. The socket becomes writable when that has ended, and then carries plain text.
 */
HOST(start_tls) void host_start_tls(int fd, const struct host_tls *);

/* Also writes the reason of a failure. */
HOST(tls_state) enum host_tls_state host_tls_state(int fd, char *ret, size_t size);

enum host_tls_fact { HOST_TLS_PROTOCOL, HOST_TLS_END_POINT, HOST_TLS_REQUESTED, HOST_TLS_SENT };

/* Returns the length of the protocol, or of the binding of RFC 5929, and writes it. The last two
 * facts concern the client's certificate, and have the length 0 or 1. */
HOST(tls_fact) int host_tls_fact(int fd, enum host_tls_fact, void *ret, size_t size);

/* --- files; the flags and AT_FDCWD are those of WASI --- */

struct host_status {
    int64_t device, inode, links, mode, user, group, size, modified_ns, changed_ns;
};

struct host_range {
    int64_t type, start, length;
};

HOST(open) int host_open(int directory, const char *path, int flags, unsigned mode);

/* With the path "", inspects the descriptor itself. */
HOST(stat) int host_stat(int directory, const char *path, bool follows, struct host_status *ret);

/* The offset -1 selects the position of the descriptor. */
HOST(read) int host_read(int fd, void *ret, size_t size, int64_t offset);
HOST(write) int host_write(int fd, const void *data, size_t size, int64_t offset);
HOST(access) int host_access(int directory, const char *path, int mode);
HOST(read_link) int host_read_link(const char *path, char *ret, size_t size);
HOST(real_path) int host_real_path(const char *path, char *ret, size_t size);

/* Writes the next name, and returns its length or 0 at the end. */
HOST(read_directory) int host_read_directory(int fd, char *ret, size_t size);

HOST(seek) int64_t host_seek(int fd, int64_t offset, int whence);
HOST(truncate) int host_truncate(int fd, int64_t size);
HOST(sync) int host_sync(int fd, bool only_data);
HOST(flock) int host_flock(int fd, int operation);
HOST(lock_range) int host_lock_range(int fd, bool only_tests, struct host_range *);
HOST(chmod) int host_chmod(int fd, unsigned mode);
HOST(chown) int host_chown(int fd, int user, int group);
HOST(make_directory) int host_make_directory(int directory, const char *path, unsigned mode);
HOST(link) int host_link(int from_directory, const char *from, int to_directory, const char *to);
HOST(rename)
int host_rename(int from_directory, const char *from, int to_directory, const char *to);
HOST(unlink) int host_unlink(int directory, const char *path);

/* The attribute system.posix_acl_access of Linux. Data that is NULL removes it. */
HOST(get_acl) int host_get_acl(int fd, void *ret, size_t size);
HOST(set_acl) int host_set_acl(int fd, const void *data, size_t size);

HOST(birth) int64_t host_birth_ns(int fd);                /* 0 if it is unknown */
HOST(file_size_limit) int64_t host_file_size_limit(void); /* -1 if there is none */
HOST(file_system) int64_t host_file_system(int fd);       /* a number of Linux's statfs */
#endif
