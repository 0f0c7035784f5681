#include "backends/redis/batch.h"
#include "net/resp/errors.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MAX_REQUESTS 24 /* holds the server for about a millisecond if all locks are contended */
#define MAX_SKIPPED 64  /* limits the search for requests that fit */
#define ROUTING_PROBES 24

/* The parts of an encoded request, in order. */
enum { LOCK_KEY, QUEUE_KEY, COMMON_KEYS, OWN_VALUE, COMMON_VALUES, N_PARTS };

struct member {
    struct redis_request *request;
    const char *parts[N_PARTS + 1]; /* the start of each part, and the end of the last */
};

struct batch {
    int n;
    struct member members[MAX_REQUESTS];
    char bytes[];
};

/* --- sharded servers ---
 *
 * A proxy that chooses a server by the first key would put the other locks of a batch on the wrong
 * server, and connect.c does not recognize every proxy. So before the first batch, scripts with
 * different keys must all find the run ID that the handshake has reported. */

static void on_probe(struct resp_outcome *outcome, void *data) {
    struct backend_conn *conn = data;
    char run_id[RESP_SERVER_ID_SIZE];
    if (outcome->reply && outcome->reply->type == REDIS_REPLY_STRING &&
        resp_info_field(outcome->reply->str, "run_id", run_id, sizeof run_id))
        conn->n_probes_agreed += strcmp(run_id, outcome->link->handshake.run_id) == 0;
}

static bool can_batch(struct backend_conn *conn) {
    struct resp_link *link = &conn->node->link;
    if (conn->cluster || conn->n_probes_agreed == ROUTING_PROBES) return true;
    if (conn->proxied || conn->has_probed || !*link->handshake.run_id) return false;

    conn->has_probed = true;
    for (int i = 0; i < ROUTING_PROBES; i++) {
        char key[RESP_PREFIX_MAX + 16];
        struct resp_args args;
        resp_info_command(conn->config, RESP_PROXY, "server", &args);
        args.value[3] = key;
        args.length[3] = (size_t)snprintf(key, sizeof key, "%s%%%08x", conn->config->prefix,
                                          (unsigned)i * 0x9e3779b9u); /* varies all digits */
        resp_link_send(link, &args, on_probe, conn);
    }
    return false;
}

/* --- replies --- */

/* Returns whether an error shows that the script has had no effect. */
static bool is_refusal(const struct resp_outcome *outcome) {
    pawl_error ignored = PAWL_ERROR_INIT;
    struct resp_conn context = {.name = ""};
    return resp_reply_has_code(outcome->reply, "NOSCRIPT") ||
           resp_map_error(&context, outcome->reply->str, &ignored) == OP_FAILED;
}

static void on_batch(struct resp_outcome *outcome, void *data) {
    struct batch *batch = data;
    redisReply *reply = outcome->reply;
    bool is_split =
        reply && reply->type == REDIS_REPLY_ARRAY && reply->elements == (size_t)batch->n;
    bool refused = reply && reply->type == REDIS_REPLY_ERROR && is_refusal(outcome);

    for (int i = 0; i < batch->n; i++) {
        struct resp_outcome own = *outcome;
        if (is_split) own.reply = reply->element[i];

        if (refused || (is_split && own.reply->type == REDIS_REPLY_NIL))
            redis_send_request(batch->members[i].request);
        else
            redis_on_reply(&own, batch->members[i].request);
        if (is_split) reply->element[i] = own.reply; /* the request may have taken it */
    }
    free(batch);
}

/* --- sending --- */

/* Returns the end of "$LENGTH\r\nBYTES\r\n". strtoul would cost over 100 instructions more. */
static const char *skip_arg(const char *arg) {
    size_t length = 0;
    for (arg++; *arg != '\r'; arg++)
        length = 10 * length + (size_t)(*arg - '0');
    return arg + 2 + length + 2;
}

static struct member describe(struct redis_request *request) {
    const struct resp_command *wire = &request->wire;
    const char *queue = skip_arg(wire->bytes), *values = wire->bytes + wire->keys_size;
    return (struct member){
        request,
        {wire->bytes, queue, skip_arg(queue), values, skip_arg(values), wire->bytes + wire->size}};
}

static size_t size_of(const struct member *member, int part) {
    return (size_t)(member->parts[part + 1] - member->parts[part]);
}

static bool is_common(int part) {
    return part == COMMON_KEYS || part == COMMON_VALUES;
}

/* The common parts include the counter key, which is in the cluster slot of the lock. Requests with
 * equal common parts are thus in one slot, as a script requires. */
static bool can_share(const struct member *a, const struct member *b) {
    for (int part = 0; part < N_PARTS; part++)
        if (is_common(part) && (size_of(a, part) != size_of(b, part) ||
                                memcmp(a->parts[part], b->parts[part], size_of(a, part)) != 0))
            return false;
    return a->request->wire.script == b->request->wire.script;
}

/* Returns false if the batch was not sent. */
static bool send_batch(const struct member members[], int n) {
    size_t size = 0;
    for (int i = 0; i < n; i++)
        size += members[i].request->wire.size;
    struct batch *batch = malloc(sizeof *batch + size);
    if (!batch) return false;

    struct resp_command wire = members[0].request->wire;
    char *end = batch->bytes;
    for (int part = 0; part < N_PARTS; part++) {
        if (part == OWN_VALUE) wire.keys_size = (size_t)(end - batch->bytes);
        for (int i = 0; i < (is_common(part) ? 1 : n); i++)
            end = mempcpy(end, members[i].parts[part], size_of(&members[i], part));
    }
    wire.bytes = batch->bytes;
    wire.size = (size_t)(end - batch->bytes);
    wire.n_keys += 2 * (n - 1);
    wire.n_args += 3 * (n - 1);

    batch->n = n;
    memcpy(batch->members, members, (size_t)n * sizeof *members);
    if (resp_link_send_command(redis_use_link(members[0].request), &wire, false, on_batch, batch))
        return true;
    free(batch);
    return false;
}

void redis_send_batches(struct backend_conn *conn) {
    /* A lone request is the common case, and need not be split into its parts. */
    struct redis_request *first = list_first(&conn->ready);
    if (first && !list_next(first, ready_link)) {
        list_remove(&conn->ready, first, ready_link);
        redis_send_request(first);
    }

    while (!list_is_empty(&conn->ready)) {
        struct member members[MAX_REQUESTS];
        int n = 0, n_skipped = 0;

        list_for_each_safe (request, &conn->ready, ready_link) {
            members[n] = describe(request);
            if (n == 0 || can_share(&members[0], &members[n])) {
                list_remove(&conn->ready, request, ready_link);
                if (++n == MAX_REQUESTS) break;
            } else if (++n_skipped == MAX_SKIPPED) {
                break;
            }
        }

        if (n > 1 && can_batch(conn) && send_batch(members, n)) continue;
        for (int i = 0; i < n; i++)
            redis_send_request(members[i].request);
    }
}
