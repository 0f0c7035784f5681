/* The database number in the URL chooses what the handshake would have found. See also resp.h. */
#include "backends/redis/cluster.h"
#include "backends/redis/conn.h"
#include "tests/c/dialogues/resp.h"
#include <stdio.h>

#define RIVAL "dddddddddddddddddddddddddddddddddddddddddddddddd"

enum { SINGLE, PROXY, CLUSTER, SPREAD_CLUSTER, HIDDEN_SHARDS };

extern const struct backend_ops redis_backend;

const struct named_script scripts[] = {
    {"acquire", &script_acquire},
    {"acquire_shared", &script_acquire_shared},
    {"delete", &script_delete},
    {"release", &script_release},
    {"release_shared", &script_release_shared},
    {"renew", &script_renew},
    {"renew_by_key", &script_renew_by_key},
    {"renew_shared", &script_renew_shared},
    {"reschedule", &script_reschedule},
    {"transfer", &script_transfer},
    {"verify", &script_verify},
    {"verify_shared", &script_verify_shared},
    {NULL},
};

static int layout;
static int n_probes;

/* With hidden shards, the last probe of batch.c finds another server. */
const char *automatic_reply(const char *command, const char *run_id) {
    static char info[100];
    if (!strstr(command, "INFO")) return NULL;

    if (++n_probes % 24 == 0) say("A: %d probes", n_probes);
    snprintf(info, sizeof info, "run_id:%s\r\n",
             layout == HIDDEN_SHARDS && n_probes == 24 ? "other" : run_id);
    return info;
}

static struct backend_conn *connect_server(struct backend *backend) {
    struct backend_conn *conn = redis_conn_new(backend);
    layout = backend->config.db;
    n_probes = 0;
    resp_link_open(&conn->node->link, conn->config, backend->config.hosts, RESP_PRIMARY);
    conn->node->address = (struct redis_address){"A", 1};
    conn->node->owns_slots = true;
    conn->proxied = layout == PROXY;
    conn->spread = layout == SPREAD_CLUSTER;
    conn->clustered = layout == CLUSTER || conn->spread;
    if (conn->clustered) conn->cluster = redis_cluster_new(backend, conn->config, conn->node);
    return conn;
}

static const struct abbreviation abbreviations[] = {
    {"<rival>", "0000000000000050:" RIVAL "1800000000000pid=2"},
    {"<5>", "0000000000000005"},
    {"<6>", "0000000000000006"},
    {NULL},
};

const struct scripted_server server = {
    .ops = &redis_backend,
    .url = "redis://A",
    .owner_prefix = CLIENT_ID,
    .abbreviations = abbreviations,
    .connect = connect_server,
    .read_requests = scripted_read_requests,
    .reply = scripted_reply,
    .clean_up = scripted_clean_up,
};
