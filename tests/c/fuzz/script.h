/* Runs a backend against scripted replies. The targets for PostgreSQL, MySQL, Kubernetes and etcd's
 * batches share this.
 *
 * An input is text. Its first line has a digit, which selects a URL of the target, and a letter for
 * each operation. script.c lists them. Each further line is a reply, in the target's notation. The
 * server hangs up after the last one.
 *
 *     0ar=oe
 *     5,1
 *     maybe
 *
 * In a file of the corpus, `=` precedes the expected results: `o` for OP_OK, `r` for OP_REJECTED
 * and `e` for an error. A blank line starts another case, and `#` a comment. A mutated input runs
 * only its first case, and can have any results. */
#ifndef PAWL_TESTS_FUZZ_SCRIPT_H
#define PAWL_TESTS_FUZZ_SCRIPT_H
#include "backend.h"
#include "tests/c/fuzz/fuzz.h"

#define REPLY_SIZE 4096

/* The letter that makes the script answer the handshake too. It comes first. */
#define OPERATION_CONNECT 'C'

/* Each target defines `target`. */
extern const struct fuzz_target {
    const struct backend_ops *ops;
    const char *(*url)(int digit);
    /* Optional. Returns the replies to a successful handshake, each with a newline. */
    const char *(*handshake)(int digit);
    /* Optional. Replaces the backend's own function. */
    struct backend_conn *(*connect)(struct backend *, struct backend_lease *shared_lease);
    /* Optional. Returns when the server will take no further reply. */
    void (*await_idle)(void);
} target;

/* Takes the next reply. Returns false after the last one. Thread-safe. */
bool script_next_reply(char ret[REPLY_SIZE]);
#endif
