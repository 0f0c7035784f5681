/* A RESP connection with optional TLS. Commands are buffered and flushed together, and replies are
 * read in order. hiredis is used only to parse replies. */
#ifndef PAWL_NET_RESP_CONN_H
#define PAWL_NET_RESP_CONN_H
#include "backend.h"
#include "net/resp/script.h"
#include "net/tls.h"
#include <hiredis/hiredis.h>
#include <string.h>

#define RESP_MAX_ARGS 320
#define RESP_NODE_SIZE 128
#define UINT64_DIGITS 20

struct resp_conn {
    int fd; /* -1 when closed. */
    struct tls *tls;
    redisReader *reader;
    size_t reply_bytes; /* Received since the last complete reply. */
    char *out;
    size_t out_used;
    size_t out_size;
    uint64_t bytes_sent;
    uint64_t bytes_exposed; /* Also counts a TLS record that may have been sent in part. */
    int events;             /* The poll events that the last send or receive is waiting for. */
    bool out_of_memory;     /* An append failed. The next flush reports the error. */
    bool received_data;
    const char *foreign_protocol; /* An error message if the first bytes were HTTP or TLS. */

    /* Context for error messages, which start with "NODE: cannot ACTION 'NAME'". */
    char node[RESP_NODE_SIZE];
    const char *action; /* With NULL, they start with "NODE". */
    const char *name;   /* May be "". */
    const char *prefix;
};

/* The arguments are borrowed until resp_append() or resp_command_encode() copies them. */
struct resp_args {
    const char *value[RESP_MAX_ARGS];
    size_t length[RESP_MAX_ARGS];
    int n;
};

/* A command in wire format, which can be sent more than once and to several servers. The arguments
 * of a script are its keys and then its values. "EVALSHA HASH NUMKEYS" is added when it is sent. */
struct resp_command {
    const struct resp_script *script; /* NULL for an ordinary command */
    const char *bytes;
    size_t size;
    size_t keys_size; /* the part of `bytes` that holds the keys of a script */
    int n_args;
    int n_keys;
    const char *extra_key; /* a key that follows the others, or NULL */
};

/* Takes ownership of `fd` and the optional `tls`. Closes them and returns false if out of memory.
 */
bool resp_open(struct resp_conn *conn, int fd, struct tls *tls, const char *node,
               const char *prefix);

/* `quiet` skips the TLS shutdown, which after a fork would end the parent's session. */
void resp_close(struct resp_conn *conn, bool quiet);

/* Closes the socket, so that the output can go to another one. `sent` is a copy of the bytes that
 * were sent so far. Returns false if out of memory. */
bool resp_rewind(struct resp_conn *conn, const char *sent);

/* Shortens the TCP keepalive timers, so that a connection that only receives detects a dead host.
 */
void resp_enable_keepalive(struct resp_conn *conn);

/* Sets an error that names the connection's node and current action. */
void resp_set_error(const struct resp_conn *conn, int code, const char *reason, pawl_error *error);

static inline void resp_arg(struct resp_args *args, const char *value, size_t length) {
    args->value[args->n] = value;
    args->length[args->n++] = length;
}

static inline void resp_arg_string(struct resp_args *args, const char *value) {
    resp_arg(args, value, strlen(value));
}

void resp_args_from_argv(struct resp_args *ret, const char *const argv[]);

/* These functions write a number without a terminator. resp_format_digits pads it with zeros to
 * `width`, and resp_format_decimal returns its length. Using snprintf() instead would add about 10%
 * to the client's cost of a lock. */
void resp_format_digits(uint64_t value, size_t width, char *ret);
size_t resp_format_decimal(uint64_t value, char *ret);

/* Returns an upper bound on the size of the arguments in wire format. */
size_t resp_encoded_size(const struct resp_args *args);

/* `storage` has resp_encoded_size() bytes, and must outlive the result. */
struct resp_command resp_command_encode(const struct resp_script *script, int n_keys,
                                        const struct resp_args *args, char *storage);

/* These functions buffer one command. `argv` ends with NULL. */
void resp_append(struct resp_conn *conn, const struct resp_args *args);
void resp_append_argv(struct resp_conn *conn, const char *const argv[]);
void resp_append_command(struct resp_conn *conn, const struct resp_command *command,
                         bool with_source);

/* Sends the first `size` bytes of the buffer without blocking. Returns OP_REJECTED if the socket is
 * full, and OP_FAILED if the connection is broken. */
enum op_result resp_send(struct resp_conn *conn, size_t size, pawl_error *error);

/* Reads a reply without blocking. Returns OP_REJECTED if none is complete yet, and OP_FAILED if the
 * connection is broken. The caller frees the reply, which may be an error reply. */
enum op_result resp_poll_reply(struct resp_conn *conn, redisReply **ret, pawl_error *error);

/* Returns whether another reply may be available even though the socket is not readable. */
bool resp_has_buffered(const struct resp_conn *conn);

static inline void resp_free_reply(redisReply **reply) {
    if (*reply) freeReplyObject(*reply);
}

/* Declares a reply that is freed when it goes out of scope. */
#define AUTO_REPLY __attribute__((cleanup(resp_free_reply))) redisReply *
#endif
