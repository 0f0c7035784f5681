/* Fences (fence/redis.h) and the record of once per period. Both are only as durable as the server,
 * so a failover can lose their latest changes. */
#include "backends/redis/conn.h"
#include "base/token.h"
#include "fence/redis.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdlib.h>

/* One of the requests of a page, which share a round trip. */
struct pipelined {
    char key[REDIS_FENCE_KEY_SIZE];
    struct redis_result result;
    pawl_error error;
};

static int protocol_error(struct fence_store *store) {
    redis_protocol_error(store->conn, &store->error);
    return store->error.code;
}

static int out_of_memory(struct fence_store *store) {
    return error_set(&store->error, PAWL_EINTERNAL, NULL, "out of memory");
}

static void submit(struct fence_store *store, struct pipelined *request, const char *action,
                   const struct resp_script *script, const char *const argv[]) {
    struct resp_args args;
    resp_args_from_argv(&args, argv);
    request->error = (pawl_error)PAWL_ERROR_INIT;
    const struct redis_command command = {.script = script,
                                          .args = &args,
                                          .n_keys = 1,
                                          .deadline = store->deadline,
                                          .action = action,
                                          .name = request->key,
                                          .error = &request->error};
    redis_submit(store->conn, &command, redis_store_result, &request->result);
}

static int check_result(struct fence_store *store, const struct pipelined *request, int type) {
    if (request->result.status == OP_OK)
        return request->result.reply->type == type ? PAWL_OK : protocol_error(store);

    store->error = request->error;
    return store->error.code;
}

/* --- changing --- */

static void submit_change(struct fence_store *store, struct pipelined *request,
                          const char *operation, const struct fence *fence, int64_t number) {
    char text[24];
    snprintf(text, sizeof text, "%" PRId64, number);
    redis_fence_key(fence->lock, request->key);
    submit(store, request, operation, &script_fence,
           (const char *const[]){request->key, operation, text, fence->backend, NULL});
}

static int change(struct fence_store *store, const char *operation, const struct fence *claim) {
    struct pipelined request = {0};
    redis_require_primary(store->conn); /* a replica may be writable */
    submit_change(store, &request, operation, claim, claim->token);
    redis_wait(store->conn, store->deadline);

    AUTO_REPLY reply = request.result.reply;
    int code = check_result(store, &request, REDIS_REPLY_STRING);
    if (code || strcmp(reply->str, "ok") == 0) return code;
    if (strcmp(reply->str, "local") == 0) return PAWL_EWRONGLOCK;
    return strcmp(reply->str, "stale") == 0 ? PAWL_ESTALE : protocol_error(store);
}

static int seal(struct fence_store *store, const struct fence *claim) {
    return change(store, claim->is_strict_seal ? "strictly seal" : "seal", claim);
}

static int reset(struct fence_store *store, const struct fence *claim) {
    return change(store, "reset", claim);
}

static int remove_old(struct fence_store *store, const struct fence_page *page, int64_t before_ms,
                      int64_t *count) {
    struct pipelined *requests = calloc((size_t)page->n, sizeof *requests);
    if (!requests) return out_of_memory(store);

    for (int i = 0; i < page->n; i++)
        submit_change(store, &requests[i], "remove", &page->fences[i], before_ms / 1000);
    redis_wait(store->conn, store->deadline);

    int code = PAWL_OK;
    for (int i = 0; i < page->n; i++) {
        AUTO_REPLY reply = requests[i].result.reply;
        if (!code) code = check_result(store, &requests[i], REDIS_REPLY_STRING);
        if (!code) *count += strcmp(reply->str, "ok") == 0;
    }
    free(requests);
    return code;
}

/* --- listing --- */

/* The inverse of redis_fence_key. Returns false for a key that no lock has. */
static bool lock_of_key(const char *key, char ret[FENCE_NAME_MAX + 1]) {
    char expected[REDIS_FENCE_KEY_SIZE];
    const char *rest = key + strlen(REDIS_FENCE_PREFIX);
    if (strlen(rest) < 2) return false;

    snprintf(ret, FENCE_NAME_MAX + 1, "%.*s", (int)strlen(rest + 1) - (*rest == '{'), rest + 1);
    redis_fence_key(ret, expected);
    return strcmp(expected, key) == 0;
}

/* Returns 0, which means unknown, for a field that is missing or damaged. */
static int64_t seconds_as_ms(const redisReply *field) {
    return shape_admits_value("1n", 0, field->str) ? atoll(field->str) * 1000 : 0;
}

static int read_fences(struct fence_store *store, struct pipelined requests[], size_t n,
                       struct fence_page *page) {
    for (size_t i = 0; i < n; i++)
        submit(store, &requests[i], "read", NULL,
               (const char *const[]){"HMGET", requests[i].key, "token", "at", "backend", NULL});
    redis_wait(store->conn, store->deadline);

    int code = PAWL_OK;
    for (size_t i = 0; i < n; i++) {
        AUTO_REPLY reply = requests[i].result.reply;
        char lock[FENCE_NAME_MAX + 1];
        if (!code) code = check_result(store, &requests[i], REDIS_REPLY_ARRAY);
        if (!code && !resp_is_array_of(reply, "SSS")) code = protocol_error(store);
        if (code || !lock_of_key(requests[i].key, lock)) continue;

        const char *text = reply->element[0]->str, *backend = reply->element[2]->str;
        if (!text && !reply->element[1]->str && !backend) continue;

        uint64_t token = 0; /* stands for a damaged fence */
        if (text) token_parse(text, &token);
        if (!fence_page_add(page, lock, (int64_t)token, seconds_as_ms(reply->element[1]), NULL,
                            backend))
            code = out_of_memory(store);
    }
    return code;
}

static int scan_node(struct fence_store *store, struct redis_node *node, struct fence_page *page) {
    const struct redis_command command = {.node = node,
                                          .deadline = store->deadline,
                                          .action = "list the fences",
                                          .name = "",
                                          .error = &store->error};
    const char *const argv[] = {"SCAN",  *page->cursor ? page->cursor : "0",
                                "MATCH", (REDIS_FENCE_PREFIX "*"),
                                "COUNT", "500",
                                NULL};
    AUTO_REPLY reply = NULL;
    if (redis_run_argv(store->conn, command, argv, &reply) != OP_OK) return store->error.code;
    if (!resp_is_array_of(reply, "sa")) return protocol_error(store);
    snprintf(page->cursor, sizeof page->cursor, "%s", reply->element[0]->str);

    const redisReply *keys = reply->element[1];
    struct pipelined *requests = calloc(keys->elements + 1, sizeof *requests);
    if (!requests) return out_of_memory(store);

    size_t n = 0;
    for (size_t i = 0; i < keys->elements; i++)
        if (keys->element[i]->str && (size_t)keys->element[i]->len < REDIS_FENCE_KEY_SIZE)
            strcpy(requests[n++].key, keys->element[i]->str);
    int code = read_fences(store, requests, n, page);
    free(requests);
    return code;
}

/* Falls back to this host's clock, because some servers refuse TIME. */
static int64_t read_clock_ms(struct fence_store *store) {
    pawl_error ignored = PAWL_ERROR_INIT;
    const struct redis_command command = {.node = store->conn->node,
                                          .deadline = store->deadline,
                                          .action = "read the clock",
                                          .name = "",
                                          .error = &ignored};
    AUTO_REPLY reply = NULL;
    if (redis_run_argv(store->conn, command, (const char *const[]){"TIME", NULL}, &reply) ||
        !resp_is_array_of(reply, "nn"))
        return clock_wall_us() / 1000;
    return seconds_as_ms(reply->element[0]);
}

static int list(struct fence_store *store, struct fence_page *page) {
    struct backend_conn *conn = store->conn;
    redis_require_primary(conn);
    if (page->lock) {
        struct pipelined request = {0};
        redis_fence_key(page->lock, request.key);
        page->is_last = true;
        return read_fences(store, &request, 1, page);
    }

    if (conn->proxied)
        return error_set(&store->error, PAWL_EUNSUPPORTED, conn->node->link.name,
                         "%s is a proxy, which cannot list the keys of its servers; use the URL of "
                         "each server",
                         conn->node->link.name);
    if (!page->now_ms) page->now_ms = read_clock_ms(store);

    /* SCAN is not redirected, so each primary of a cluster is scanned in turn. */
    struct redis_node **nodes;
    int n_nodes = redis_conn_nodes(conn, &nodes);
    while (page->node < n_nodes && conn->cluster && !nodes[page->node]->owns_slots) {
        page->node++;
        *page->cursor = 0;
    }
    page->is_last = page->node >= n_nodes;
    if (page->is_last) return PAWL_OK;

    int code = scan_node(store, nodes[page->node], page);
    page->node += strcmp(page->cursor, "0") == 0;
    return code;
}

const struct fence_ops redis_fence_ops = {
    .seal = seal, .reset = reset, .list = list, .remove = remove_old};

/* --- once per period --- */

enum op_result redis_update_period(struct backend_conn *conn, struct period_update *update,
                                   struct deadline deadline, pawl_error *error) {
    char key[RESP_KEY_SIZE + 32], token[24], keep_ms[24];
    snprintf(key, sizeof key, "%s%%o:%" PRId64 ":%s", conn->config->prefix, update->length_s,
             update->location.name);
    snprintf(token, sizeof token, "%" PRId64, update->token);
    snprintf(keep_ms, sizeof keep_ms, "%d", PERIOD_KEEP_S * 1000);

    const struct redis_command command = {.script = &script_period,
                                          .n_keys = 1,
                                          .deadline = deadline,
                                          .action = "update the record of",
                                          .name = update->location.name,
                                          .error = error};
    const char *const argv[] = {key, token, keep_ms, update->force ? "1" : "0", update->text, NULL};
    AUTO_REPLY reply = NULL;
    redis_conn_confirm_primary(conn, deadline);
    redis_require_primary(conn);
    enum op_result result = redis_run_argv(conn, command, argv, &reply);
    if (result != OP_OK) return result;
    if (!resp_is_array_of(reply, "is")) return redis_protocol_error(conn, error);

    snprintf(update->stored, sizeof update->stored, "%s", reply->element[1]->str);
    return reply->element[0]->integer ? OP_OK : OP_REJECTED;
}
