/* handshake.h: what is said first on a new connection: who we are, and is this a server that can
 * keep locks? */
#ifndef PAWL_NET_RESP_HANDSHAKE_H
#define PAWL_NET_RESP_HANDSHAKE_H
#include "net/resp/config.h"
#include "net/resp/conn.h"

struct resp_handshake {
    char run_id[41];         /* of the server process */
    char replication_id[41]; /* drawn anew by each process and each promotion */
    bool promoted;           /* within the last hour or so: it has a second one */
    bool replica;            /* after a FAULT: for that reason */
    int next;                /* which reply is awaited */
};

void resp_append_auth(struct resp_conn *w, const char *user, const char *password);
/* One reply of the greeting. A refusal is a FAULT: the connection was for nothing, and nothing was
 * asked yet. */
enum op_result resp_handshake_read(struct resp_conn *w, struct deadline deadline, redisReply **ret,
                                   int code, const char *what, pawl_error *error);
/* Adds the questions. Then resp_handshake_step is to get each reply: NO: there are more to come,
 * YES: it was the last, and all is well. */
void resp_handshake_start(const struct resp_config *p, struct resp_conn *w);
enum op_result resp_handshake_step(const struct resp_config *p, const struct resp_conn *w,
                                   const redisReply *reply, struct resp_handshake *g,
                                   pawl_error *error);
/* All of it. channel: NULL, or it is subscribed to in the same breath, and the answer to that is
 * still to be read. */
enum op_result resp_handshake(const struct resp_config *p, struct resp_conn *w, const char *channel,
                              struct deadline deadline, char ret_run_id[41], pawl_error *error);
/* Like resp_handshake_read, for a sentinel's reply to AUTH, which may quote the password. */
enum op_result resp_read_sentinel_auth(const struct resp_config *p, struct resp_conn *w,
                                       struct deadline deadline, redisReply **ret,
                                       pawl_error *error);
#endif
