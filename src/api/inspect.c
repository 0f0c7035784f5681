/* Lists holders and waiters. The service's listing is merged with what only this client knows: the
 * locks in its local queues, the readers that share a session, and the names of hashed keys. */
#include "api/client.h"
#include "api/queries.h"
#include "base/export.h"
#include "core/parts.h"
#include <stdlib.h>
#include <string.h>

/* Where an entry comes from: the service's listing, or this client's own locks, which that listing
 * can omit. The caller receives the entries of one lock in the order of these values. */
enum origin {
    OWN_LISTED, /* supplies only the name */
    SERVICE_HOLDER,
    OWN_READER,
    SERVICE_WAITER,
    OWN_ADMITTED, /* the service may have listed it */
    OWN_WAITER
};

struct row {
    struct lock_record record;
    enum origin origin;
    size_t sequence;
    char text[]; /* the name and the holder info */
};

struct listing {
    pawl_client *client;
    const char *name; /* NULL for all locks */
    struct row **rows;
    size_t n;
    size_t capacity;
    bool has_keys;
    bool out_of_memory;
};

/* --- collecting --- */

static bool add_row(struct listing *listing, const struct lock_record *record, enum origin origin) {
    if (listing->n == listing->capacity) {
        struct row **rows = realloc(listing->rows, (2 * listing->n + 16) * sizeof *rows);
        if (!rows) return !(listing->out_of_memory = true);
        listing->rows = rows;
        listing->capacity = 2 * listing->n + 16;
    }

    struct row *row = malloc(sizeof *row + strlen(record->name) + strlen(record->holder_info) + 2);
    if (!row) return !(listing->out_of_memory = true);

    *row = (struct row){.record = *record, .origin = origin, .sequence = listing->n};
    row->record.name = row->text;
    row->record.holder_info = strcpy(stpcpy(row->text, record->name) + 1, record->holder_info);
    listing->rows[listing->n++] = row;
    return true;
}

static void clear_rows(struct listing *listing) {
    while (listing->n > 0)
        free(listing->rows[--listing->n]);
}

static bool add_service_row(const struct lock_record *record, void *data) {
    struct listing *listing = data;
    listing->has_keys |= record->identity.has_key;
    return add_row(listing, record, record->position ? SERVICE_WAITER : SERVICE_HOLDER);
}

/* A session appears once, however many readers it has. */
static bool shares_session(pawl_lock *lock) {
    for (struct local_node *node = &lock->local; lock->pin.conn && !node->is_first;) {
        node = node->previous;
        const pawl_lock *other = container_of(node, pawl_lock, local);
        if (other->state == LOCK_HELD && other->pin.conn == lock->pin.conn) return true;
    }
    return false;
}

static enum origin classify(pawl_lock *lock) {
    if (lock->state == LOCK_HELD) return shares_session(lock) ? OWN_READER : OWN_LISTED;
    if (lock->state != LOCK_PENDING || lock->attempt.is_try) return OWN_LISTED;
    if (lock->attempt.phase == ATTEMPT_QUEUED) return OWN_WAITER;
    return local_queue_blocker(&lock->client->local_queues, &lock->local) ? OWN_ADMITTED
                                                                          : OWN_LISTED;
}

static void add_own_row(struct listing *listing, pawl_lock *lock) {
    const struct group *group = group_of(lock);
    char turnstile[SLOT_NAME_SIZE];
    struct lock_record record = {
        .name = lock->name,
        .holder_info = lock->request.holder_info,
        .token = (uint64_t)pawl_token(lock),
        .shared = lock->request.shared,
    };

    /* Only the first of a semaphore's waiters queues at the service. */
    if (group) {
        bool in_line = lock->state == LOCK_PENDING && lock->waiting && group->search.line;
        if (!in_line || group->search.turnstile) return;
        slot_name(lock->name, TURNSTILE_SLOT, turnstile, sizeof turnstile);
        record.name = turnstile;
    }
    if (listing->name && strcmp(listing->name, record.name) != 0) return;

    enum origin origin = group ? OWN_WAITER : classify(lock);
    if (origin != OWN_LISTED || listing->has_keys) add_row(listing, &record, origin);
}

static void add_own_rows(struct listing *listing) {
    const struct service *service = &listing->client->service;
    size_t first = listing->n;

    scheduler_lock(&listing->client->scheduler);
    list_for_each (lock, &listing->client->locks, link)
        add_own_row(listing, lock);
    client_leave(listing->client);

    for (size_t i = first; listing->has_keys && i < listing->n; i++) {
        struct lock_record *record = &listing->rows[i]->record;
        service->ops->lock->identify(service->backend, record->name, &record->identity, NULL);
    }
}

/* --- merging --- */

static int compare_locks(const struct lock_record *a, const struct lock_record *b) {
    if (a->identity.has_key != b->identity.has_key) return a->identity.has_key ? 1 : -1;
    if (!a->identity.has_key) return strcmp(a->name, b->name);
    return memcmp(a->identity.key, b->identity.key, sizeof a->identity.key);
}

static int compare_entries(const void *left, const void *right) {
    const struct row *a = *(struct row *const *)left;
    const struct row *b = *(struct row *const *)right;
    if (a->origin != b->origin) return a->origin < b->origin ? -1 : 1;
    return a->sequence < b->sequence ? -1 : 1;
}

static int compare_rows(const void *left, const void *right) {
    int order = compare_locks(&(*(struct row *const *)left)->record,
                              &(*(struct row *const *)right)->record);
    return order ? order : compare_entries(left, right);
}

static bool is_same_process(const pawl_entry *entry, const pawl_entry *self) {
    return entry->pid == self->pid &&
           (!entry->host || !self->host || strcmp(entry->host, self->host) == 0);
}

/* Delivers the rows of one lock. Returns false to stop the listing. */
static bool deliver_lock(struct row *const rows[], size_t n, const pawl_entry *self,
                         pawl_entry_fn *fn, void *data) {
    int last_position = 0;
    int n_own_listed = 0;
    bool keep_going = true;

    /* If the service stores only a key, use the name of a lock of this client with that key. */
    const char *name = NULL;
    for (size_t i = 0; i < n && rows[i]->record.identity.has_key; i++)
        if (rows[i]->origin != SERVICE_HOLDER && rows[i]->origin != SERVICE_WAITER)
            name = rows[i]->record.name;

    for (size_t i = 0; i < n && keep_going; i++) {
        const struct lock_record *record = &rows[i]->record;
        enum origin origin = rows[i]->origin;
        if (origin == OWN_LISTED || (origin == OWN_ADMITTED && n_own_listed-- > 0)) continue;

        int position = origin >= OWN_ADMITTED ? last_position + 1 : record->position;
        if (position > last_position) last_position = position;

        bool broken = holder_info_has_mark(record->holder_info, HOLDER_INFO_BROKEN);
        struct holder_info holder_info;
        pawl_entry entry = {.size = sizeof entry,
                            .name = name ? name : record->name,
                            .token = (int64_t)record->token,
                            .since_ms = record->since_ms,
                            .remaining_ms = record->remaining_ms < 0 ? 0 : record->remaining_ms,
                            .overdue_ms = record->overdue_ms,
                            .held = position == 0 && !broken,
                            .shared = record->shared,
                            .position = position};
        holder_info_parse(record->holder_info, &holder_info, &entry);
        n_own_listed += origin == SERVICE_WAITER && is_same_process(&entry, self);
        keep_going = fn(&entry, data) == 0;
        holder_info_free(&holder_info);
    }
    return keep_going;
}

static void deliver(struct listing *listing, pawl_entry_fn *fn, void *data) {
    struct row **rows = listing->rows;
    struct holder_info holder_info;
    pawl_entry self = {.size = sizeof self};
    if (listing->n == 0) return;

    holder_info_parse(listing->client->holder_info, &holder_info, &self);
    qsort(rows, listing->n, sizeof *rows, listing->name ? compare_entries : compare_rows);
    for (size_t start = 0, end = 0; start < listing->n; start = end) {
        while (end < listing->n &&
               (listing->name || !compare_locks(&rows[start]->record, &rows[end]->record)))
            end++;
        if (!deliver_lock(rows + start, end - start, &self, fn, data)) break;
    }
    holder_info_free(&holder_info);
}

static int list_service(struct listing *listing, int64_t wait_ms, pawl_error *error) {
    const struct admin_ops *ops = queries_admin_ops(listing->client);
    struct admin_call call = queries_admin_call(listing->client, wait_ms);
    enum op_result result;
    do {
        int code = queries_check_out(&call, error);
        if (code) return code;
        clear_rows(listing);
        result = ops->list(call.conn, listing->name, add_service_row, listing, call.deadline,
                           &call.error);
    } while (queries_check_in(&call, result));
    return result == OP_OK ? PAWL_OK : request_error(&call.error, error);
}

PAWL_EXPORT int pawl_inspect(pawl_client *client, const char *name, int64_t wait_ms,
                             pawl_entry_fn *fn, void *data, pawl_error *error) {
    int code = name ? client_check_name(client, name, error) : PAWL_OK;
    if (code) return code;
    if (!queries_admin_ops(client)->list)
        return error_set(error, PAWL_EUNSUPPORTED, NULL, "the %s backend cannot list locks",
                         client->service.caps.scheme);

    struct listing listing = {.client = client, .name = name};
    code = list_service(&listing, wait_ms, error);
    if (!code) add_own_rows(&listing);
    if (!code && listing.out_of_memory)
        code = error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    deliver(&listing, fn, data); /* after an error, the servers that did reply */

    clear_rows(&listing);
    free(listing.rows);
    return code;
}
