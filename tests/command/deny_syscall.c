/* Runs a command under a seccomp filter that fails one system call with EPERM, or with --kill
 * ends the process as systemd does.
 *
 * Usage: deny_syscall [--kill] NAME COMMAND [ARG...] */
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static int deny(unsigned number, unsigned action) {
    struct sock_filter instructions[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, number, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, action),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof instructions / sizeof *instructions, instructions};

    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0) return -1;
    return prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program);
}

int main(int argc, char **argv) {
    static const struct {
        const char *name;
        unsigned number;
    } calls[] = {
        {"close_range", SYS_close_range},
        {"fchown", SYS_fchown},
        {"flock", SYS_flock},
        {"getrandom", SYS_getrandom},
        {"pidfd_open", SYS_pidfd_open},
        {"pidfd_send_signal", SYS_pidfd_send_signal},
        {"prctl", SYS_prctl},
        {"renameat2", SYS_renameat2},
        {"statx", SYS_statx},
    };

    unsigned action = SECCOMP_RET_ERRNO | EPERM;
    if (argc > 1 && strcmp(argv[1], "--kill") == 0) {
        action = SECCOMP_RET_KILL_PROCESS;
        argc--;
        argv++;
    }

    errno = EINVAL;
    for (size_t i = 0; argc > 2 && i < sizeof calls / sizeof *calls; i++)
        if (strcmp(argv[1], calls[i].name) == 0 && deny(calls[i].number, action) == 0)
            execvp(argv[2], argv + 2);
    perror("deny_syscall");
    return 99;
}
