/* conn.h: one connection that speaks RESP, plain or TLS, on a non-blocking socket of our own;
 * hiredis is its parser only. Requests are added, then flushed together; replies are read one by
 * one. Every wait ends at `until`. */
#ifndef PAWL_NET_RESP_CONN_H
#define PAWL_NET_RESP_CONN_H
#include "backend.h"
#include "net/tls.h"
#include <hiredis/hiredis.h>

struct resp_conn {
    int fd; /* -1: closed */
    struct tls *tls;
    redisReader *reader;
    char *out;
    size_t out_used, out_size;
    int events; /* what the socket is waited for */
    char node[128];
    const char *prefix;           /* of pawl's keys, for errors */
    const char *action, *name;    /* what is being attempted, for errors: "taking", "nightly" */
    bool failed;                  /* out of memory while requests were added */
    bool received_data;           /* anything at all */
    const char *foreign_protocol; /* what came first is not Redis's, that is; NULL: it may be */
};

#define RESP_MAX_ARGS 320
struct resp_args {
    const char *value[RESP_MAX_ARGS];
    size_t length[RESP_MAX_ARGS];
    int n;
};

/* Takes over fd (and tls, NULL: plain). false: out of memory; fd is closed. */
bool resp_open(struct resp_conn *w, int fd, struct tls *tls, const char *node, const char *prefix);
/* quiet: says no TLS goodbye (after fork). */
void resp_close(struct resp_conn *w, bool quiet);
/* For a connection on which nothing is ever asked: only this finds out that the host at the other
 * end is gone. A unix socket has no such options, and needs none. */
void resp_enable_keepalive(struct resp_conn *w);

static inline void resp_arg(struct resp_args *a, const char *value, size_t length) {
    a->value[a->n] = value;
    a->length[a->n++] = length;
}
void resp_arg_string(struct resp_args *a, const char *value);
void resp_append(struct resp_conn *w, const struct resp_args *a);
void resp_append_argv(struct resp_conn *w, const char *const words[]); /* ended by NULL */
/* FAULT: nothing left us. UNKNOWN: a part may have. */
enum op_result resp_flush(struct resp_conn *w, struct deadline deadline, pawl_error *error);
/* YES or UNKNOWN. An error reply is a reply. To be freed with freeReplyObject. */
enum op_result resp_read_reply(struct resp_conn *w, struct deadline deadline, redisReply **ret,
                               pawl_error *error);
/* Never waits: YES with a reply, NO: none is complete yet, FAULT: the connection is gone. */
enum op_result resp_poll_reply(struct resp_conn *w, redisReply **ret, pawl_error *error);
/* Behind a reply of resp_poll_reply: is it worth calling again at once, or is the descriptor to be
 * waited for? */
bool resp_has_buffered(const struct resp_conn *w);
/* All that was added, and one reply. */
enum op_result resp_command(struct resp_conn *w, const struct resp_args *a,
                            struct deadline deadline, redisReply **ret, pawl_error *error);

static inline void resp_free_reply(redisReply **reply) {
    if (*reply) freeReplyObject(*reply);
}
#define AUTO_REPLY __attribute__((cleanup(resp_free_reply))) redisReply *
#endif
