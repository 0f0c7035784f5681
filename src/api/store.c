/* Seals, lists, resets and prunes the fences of a directory or a server, for the command. */
#include "api/client.h"
#include "api/queries.h"
#include "api/registry.h"
#include "base/export.h"
#include "base/url_alias.h"
#include "fence/fence.h"
#include "os/clock.h"
#include "os/fs.h"
#include "pawl_private.h"
#include <stdlib.h>
#include <string.h>

enum { STORE_TIMEOUT_MS = 10000, PRUNE_TIMEOUT_MS = 60000 };

struct pawl_store {
    const struct fence_ops *ops;
    struct fence_store context;
    int64_t wait_ms;
    int connect_ms; /* 0 if connecting counts towards wait_ms */

    /* These are NULL for a directory. */
    struct url *url;
    const struct conn_ops *conn_ops;
    struct backend *backend;

    char directory[PATH_MAX];
};

static int out_of_memory(pawl_error *error) {
    return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
}

/* --- opening --- */

static int open_server(pawl_store *store, const char *text, pawl_error *error) {
    const struct backend_ops *ops = NULL;
    int code = url_parse(text, &store->url, error);
    if (code) return code;

    code = registry_find_backend(store->url->scheme, &ops, error);
    if (code == PAWL_EUNSUPPORTED) return code;
    if (code || !ops->admin || !ops->admin->fence)
        return error_set(error, PAWL_EINVALID, NULL,
                         "pawl manages no fences on '%s:'; give the path of a directory, or a "
                         "redis://, postgresql:// or mysql:// URL. For another store such as "
                         "SQLite, see docs/fencing.md",
                         store->url->scheme);

    code = password_attach(store->url, NULL, error);
    if (code) return code;

    struct backend_caps caps = ops->caps;
    pawl_error cause = PAWL_ERROR_INIT;
    store->ops = ops->admin->fence;
    store->conn_ops = ops->conn;
    caps.connect_timeout_ms = store->url->connect_timeout_ms;
    if (ops->conn->open(store->url, &caps, &store->backend, &cause) != OP_OK) {
        error_copy(error, &cause);
        return cause.code;
    }

    if (store->wait_ms <= 0) store->connect_ms = service_connect_ms(&caps);
    return PAWL_OK;
}

PAWL_EXPORT bool pawl_store_is_url(const char *text) {
    if (fs_has_drive(text)) return false;
    return text[strcspn(text, ":/")] == ':' || url_reject_foreign_form(text, NULL) != PAWL_OK;
}

PAWL_EXPORT int pawl_store_open(const char *text, int64_t wait_ms, pawl_store **ret,
                                pawl_error *error) {
    pawl_store *store = calloc(1, sizeof *store);
    if (!store) return out_of_memory(error);

    int code = PAWL_OK;
    store->wait_ms = wait_ms;
    store->ops = &directory_fence_ops;
    store->context.directory = store->directory;
    if (pawl_store_is_url(text))
        code = open_server(store, text, error);
    else if (!*text)
        code = error_set(error, PAWL_EINVALID, NULL, "the path of the directory is empty");
    else if (!fs_absolute(text, store->directory))
        code = error_errno(error, PAWL_EINVALID, NULL, "cannot resolve %s", text);

    if (code)
        pawl_store_close(store);
    else
        *ret = store;
    return code;
}

static void disconnect(pawl_store *store) {
    if (store->context.conn) store->conn_ops->disconnect(store->context.conn, CLOSE_NORMAL);
    store->context.conn = NULL;
}

PAWL_EXPORT void pawl_store_close(pawl_store *store) {
    if (!store) return;

    disconnect(store);
    if (store->backend) store->conn_ops->close(store->backend, false);
    url_free(store->url);
    free(store);
}

static int64_t request_timeout_ms(const pawl_store *store) {
    return store->wait_ms > 0 ? store->wait_ms : STORE_TIMEOUT_MS;
}

/* Starts the time of a request, and connects if necessary. */
static int begin(pawl_store *store) {
    struct fence_store *context = &store->context;
    context->deadline = client_deadline(request_timeout_ms(store));
    context->error = (pawl_error)PAWL_ERROR_INIT;
    if (!store->backend || context->conn) return PAWL_OK;

    if (store->connect_ms) context->deadline = client_deadline(store->connect_ms);
    enum op_result result = (store->ops->connect ? store->ops->connect : store->conn_ops->connect)(
        store->backend, context->deadline, &context->conn, &context->error);
    if (result != OP_OK) return context->error.code;

    /* The request can connect to further nodes, such as those of a cluster. */
    if (store->connect_ms)
        context->deadline =
            client_deadline(max_i64(STORE_TIMEOUT_MS, store->url->connect_timeout_ms));
    context->error = (pawl_error)PAWL_ERROR_INIT;
    return PAWL_OK;
}

/* Ends a public function. The next one may come much later, so it gets a new connection. */
static int finish(pawl_store *store, int code, pawl_error *error) {
    if (code) error_copy(error, &store->context.error);
    disconnect(store);
    return code;
}

/* --- listing --- */

static void free_page(struct fence_page *page) {
    free(page->fences);
    if (page->close_listing) page->close_listing(page->listing);
}
#define AUTO_PAGE __attribute__((cleanup(free_page))) struct fence_page

static int next_page(pawl_store *store, struct fence_page *page) {
    int code = begin(store);
    page->n = 0;
    return code ? code : store->ops->list(&store->context, page);
}

PAWL_EXPORT int pawl_store_list(pawl_store *store, const char *lock, pawl_fence_fn *fn, void *data,
                                pawl_error *error) {
    struct fence claim;
    int code = lock ? fence_claim(&(pawl_grant){sizeof(pawl_grant), lock, 1, PAWL_UNKNOWN_BACKEND},
                                  "", &claim, error)
                    : 0;
    if (code) return code;

    AUTO_PAGE page = {.lock = lock};
    while (!code && !page.is_last) {
        code = next_page(store, &page);
        for (int i = 0; i < page.n; i++) {
            const struct fence *fence = &page.fences[i];
            pawl_fence_entry entry = {fence->lock, fence->token, fence->at_ms, fence->writer,
                                      fence->backend};
            if (fn(&entry, data)) return finish(store, code, error);
        }
    }
    return finish(store, code, error);
}

/* --- sealing and resetting --- */

/* Zeroes *ret if the lock has no fence. */
static int read_fence(pawl_store *store, const char *lock, struct fence *ret) {
    AUTO_PAGE page = {.lock = lock};
    int code = next_page(store, &page);
    *ret = page.n ? page.fences[0] : (struct fence){0};
    return code;
}

static int seal(pawl_store *store, const struct fence *claim) {
    struct fence_store *context = &store->context;
    struct fence stored = {0};

    /* Not every server can detect a damaged token, and only a suspicious one costs a request. */
    bool is_suspicious = fence_check(&stored, claim, false) == PAWL_EBADTOKEN;
    int code = is_suspicious ? read_fence(store, claim->lock, &stored) : PAWL_OK;
    if (!code && fence_check(&stored, claim, false) == PAWL_EBADTOKEN) code = PAWL_EBADTOKEN;
    if (!code) code = begin(store);
    if (!code) code = store->ops->seal(context, claim);
    if (code < PAWL_ESTALE || context->error.code == code) return code;

    int read_code = read_fence(store, claim->lock, &stored);
    return read_code ? read_code : fence_refuse(code, &stored, claim, NULL, &context->error);
}

PAWL_EXPORT int pawl_store_seal(pawl_store *store, const pawl_grant *grant, int64_t seal_id,
                                const char *writer, pawl_error *error) {
    struct fence claim;
    int code = fence_claim(grant, writer, &claim, error);
    if (code) return code;

    claim.is_strict_seal = seal_id != 0;
    claim.seal_id = seal_id;
    return finish(store, seal(store, &claim), error);
}

PAWL_EXPORT int pawl_store_reset(pawl_store *store, const char *lock, int64_t token,
                                 const char *writer, pawl_error *error) {
    struct fence claim;
    int code = fence_claim(&(pawl_grant){sizeof(pawl_grant), lock, token, PAWL_UNKNOWN_BACKEND},
                           writer, &claim, error);
    if (code) return code;

    code = begin(store);
    return finish(store, code ? code : store->ops->reset(&store->context, &claim), error);
}

PAWL_EXPORT int pawl_store_set_access(pawl_store *store, const char *role, bool allow,
                                      pawl_error *error) {
    if (!store->ops->set_access)
        return error_set(error, PAWL_EUNSUPPORTED, NULL, "only PostgreSQL has grants for fences");

    int code = begin(store);
    return finish(store, code ? code : store->ops->set_access(&store->context, role, allow), error);
}

/* --- pruning ---
 *
 * Age alone does not show that a fence is unused, because a leader can hold its lock for months.
 * So the locks are listed first, and their fences are kept. One listing is enough. A later holder
 * has a new token, so it renews the time of the fence with its seal, and a store checks that
 * time again as it removes the fence. */

/* The locks that are held or wanted, as sorted hashes. A collision only keeps a fence. */
struct live_locks {
    pawl_client *client;
    uint64_t *hashes;
    size_t n;
    size_t capacity;
    bool has_keys; /* the service lists keys instead of names */
    bool out_of_memory;
};

static uint64_t hash_lock(const char *name, const struct lock_identity *identity) {
    return identity->has_key ? map_hash(identity->key, sizeof identity->key)
                             : map_hash(name, strlen(name));
}

static bool add_live_lock(const struct lock_record *record, void *data) {
    struct live_locks *live = data;
    if (live->n == live->capacity) {
        uint64_t *hashes = realloc(live->hashes, (2 * live->n + 16) * sizeof *hashes);
        if (!hashes) return !(live->out_of_memory = true);
        live->hashes = hashes;
        live->capacity = 2 * live->n + 16;
    }

    live->hashes[live->n++] = hash_lock(record->name, &record->identity);
    live->has_keys |= record->identity.has_key;
    return true;
}

static int compare_hashes(const void *left, const void *right) {
    uint64_t a = *(const uint64_t *)left, b = *(const uint64_t *)right;
    return (a > b) - (a < b);
}

static int list_live_locks(struct live_locks *live, int64_t wait_ms, pawl_error *error) {
    const struct admin_ops *ops = queries_admin_ops(live->client);
    struct admin_call call = queries_admin_call(live->client, wait_ms);
    enum op_result result;
    do {
        int code = queries_check_out(&call, error);
        if (code) return code;
        result = ops->list(call.conn, NULL, add_live_lock, live, call.deadline, &call.error);
    } while (queries_check_in(&call, result));
    if (result != OP_OK) return request_error(&call.error, error);

    if (live->n) qsort(live->hashes, live->n, sizeof *live->hashes, compare_hashes);
    return live->out_of_memory ? out_of_memory(error) : PAWL_OK;
}

static bool is_live(const struct live_locks *live, const char *name) {
    if (live->n == 0) return false;

    const struct service *service = &live->client->service;
    struct lock_identity identity = {0};
    if (live->has_keys) service->ops->lock->identify(service->backend, name, &identity, NULL);
    uint64_t hash = hash_lock(name, &identity);
    return bsearch(&hash, live->hashes, live->n, sizeof hash, compare_hashes);
}

/* Leaves only the fences to remove in the page. */
static void select_old(struct fence_page *page, int64_t before_ms, const struct live_locks *live,
                       pawl_prune *prune) {
    int n = 0;
    for (int i = 0; i < page->n; i++) {
        const struct fence *fence = &page->fences[i];
        if (!fence->token || !fence->at_ms) {
            prune->undated++;
        } else if (fence->at_ms >= before_ms) {
            continue;
        } else if (is_live(live, fence->lock)) {
            prune->held++;
        } else if (prune->locks && !prune->is_on_backend(fence->backend, prune->data)) {
            prune->elsewhere++;
        } else {
            page->fences[n++] = *fence;
        }
    }
    prune->examined += page->n;
    page->n = n;
}

PAWL_EXPORT int pawl_store_prune(pawl_store *store, pawl_prune *prune, pawl_error *error) {
    bool has_timeout = store->wait_ms > 0;
    if (!has_timeout) store->wait_ms = PRUNE_TIMEOUT_MS;

    /* The limit is fixed before the locks are listed, so it is below the time of any later use. */
    AUTO_PAGE page = {0};
    int code = next_page(store, &page);
    if (code) return finish(store, code, error);
    int64_t before_ms = page.now_ms - prune->older_than_ms;

    struct live_locks live = {.client = prune->locks};
    if (prune->locks && !has_timeout) code = pawl_connect(prune->locks, 0, &store->context.error);
    if (prune->locks && !code) code = list_live_locks(&live, store->wait_ms, &store->context.error);

    while (!code) {
        select_old(&page, before_ms, &live, prune);
        if (prune->dry_run)
            prune->removed += page.n;
        else if (page.n > 0 && !(code = begin(store)))
            code = store->ops->remove(&store->context, &page, before_ms, &prune->removed);
        if (code || page.is_last) break;

        prune->progress(prune);
        code = next_page(store, &page);
    }
    free(live.hashes);
    return finish(store, code, error);
}
