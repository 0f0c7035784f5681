/* The Unix socket through which `pawl release` reaches a `pawl hold -d`.
 *
 * Sockets are in /run/pawl-hold for root and in ~/.local/state/pawl-hold for other users. The home
 * directory comes from passwd, so the environment cannot change it. If that place is not writable,
 * they are in $TMPDIR/pawl-hold-UID.
 *
 * A handle is "<pid>-<16 hex digits>", and the hold listens on HANDLE.sock. A hold that ends on its
 * own saves its result in HANDLE.end for a later release. A result has three lines: the exit code,
 * the JSON event and the message. */
#ifndef PAWL_CLI_COMMON_HOLD_SOCKET_H
#define PAWL_CLI_COMMON_HOLD_SOCKET_H
#include "pawl.h"
#include <stdbool.h>
#include <sys/types.h>

#define HOLD_HANDLE_SIZE 40

struct hold_result {
    int code;
    char json[8192 + 600 * PAWL_MAX_NAMES]; /* lists each name with its token */
    char text[4096];
};

enum hold_state {
    HOLD_REPLIED, /* the hold handled the request */
    HOLD_ENDED,   /* the hold had ended earlier and saved its result */
    HOLD_DIED,    /* the process exited without a result */
    HOLD_NOT_FOUND,
    HOLD_ERROR /* an error was logged */
};

bool hold_handle_is_valid(const char *text);

/* Creates a handle for this process and returns its listening socket. On failure it logs an error
 * and returns -1. */
int hold_socket_listen(char ret[HOLD_HANDLE_SIZE]);

/* Accepts a connection. Returns -1 unless it carries a release request from this user or root. */
int hold_socket_accept(int listener);

/* Sends the result and closes `fd`. */
void hold_socket_reply(int fd, const struct hold_result *result);

/* Removes the socket, and saves `result` for a later release unless it is NULL. */
void hold_socket_remove(const char *handle, const struct hold_result *result);

/* Sends a release request and waits for the result. Removes the files of a hold that has exited.
 * *ret is filled for HOLD_REPLIED and HOLD_ENDED. */
enum hold_state hold_socket_release(const char *handle, struct hold_result *ret);
#endif
