/* Declares the parts of POSIX that wasi-libc omits, and that file:, mysql: and libpq use. The build
 * includes this header in every file. The files beside it define the functions on top of host.h. */
#ifndef PAWL_OS_WASM_LIBC_H
#define PAWL_OS_WASM_LIBC_H
#ifndef _GNU_SOURCE
#define _GNU_SOURCE
#endif
#define _WASI_EMULATED_SIGNAL
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#ifndef PATH_MAX
#define PATH_MAX 4096
#endif
#define ENODATA ENOMSG
#define EHOSTDOWN 200

/* --- files --- */

#define F_RDLCK 0
#define F_WRLCK 1
#define F_UNLCK 2
#define F_OFD_GETLK 36
#define F_OFD_SETLK 37
#define F_OFD_SETLKW 38
#define F_DUPFD_CLOEXEC 1030
#undef lseek /* the macro of wasi-libc bypasses the function */

int dup2(int fd, int target);
int fchown(int fd, uid_t user, gid_t group);
char *realpath(const char *path, char *ret);

/* --- sockets --- */

#define MSG_DONTWAIT 0x40
#define MSG_NOSIGNAL 0x4000
#define SO_ERROR 4
#define SO_KEEPALIVE 9
#define SO_LINGER 13
#define SO_RCVTIMEO 20

int socket(int family, int type, int protocol);
int connect(int fd, const struct sockaddr *address, socklen_t size);
int setsockopt(int fd, int level, int option, const void *value, socklen_t size);
int getsockname(int fd, struct sockaddr *ret, socklen_t *size);
int getpeername(int fd, struct sockaddr *ret, socklen_t *size);

/* --- the process --- */

pid_t host_process_id(void);
#define getpid host_process_id /* wasi-libc marks its own as deprecated */
uid_t getuid(void);
uid_t geteuid(void);
gid_t getgid(void);
gid_t getegid(void);

/* No signal reaches the module, so every set is empty and every mask is ignored. */
#define SIG_BLOCK 0
#define SIG_UNBLOCK 1
#define SIG_SETMASK 2

int sigemptyset(sigset_t *set);
int sigaddset(sigset_t *set, int number);
int sigismember(const sigset_t *set, int number);
int sigpending(sigset_t *set);
int sigwait(const sigset_t *set, int *ret);
int pthread_sigmask(int how, const sigset_t *set, sigset_t *ret);
int pthread_atfork(void (*before)(void), void (*in_parent)(void), void (*in_child)(void));
#endif
