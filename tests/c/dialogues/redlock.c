/* The instances of Redlock start in the epoch <E1>, with the floor 100. See also resp.h. */
#include "backends/redlock/conn.h"
#include "tests/c/dialogues/resp.h"
#include <stdio.h>

#define RIVAL "dddddddddddddddddddddddddddddddddddddddddddddddd"
#define OTHER "eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee"

extern const struct backend_ops redlock_backend;

const struct named_script scripts[] = {
    {"acquire", &redlock_script_acquire}, {"commit", &redlock_script_commit},
    {"recover", &redlock_script_recover}, {"release", &redlock_script_release},
    {"repair", &redlock_script_repair},   {"reschedule", &redlock_script_reschedule},
    {"verify", &redlock_script_verify},   {NULL},
};

const char *automatic_reply(const char *command, const char *run_id) {
    static char meta[META_LEN + 1];
    if (!is_word(command, "GET pawl:%r")) return NULL;

    memset(meta, '0', META_LEN);
    meta[META_FLOOR_END - 3] = meta[META_EPOCH_OFFSET + EPOCH_NUMBER_LEN - 1] = '1';
    meta[META_EPOCH_OFFSET + EPOCH_NUMBER_LEN] = '.';
    memcpy(meta + META_REPL_ID_OFFSET, run_id, RESP_SERVER_ID_LEN);
    return meta;
}

static struct backend_conn *connect_instances(struct backend *backend) {
    struct backend_conn *conn = redlock_new_conn(backend);
    for (int i = 0; i < backend->node_count; i++)
        node_connect(&conn->nodes[i]);
    return conn;
}

static const struct abbreviation abbreviations[] = {
    {"<E1>", "0000000000000001.0000000000000000"},
    {"<E2>", "0000000000000002.0000000000000000"},
    {"<rival>", "0000000000000050:" RIVAL "1800000000000pid=2"},
    {"<other>", "0000000000000060:" OTHER "1800000000000pid=3"},
    {NULL},
};

const struct scripted_server server = {
    .ops = &redlock_backend,
    .url = "redlock://A,B,C",
    .owner_prefix = CLIENT_ID,
    .abbreviations = abbreviations,
    .connect = connect_instances,
    .read_requests = scripted_read_requests,
    .reply = scripted_reply,
    .clean_up = scripted_clean_up,
};
