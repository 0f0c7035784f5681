/* hold_socket.h: how `pawl release` finds a `pawl hold -d`: a socket in a directory of the user,
 * which depends on no environment (root: /run/pawl-hold; others: <home from
 * passwd>/.local/state/pawl-hold, both 0700).
 *
 * A handle is "<pid>-<16 hex digits>". HANDLE.sock is where the hold listens; a hold that ended by
 * itself leaves its result in HANDLE.end, so that a release that comes later can still tell. A
 * result is three lines: the exit code, the JSON event, and the text for people. */
#ifndef PAWL_CLI_COMMON_HOLD_SOCKET_H
#define PAWL_CLI_COMMON_HOLD_SOCKET_H
#include <stdbool.h>
#include <sys/types.h>

#define HOLD_HANDLE_SIZE 40

struct hold_result {
    int code;
    char json[8192], text[4096];
};

/* Makes a handle of this process and listens on it. The descriptor, or -1 and the reason was
 * printed. */
int hold_socket_listen(char ret[HOLD_HANDLE_SIZE]);
/* Takes the socket away; with result, leaves that behind. */
void hold_socket_remove(const char *handle, const struct hold_result *result);

bool hold_handle_is_valid(const char *text);
enum hold_state { HOLD_REPLIED, HOLD_ENDED, HOLD_DIED, HOLD_NOT_FOUND, HOLD_ERROR };
/* Asks the hold to release and waits for its result; one that ended before, or died, is cleared
 * away. HOLD_ERROR: the reason was printed. TALKS and ENDED fill *ret. */
enum hold_state hold_socket_release(const char *handle, struct hold_result *ret);

/* The other end: takes one connection of the same user (or root) and reads its request; -1: not a
 * request. */
int hold_socket_accept(int listener);
void hold_socket_reply(int fd, const struct hold_result *result);
#endif
