/* The handshake authenticates, selects the database and checks that the server is a supported
 * primary. */
#ifndef PAWL_NET_RESP_HANDSHAKE_H
#define PAWL_NET_RESP_HANDSHAKE_H
#include "net/resp/config.h"
#include "net/resp/conn.h"

#define RESP_SERVER_ID_SIZE (RESP_SERVER_ID_LEN + 1)

enum { RESP_STEP_AUTH, RESP_STEP_SELECT, RESP_STEP_SERVER, RESP_STEP_ROLE, RESP_STEP_DONE };

struct resp_handshake {
    char run_id[RESP_SERVER_ID_SIZE];         /* Changes on restart. */
    char replication_id[RESP_SERVER_ID_SIZE]; /* Changes on restart and on promotion. */
    bool promoted; /* The server still has the replication ID of its former primary. */
    bool replica;  /* The handshake failed because the server is a replica. */
    int next;      /* The step that the next reply belongs to. */
};

/* Runs the whole handshake. If `channel` is not NULL, also sends SUBSCRIBE, and the caller must
 * read that reply. */
enum op_result resp_handshake(const struct resp_config *config, struct resp_conn *conn,
                              const char *channel, struct deadline deadline,
                              char ret_run_id[RESP_SERVER_ID_SIZE], pawl_error *error);

/* For a non-blocking handshake, buffer the commands with resp_handshake_start() and pass each reply
 * to resp_handshake_step(). It returns OP_REJECTED while it expects more replies. */
void resp_handshake_start(const struct resp_config *config, struct resp_conn *conn);
enum op_result resp_handshake_step(const struct resp_config *config, const struct resp_conn *conn,
                                   const redisReply *reply, struct resp_handshake *handshake,
                                   pawl_error *error);

void resp_append_auth(struct resp_conn *conn, const char *user, const char *password);

/* Reads one reply during connection setup. Returns OP_FAILED on any error. An unrecognized error
 * reply is reported with `code` and `message`. */
enum op_result resp_handshake_read(struct resp_conn *conn, struct deadline deadline,
                                   redisReply **ret, int code, const char *message,
                                   pawl_error *error);

/* Like resp_handshake_read(), for a sentinel's reply to AUTH, which may quote the password. */
enum op_result resp_read_sentinel_auth(const struct resp_config *config, struct resp_conn *conn,
                                       struct deadline deadline, redisReply **ret,
                                       pawl_error *error);

/* Copies a field of an INFO reply. Returns false and leaves `ret` unchanged if it is missing. */
bool resp_info_field(const char *info, const char *key, char *ret, size_t size);
#endif
