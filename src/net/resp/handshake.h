/* The handshake authenticates, selects the database and checks that the server is a supported
 * primary. Where INFO is restricted, HELLO provides the version, the mode and the role. */
#ifndef PAWL_NET_RESP_HANDSHAKE_H
#define PAWL_NET_RESP_HANDSHAKE_H
#include "net/resp/config.h"
#include "net/resp/conn.h"

#define RESP_SERVER_ID_SIZE (RESP_SERVER_ID_LEN + 1)

enum {
    RESP_STEP_AUTH,
    RESP_STEP_SELECT,
    RESP_STEP_SERVER,
    RESP_STEP_ROUTING,
    RESP_STEP_ROLE,
    RESP_STEP_HELLO
};

/* The kind of server that the handshake accepts. A cluster node may be a replica. */
enum resp_role {
    RESP_PRIMARY,
    RESP_SENTINEL,
    RESP_CLUSTER_NODE,
    RESP_PRIMARY_OR_CLUSTER_NODE,
    RESP_PROXY /* forwards only commands with a key; the results describe a server behind it */
};

struct resp_handshake {
    enum resp_role role;
    bool cluster;
    bool knows_mode;
    bool has_hello;                           /* A proxy or a setting can hide HELLO. */
    char run_id[RESP_SERVER_ID_SIZE];         /* Changes on restart. Empty if it is hidden. */
    char replication_id[RESP_SERVER_ID_SIZE]; /* Changes on restart and on promotion. */
    bool promoted; /* The server still has the replication ID of its former primary. */
    bool replica;  /* The handshake failed because the server is a replica. */
    bool hung_up;  /* The handshake failed because the connection ended before the reply to INFO. */
    int next;      /* The step that the next reply belongs to. */
    int n_probes;  /* Replies in RESP_STEP_ROUTING, which only a proxy goes through. */
};

/* Buffer the commands with resp_handshake_start() and pass each reply to resp_handshake_step(). It
 * returns OP_REJECTED while it expects more replies. */
void resp_handshake_start(const struct resp_config *config, enum resp_role role,
                          struct resp_conn *conn);
enum op_result resp_handshake_step(const struct resp_config *config, const struct resp_conn *conn,
                                   const redisReply *reply, struct resp_handshake *handshake,
                                   pawl_error *error);

/* Builds a command that returns a section of INFO. For a proxy, this is a script, which returns ""
 * if it may not call INFO. */
void resp_info_command(const struct resp_config *config, enum resp_role role, const char *section,
                       struct resp_args *ret);

void resp_append_auth(struct resp_conn *conn, const char *user, const char *password);

/* Reports an error reply during connection setup and returns OP_FAILED. `code` and `message` apply
 * if the reply has no specific mapping. */
enum op_result resp_report_refusal(const struct resp_conn *conn, const redisReply *reply, int code,
                                   const char *message, pawl_error *error);

/* Checks a sentinel's reply to AUTH, which may quote the password. */
enum op_result resp_check_sentinel_auth(const struct resp_config *config,
                                        const struct resp_conn *conn, const redisReply *reply,
                                        pawl_error *error);

/* Returns true, and sets `error`, if a reply to HELLO or INFO replication is that of a replica. */
bool resp_reports_replica(const struct resp_conn *conn, const redisReply *reply, pawl_error *error);

/* Copies a field of an INFO reply. Returns false and leaves `ret` unchanged if it is missing. */
bool resp_info_field(const char *info, const char *key, char *ret, size_t size);
#endif
