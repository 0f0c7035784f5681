#include "tests/c/fuzz/script.h"
#include "base/token.h"
#include "fence/fence.h"
#include "tests/c/lib/blocking.h"
#include <pthread.h>
#include <stdio.h>
#include <string.h>

#define N_LOCKS 3
#define N_SLOTS 3
#define MAX_OPERATIONS 24
#define MAX_RESUMES 3
#define TTL_MS 30000

struct lock {
    struct lock_request request;
    struct lock_grant grant;
    struct backend_lease lease;
    bool is_held;
};

static const struct backend_ops *ops;
static struct backend_caps caps;
static struct backend *backend;
static struct backend_conn *conn;
static struct backend_lease shared_lease;
static struct lock locks[N_LOCKS];
static struct deadline deadline;

static char results[MAX_OPERATIONS * N_LOCKS + 2];
static pawl_error last_error;

/* --- replies --- */

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static const char *handshake, *replies;

bool script_next_reply(char ret[REPLY_SIZE]) {
    pthread_mutex_lock(&mutex);
    const char **next = *handshake ? &handshake : &replies;
    bool exists = **next;
    size_t length = strcspn(*next, "\n");
    snprintf(ret, REPLY_SIZE, "%.*s", (int)length, *next);
    *next += length + ((*next)[length] == '\n');
    pthread_mutex_unlock(&mutex);
    return exists;
}

static void set_replies(const char *new_handshake, const char *new_replies) {
    pthread_mutex_lock(&mutex);
    handshake = new_handshake;
    replies = new_replies;
    pthread_mutex_unlock(&mutex);
}

/* --- results --- */

static void record(enum op_result result, const pawl_error *error) {
    strcat(results, result == OP_OK ? "o" : result == OP_REJECTED ? "r" : "e");
    if (error && error->code) last_error = *error;
}

static void record_call(const struct call *call) {
    bool failed = call->result == OP_FAILED || call->result == OP_INDETERMINATE;
    if (failed && !call->unbatched) MUST(call->error.code && *call->error.message);
    record(call->result, &call->error);
}

static void record_blocking(enum op_result result, const pawl_error *error) {
    bool failed = result == OP_FAILED || result == OP_INDETERMINATE;
    if (failed) MUST(error->code && *error->message);
    record(result, error);
    if (result == OP_INDETERMINATE || (failed && error->code == PAWL_EUNREACHABLE))
        blocking_disconnect(ops, &conn);
}

static void check_time(int64_t ms) {
    MUST(ms > INT64_MIN / 4 && ms < INT64_MAX / 4);
}

static bool check_record(const struct lock_record *lock, void *data) {
    (void)data;
    MUST(strlen(lock->name) + strlen(lock->holder_info) < 2 * REPLY_SIZE && lock->position >= 0);
    check_time(lock->since_ms);
    check_time(lock->remaining_ms);
    return true;
}

static void check_finding(const struct doctor_finding *finding, void *data) {
    (void)data;
    MUST(*finding->id && strlen(finding->observed) < 2 * REPLY_SIZE);
}

/* --- locks --- */

static void forget_grant(struct lock *lock) {
    if (lock->is_held) ops->lock->free_grant(&lock->grant, false);
    lock->grant = (struct lock_grant){.request = &lock->request};
    lock->is_held = false;
}

static int count_held(void) {
    int n = 0;
    for (int i = 0; i < N_LOCKS; i++)
        n += locks[i].is_held;
    return n;
}

static void finish_acquire(const struct call *call) {
    struct lock *lock = container_of(call->request, struct lock, request);
    lock->is_held = call->result == OP_OK;
    if (call->result == OP_REJECTED && !call->replaced) MUST(call->busy.retry_after_ms >= 0);
    if (!lock->is_held) return;

    uint64_t token = lock->grant.token;
    MUST(caps.no_tokens ? token == 0 : token > 0 && token <= TOKEN_MAX);
    MUST(caps.lease_scope == LEASE_SCOPE_LOCK ? lock->grant.remaining_ms > 0
                                              : lock->grant.remaining_ms == -1);
    check_time(lock->grant.remaining_ms);
}

/* Acquires those of the first `n` locks that are not held, in one batch. */
static void acquire(int n, bool waits) {
    struct call calls[N_LOCKS];
    int n_calls = 0;
    for (int i = 0; i < n; i++)
        if (!locks[i].is_held)
            calls[n_calls++] = (struct call){.request = &locks[i].request,
                                             .grant = &locks[i].grant,
                                             .may_batch = true,
                                             .queue = waits && !ops->session,
                                             .waited_ms = waits ? 5000 : 0};

    blocking_pipeline(ops, &conn, ops->lock->acquire, calls, n_calls, deadline);
    for (int i = 0; i < n_calls; i++) {
        finish_acquire(&calls[i]);
        record_call(&calls[i]);
    }
}

static void submit(call_submit_fn *function, struct call *call) {
    blocking_pipeline(ops, &conn, function, call, 1, deadline);
    record_call(call);
}

/* A request that waits in a session has the connection to itself until it has a result. */
static void wait_in_session(struct lock *lock) {
    struct call call;
    int n = 0;
    do {
        if (n > 0) clock_wait_fd(call.busy.wake_fd, POLLER_READ, deadline.at_ns, -1);
        call = (struct call){.request = &lock->request, .grant = &lock->grant, .queue = true};
        blocking_pipeline(ops, &conn, ops->lock->acquire, &call, 1, deadline);
    } while (lock->request.pinned_conn && n++ < MAX_RESUMES);

    finish_acquire(&call);
    if (lock->request.pinned_conn)
        submit(ops->lock->cancel, &(struct call){.request = &lock->request});
    else
        record_call(&call);
}

static void transfer(struct lock *lock) {
    struct call call = {
        .request = &lock->request, .grant = &lock->grant, .replaced = &locks[1].grant};
    submit(ops->lock->transfer, &call);
    finish_acquire(&call);
}

static void release(int n) {
    struct call calls[N_LOCKS];
    int n_calls = 0;
    for (int i = 0; i < n; i++)
        if (locks[i].is_held)
            calls[n_calls++] = (struct call){.grant = &locks[i].grant, .may_batch = true};

    blocking_pipeline(ops, &conn, ops->lock->release, calls, n_calls, deadline);
    for (int i = 0; i < n_calls; i++)
        record_call(&calls[i]);
    for (int i = 0; i < n; i++)
        forget_grant(&locks[i]);
}

static void renew(bool is_extension) {
    struct lease_renewal renewals[N_LOCKS];
    struct call call = {0};
    call.renewals = is_extension ? &call.renewal : renewals;
    for (int i = 0; i < (is_extension ? 1 : N_LOCKS); i++)
        if (locks[i].is_held)
            call.renewals[call.n_renewals++] =
                (struct lease_renewal){.lease = &locks[i].lease, .result = OP_INDETERMINATE};

    blocking_pipeline(ops, &conn, ops->lease->renew, &call, 1, deadline);
    if (call.result != OP_OK) record_call(&call);
    for (int i = 0; i < call.n_renewals && call.result == OP_OK; i++) {
        record(call.renewals[i].result, NULL);
        if (call.renewals[i].result == OP_OK) MUST(call.renewals[i].remaining_ms > 0);
        check_time(call.renewals[i].remaining_ms);
    }
}

static void scan(void) {
    struct call call = {.scan = calloc(1, sizeof *call.scan + sizeof "a")};
    MUST(call.scan);
    call.scan->n_slots = N_SLOTS;
    strcpy(call.scan->name, "a");
    submit(ops->lock->scan, &call);
    MUST(call.result != OP_REJECTED);
    free(call.scan);
}

/* Skips an operation that the core would not submit in this state. */
static void run_lock_operation(char letter) {
    struct lock *first = &locks[0];
    bool has_own_leases = caps.lease_scope == LEASE_SCOPE_LOCK;

    switch (letter) {
    case 'a': /* acquire */
    case 'A': /* an upper-case letter applies to the locks a, b and c */
        acquire(letter == 'a' ? 1 : N_LOCKS, false);
        break;
    case 'w': /* wait */
    case 'W':
        if (!ops->session)
            acquire(letter == 'w' ? 1 : N_LOCKS, true);
        else if (count_held() == 0)
            wait_in_session(first);
        break;
    case 'r':
    case 'R':
        release(letter == 'r' ? 1 : N_LOCKS);
        break;
    case 'n':
    case 'N':
        if (has_own_leases && first->is_held) renew(letter == 'n');
        break;
    case 's': /* the later requests for the first lock are shared */
        if (!first->is_held && !first->request.priv) first->request.shared = caps.shared;
        break;
    case 't':
        if (has_own_leases && !first->is_held) transfer(first);
        break;
    case 'c':
        if (!first->is_held) submit(ops->lock->cancel, &(struct call){.request = &first->request});
        break;
    case 'v':
        if (first->is_held) submit(ops->lock->verify, &(struct call){.grant = &first->grant});
        break;
    case 'k':
        scan();
        break;
    default:
        break;
    }
}

/* --- administration --- */

static void run_fence_operation(const struct fence_ops *fences, char letter) {
    struct fence_store store = {.conn = conn, .deadline = deadline, .error = PAWL_ERROR_INIT};
    struct fence claim = {.lock = "a", .token = 5};
    struct fence_page page = {0};
    int64_t count = 0;

    int code = letter == 'S'   ? fences->seal(&store, &claim)
               : letter == 'Z' ? fences->reset(&store, &claim)
                               : fences->list(&store, &page);
    if (!code && page.n > 0) code = fences->remove(&store, &page, page.now_ms, &count);
    free(page.fences);

    bool is_refusal = code == PAWL_ESTALE || code == PAWL_EWRONGLOCK || code == PAWL_EBADTOKEN;
    record_blocking(!code ? OP_OK : is_refusal ? OP_REJECTED : OP_FAILED, &store.error);
}

static void run_admin_operation(char letter) {
    const struct admin_ops *admin = ops->admin;
    struct period_update period = {.location.name = "a", .length_s = 60, .token = 5, .text = "x"};
    struct break_result broken = {0};
    struct token_info tokens;
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result;

    if (letter == 'l' || letter == 'L') {
        result =
            admin->list(conn, letter == 'l' ? "a" : NULL, check_record, NULL, deadline, &error);
        MUST(result != OP_REJECTED);
    } else if (letter == 'b' || letter == 'B') {
        result =
            admin->break_lock(conn, &locks[0].request, letter == 'B', deadline, &broken, &error);
        check_time(broken.free_in_ms);
    } else if (letter == 'd' && admin->doctor) {
        result = admin->doctor(conn, check_finding, NULL, deadline, &error);
    } else if (letter == 'T' && admin->tokens) {
        result = admin->tokens(conn, true, 5, deadline, &tokens, &error);
    } else if (letter == 'p') {
        result = admin->update_period(conn, &period, deadline, &error);
    } else {
        if (strchr("SZF", letter) && admin->fence) run_fence_operation(admin->fence, letter);
        return;
    }
    record_blocking(result, &error);
}

/* --- cases --- */

static void reset_locks(void) {
    static const char *const names[N_LOCKS] = {"a", "b", "c"};
    shared_lease = (struct backend_lease){.ttl_ms = TTL_MS};

    for (int i = 0; i < N_LOCKS; i++) {
        struct lock *lock = &locks[i];
        *lock = (struct lock){
            .request = {.name = names[i],
                        .name_len = 1,
                        .ttl_ms = TTL_MS,
                        .holder_info = "",
                        .lease = &shared_lease},
            .grant = {.request = &lock->request},
            .lease = {.ttl_ms = TTL_MS, .grant = &lock->grant},
        };
        memset(lock->request.owner, 0xaa + 0x11 * i,
               sizeof lock->request.owner); /* "aa...", "bb..." */
    }
}

static void connect_client(bool is_scripted) {
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = OP_OK;
    conn = NULL;
    if (target.connect)
        conn = target.connect(backend, &shared_lease);
    else
        result = ops->conn->connect(backend, deadline, &conn, &error);

    if (is_scripted || result != OP_OK) record_blocking(result, &error);
}

static void run_operations(int digit, const char *letters, size_t n) {
    static const struct client_info client = {.ttl_ms = TTL_MS, .holder_info = ""};
    struct url *url;
    MUST(url_parse(target.url(digit), &url, NULL) == PAWL_OK);
    ops = target.ops->variant && target.ops->variant(url) ? target.ops->variant(url) : target.ops;
    caps = ops->caps;
    MUST(ops->conn->open(url, &caps, &backend, NULL) == OP_OK);
    if (ops->conn->start) ops->conn->start(backend, &client);

    reset_locks();
    connect_client(*letters == OPERATION_CONNECT);
    for (size_t i = 0; i < n && i < MAX_OPERATIONS && conn; i++) {
        run_lock_operation(letters[i]);
        if (!ops->session || count_held() == 0) run_admin_operation(letters[i]);
    }

    blocking_disconnect(ops, &conn);
    for (int i = 0; i < N_LOCKS; i++) {
        forget_grant(&locks[i]);
        if (locks[i].request.priv) ops->lock->free_request(&locks[i].request, false);
    }
    ops->conn->close(backend, false);
    url_free(url);
    if (target.await_idle) target.await_idle();
}

/* Returns false if a case of the corpus has other results than it expects. */
static bool run_case(char *text) {
    const char *line;
    do
        line = strsep(&text, "\n");
    while (text && *line == '#');
    if (!*line) return true;

    int digit = (unsigned char)*line % 4;
    const char *letters = line + 1;
    size_t n = strcspn(letters, "=");
    bool has_handshake = target.handshake && *letters != OPERATION_CONNECT;
    set_replies(has_handshake ? target.handshake(digit) : "", text ? text : "");

    /* A mutation can leave the client waiting for a reply. */
    deadline =
        (struct deadline){clock_after_ms(clock_now_ns(), fuzz_input_is_seed ? 50000 : 200), -1};
    *results = 0;
    last_error = (pawl_error)PAWL_ERROR_INIT;
    run_operations(digit, letters, n);
    set_replies("", "");

    if (!fuzz_input_is_seed || (letters[n] && strcmp(letters + n + 1, results) == 0)) return true;
    fprintf(stderr, "%s\n%.200s\nhas the results %s; last error: %s\n\n", line, text ? text : "",
            results, last_error.message);
    return false;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    char *text = strndup((const char *)data, size);
    MUST(text);

    bool as_expected = true;
    for (char *next = text, *end; next; next = end && fuzz_input_is_seed ? end + 2 : NULL) {
        if ((end = strstr(next, "\n\n"))) *end = 0;
        as_expected &= run_case(next);
    }
    free(text);
    MUST(as_expected);
    return 0;
}
