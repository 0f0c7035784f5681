#include "tests/c/dialogues/dialogue.h"
#include "os/clock.h"
#include "os/random.h"
#include "tests/c/lib/blocking.h"
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define LOCKS_MAX 100
#define SCAN_SLOTS 3
#define CALLS_MAX 300
#define OWNER_MARK_BYTES 14 /* Redlock counts its attempts in the other two. */
#define START_NS (1000 * NS_PER_S)
#define START_WALL_S 1800000000

struct lock {
    char label[16];
    char name[16];
    char holder_info[40];
    struct lock_request request;
    struct lock_grant grant;
    struct backend_lease lease;
};

struct submission {
    struct call call; /* Must be first. */
    char title[100];
    struct lease_renewal renewals[8];
};

struct backend_lease shared_lease;

static struct url *url;
static const struct backend_ops *ops;
static struct backend *backend;
static struct backend_conn *conn;
static enum conn_status status;

static struct lock locks[LOCKS_MAX];
static int n_locks;
static struct submission submissions[CALLS_MAX];
static int n_submitted, n_pending;
static struct call_list completed;
static struct lease_keys *listed_keys;

static char *input; /* the rest of the current dialogue */
static FILE *output;
static char *output_text;
static int64_t now_ns, reported_ns;
static int allocations_until_failure;

/* --- The linker redirects these functions here. --- */

__typeof__(clock_gettime) __wrap_clock_gettime;
__typeof__(random_bytes) __wrap_random_bytes;
__typeof__(random_between) __wrap_random_between;
__typeof__(malloc) __wrap_malloc, __real_malloc;
__typeof__(calloc) __wrap_calloc, __real_calloc;

int __wrap_clock_gettime(clockid_t clock, struct timespec *ret) {
    *ret = (struct timespec){now_ns / NS_PER_S, now_ns % NS_PER_S};
    if (clock == CLOCK_REALTIME) ret->tv_sec += START_WALL_S - START_NS / NS_PER_S;
    return 0;
}

void __wrap_random_bytes(void *ret, size_t size) {
    memset(ret, 0xcc, size);
}

int64_t __wrap_random_between(int64_t low, int64_t high) {
    (void)low;
    return high;
}

static bool allocation_fails(void) {
    return allocations_until_failure > 0 && --allocations_until_failure == 0;
}

void *__wrap_malloc(size_t size) {
    return allocation_fails() ? NULL : __real_malloc(size);
}

void *__wrap_calloc(size_t n, size_t size) {
    return allocation_fails() ? NULL : __real_calloc(n, size);
}

/* --- text --- */

void append(char *text, const char *format, ...) {
    size_t length = strlen(text);
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text + length, LINE_SIZE - length, format, arguments);
    va_end(arguments);
}

char *next_word(char **text) {
    char *word = *text + strspn(*text, " ");
    *text = word + strcspn(word, " ");
    if (**text) *(*text)++ = 0;
    return word;
}

bool is_word(const char *word, const char *expected) {
    return strcmp(word, expected) == 0;
}

static struct lock *find_lock(const char *label) {
    for (int i = 0; i < n_locks; i++)
        if (is_word(locks[i].label, label)) return &locks[i];
    if (n_locks == LOCKS_MAX) abort();

    struct lock *lock = &locks[n_locks++];
    *lock = (struct lock){.grant.request = &lock->request, .lease.grant = &lock->grant};
    snprintf(lock->label, sizeof lock->label, "%.15s", label);
    snprintf(lock->name, sizeof lock->name, "%.*s", (int)strcspn(label, "/"), label);
    strcpy(lock->holder_info, "pid=1");
    lock->request = (struct lock_request){.name = lock->name,
                                          .name_len = strlen(lock->name),
                                          .ttl_ms = 30000,
                                          .holder_info = lock->holder_info,
                                          .lease = &shared_lease};
    memset(lock->request.owner, 0x80 + n_locks, OWNER_MARK_BYTES);
    return lock;
}

static const char *owner_mark(const struct lock *lock) {
    static char mark[100];
    hex_encode(lock->request.owner, OWNER_MARK_BYTES, stpcpy(mark, server.owner_prefix));
    return mark;
}

/* `text` has LINE_SIZE bytes. */
static void replace_all(char *text, const char *old, const char *new) {
    static char rest[LINE_SIZE];
    for (char *found; (found = strstr(text, old));) {
        strcpy(rest, found + strlen(old));
        *found = 0;
        append(text, "%s%s", new, rest);
    }
}

void say(const char *format, ...) {
    char line[LINE_SIZE];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof line, format, arguments);
    va_end(arguments);

    for (int i = 0; i < n_locks; i++) {
        char label[20];
        snprintf(label, sizeof label, "<%.15s>", locks[i].label);
        replace_all(line, owner_mark(&locks[i]), label);
    }
    for (const struct abbreviation *known = server.abbreviations; known && known->text; known++)
        replace_all(line, known->text, known->label);

    if (now_ns > reported_ns)
        fprintf(output, "after %d ms:\n", (int)((now_ns - reported_ns) / NS_PER_MS));
    reported_ns = now_ns;
    fprintf(output, "%s\n", line);
}

/* Copies inputs and comments to the output. Returns NULL at the end of the dialogue. */
static char *next_input(void) {
    static char line[LINE_SIZE];
    reported_ns = now_ns;

    for (char *next; (next = strsep(&input, "\n"));) {
        if (*next == '#' || *next == '>') fprintf(output, "%s\n", next);
        if (*next != '>') continue;

        snprintf(line, sizeof line, "%s", next + strlen("> "));
        for (const struct abbreviation *known = server.abbreviations; known && known->text; known++)
            replace_all(line, known->label, known->text);
        for (char *start; (start = strchr(line, '<'));) {
            char label[16], bracketed[20];
            if (sscanf(start, "<%15[^>]", label) != 1) abort();
            snprintf(bracketed, sizeof bracketed, "<%s>", label);
            replace_all(line, bracketed, owner_mark(find_lock(label)));
        }
        return line;
    }
    return NULL;
}

char *await_reply(void) {
    static char failure[sizeof "lost"];
    char *line = next_input();
    if (line) return line;

    say("a reply is missing");
    return strcpy(failure, "lost");
}

/* --- results --- */

static const char *const result_names[] = {"ok", "rejected", "indeterminate", "failed"};

static void describe_error(const pawl_error *error, char *line) {
    static const char *const codes[] = {"OK",       "EBUSY",        "ETIMEOUT", "ECANCELLED",
                                        "ELOST",    "EUNREACHABLE", "EDENIED",  "EUNSAFE",
                                        "EINVALID", "EUNSUPPORTED", "EINTERNAL"};
    if (error->code) append(line, ", %s (%s)", codes[error->code], error->message);
}

static void describe_acquire(const struct call *call, char *line) {
    const struct lock_busy_info *busy = &call->busy;
    if (call->result == OP_OK && call->grant->token)
        append(line, ", token %llu for %lld ms", (unsigned long long)call->grant->token,
               (long long)call->grant->remaining_ms);
    if (call->result != OP_REJECTED) return;

    if (*busy->holder) append(line, ", held by %s", busy->holder);
    if (busy->holder_deferred) append(line, ", holder deferred");
    if (busy->queued) append(line, ", queued");
    if (busy->tie) append(line, ", tie");
    if (busy->wake_fd != -1) append(line, ", descriptor %d", busy->wake_fd);
    if (busy->retry_after_ms) append(line, ", retry in %lld ms", (long long)busy->retry_after_ms);
}

static void describe_renewal(struct lease_renewal *renewal, char *line) {
    append(line, ", %s", renewal->skipped ? "skipped" : result_names[renewal->result]);
    if (renewal->result == OP_OK) append(line, " for %lld ms", (long long)renewal->remaining_ms);
    if (!renewal->list_keys || !renewal->keys) return;

    listed_keys = renewal->keys;
    append(line, ", %zu keys", renewal->n_keys);
    for (int i = 0; i < n_locks; i++)
        if (ops->lease->claim_key(backend, listed_keys, &locks[i].request))
            append(line, ", one of %s", locks[i].label);
}

static void report_result(struct submission *submission) {
    struct call *call = &submission->call;
    char line[LINE_SIZE] = "";

    if (call->request && call->grant) describe_acquire(call, line);
    for (int i = 0; i < call->n_renewals && call->result == OP_OK; i++)
        describe_renewal(&call->renewals[i], line);
    for (int slot = 0; call->scan && slot <= SCAN_SLOTS; slot++)
        if (slot_set_has(&call->scan->held, slot)) append(line, ", slot %d", slot);
    if (call->remaining_ms) append(line, ", for %lld ms", (long long)call->remaining_ms);
    if (call->unbatched) append(line, ", unbatched");
    if (*call->warning) append(line, ", warns (%s)", call->warning);
    describe_error(&call->error, line);
    say("= %s: %s%s", submission->title, result_names[call->result], line);
}

static void report_results(bool is_silent) {
    list_for_each (call, &completed.calls, link) {
        if (!is_silent) report_result((struct submission *)call);
        free(call->state);
        free(call->scan);
        n_pending--;
    }
    list_reset(&completed.calls);
}

static void report_status(enum conn_status next, const pawl_error *error) {
    char line[LINE_SIZE] = "";
    describe_error(error, line);
    if (next != status)
        say("= connection: %s%s", next == CONN_BROKEN ? "broken" : "draining", line);
    status = next;
}

/* Runs the connection until it needs a reply or more time. */
static void settle(void) {
    pawl_error error = PAWL_ERROR_INIT;
    enum conn_status next = ops->conn->flush(conn, &error);

    /* The thread of a blocking backend reads the replies itself, so this one must only wait. */
    bool blocks = ops->caps.max_calls_per_conn == 1;
    while (blocks && n_pending > 0 && next == CONN_OK) {
        struct wait_set set = WAIT_SET_INIT;
        ops->conn->wait_set(conn, &set);
        if (poller_wait(set.fds, 1, 60000) != 1) abort();
        next = ops->conn->process(conn, NULL, &error);
        report_results(false);
    }

    while (!blocks) {
        next = ops->conn->process(conn, NULL, &error);
        if (!server.read_requests || !server.read_requests()) break;
    }
    report_results(false);
    report_status(next, &error);
}

/* --- inputs --- */

/* Returns the value of +NAME=VALUE, "" for +NAME, or NULL. */
static const char *option(const char *options, const char *name) {
    for (const char *found = options; (found = strchr(found, '+'));) {
        size_t length = strcspn(++found, " =");
        if (length == strlen(name) && strncmp(found, name, length) == 0)
            return found[length] == '=' ? found + length + 1 : "";
    }
    return NULL;
}

static void copy_word(const char *text, char *ret, size_t size) {
    snprintf(ret, size, "%.*s", (int)strcspn(text, " "), text);
}

/* These options last for the rest of the dialogue. */
static void configure_lock(struct lock *lock, const char *options) {
    struct lock_request *request = &lock->request;
    const char *value;

    if (option(options, "shared")) request->shared = true;
    if (option(options, "fixed")) request->fixed = true;
    if (option(options, "may-delay")) request->may_delay = true;
    if (option(options, "will-wait")) request->will_wait = true;
    if (option(options, "adopts")) request->adopts = true;
    if (option(options, "reserves")) request->reserves = true;
    if (option(options, "pinned")) request->pinned_conn = conn;
    if ((value = option(options, "ttl"))) request->ttl_ms = atoll(value);
    if ((value = option(options, "slot"))) request->key_slot = (int16_t)atoi(value);
    if ((value = option(options, "token"))) lock->grant.token = strtoull(value, NULL, 10);
    if ((value = option(options, "info")))
        copy_word(value, lock->holder_info, sizeof lock->holder_info);
    if (request->reserves) request->lease = NULL;
    lock->lease.ttl_ms = shared_lease.ttl_ms = request->ttl_ms;
}

static struct submission *new_submission(const char *operation, const char *subject,
                                         const char *options) {
    const char *within = option(options, "within"), *waited = option(options, "waited");
    if (n_submitted == CALLS_MAX) abort();

    struct submission *submission = &submissions[n_submitted++];
    *submission = (struct submission){
        .call = {.queue = option(options, "queue"),
                 .may_batch = option(options, "batch"),
                 .waited_ms = waited ? atoll(waited) : 0,
                 .check_at_ns = INT64_MAX,
                 .deadline = {clock_after_ms(now_ns, within ? atoll(within) : 60000), -1},
                 .busy.wake_fd = -1,
                 .error = PAWL_ERROR_INIT,
                 .completed = &completed,
                 .state = __real_calloc(1, ops->call_state_size)}};
    snprintf(submission->title, sizeof submission->title, "%.20s%s%.70s", operation,
             *subject ? " " : "", subject);
    n_pending++;
    return submission;
}

/* A backend that keeps state in its grants would crash without it. */
static void require_grant(const char *operation, const struct lock *lock) {
    if (!ops->lock->free_grant || lock->grant.priv || lock->grant.token) return;

    fflush(output);
    fprintf(stderr,
            "%s\ncannot %s %s, because no acquire has granted it; correct the replies above\n",
            output_text, operation, lock->label);
    _exit(1);
}

static void submit_renewal(struct lock *const chosen[], int n, const char *options) {
    char names[LINE_SIZE] = "";
    for (int i = 0; i < n; i++)
        append(names, "%s%s", i ? " " : "", chosen[i]->label);

    struct submission *submission = new_submission("renew", names, options);
    struct call *call = &submission->call;
    call->renewals = option(options, "extend") ? &call->renewal : submission->renewals;
    call->n_renewals = (int)max_i64(n, 1);
    for (int i = 0; i < call->n_renewals; i++)
        call->renewals[i] = (struct lease_renewal){.lease = n ? &chosen[i]->lease : &shared_lease,
                                                   .may_shorten = option(options, "shorten"),
                                                   .list_keys = option(options, "keys"),
                                                   .result = OP_INDETERMINATE};
    ops->lease->renew(conn, call);
}

static void submit_for_connection(const char *operation, const char *options) {
    struct call *call = &new_submission(operation, "", options)->call;
    call->lease = &shared_lease;
    call->renewal = (struct lease_renewal){.lease = &shared_lease, .keys = listed_keys};
    call->renewals = &call->renewal;
    if (option(options, "new")) ops->lease->free(&shared_lease);
    if (option(options, "ttl")) shared_lease.ttl_ms = atoll(option(options, "ttl"));

    if (is_word(operation, "ping")) ops->session->ping(conn, call);
    if (is_word(operation, "create")) ops->lease->create(conn, call);
    if (is_word(operation, "revoke")) ops->lease->revoke(conn, call);
    if (is_word(operation, "sweep")) ops->lease->sweep(conn, call);
}

static void forget_grant(struct lock *lock) {
    if (!lock->grant.priv) return;

    ops->lock->free_grant(&lock->grant, false);
    lock->grant = (struct lock_grant){.request = &lock->request};
}

static void submit_for_lock(const char *operation, struct lock *lock, const char *options) {
    struct call *call = &new_submission(operation, lock->label, options)->call;

    if (is_word(operation, "cancel")) {
        call->request = &lock->request;
        ops->lock->cancel(conn, call);
        return;
    }

    call->grant = &lock->grant;
    if (is_word(operation, "release")) ops->lock->release(conn, call);
    if (is_word(operation, "verify")) ops->lock->verify(conn, call);
    if (!is_word(operation, "acquire")) return;

    char label[16];
    call->request = &lock->request;
    forget_grant(lock);
    if (option(options, "from")) {
        copy_word(option(options, "from"), label, sizeof label);
        if (lock->request.reserves) require_grant("detach", find_lock(label));
        call->replaced = &find_lock(label)->grant;
    }
    (call->replaced ? ops->lock->transfer : ops->lock->acquire)(conn, call);
}

static bool is_one_of(const char *word, const char *words) {
    char padded[40];
    snprintf(padded, sizeof padded, " %.30s ", word);
    return strstr(words, padded);
}

/* A break and an initialization block, so they work only where the backend reads its replies
 * itself. */
static void break_lock(const struct lock *lock, bool immediate) {
    struct break_result broken = {0};
    pawl_error error = PAWL_ERROR_INIT;
    char line[LINE_SIZE] = "";
    enum op_result result = ops->admin->break_lock(
        conn, &lock->request, immediate, (struct deadline){INT64_MAX, -1}, &broken, &error);

    if (result == OP_OK)
        append(line, ", token %d of %s, free in %d ms", (int)broken.token, broken.holder,
               (int)broken.free_in_ms);
    describe_error(&error, line);
    say("= break %s: %s%s", lock->label, result_names[result], line);
}

static void initialize(uint64_t floor) {
    pawl_error error = PAWL_ERROR_INIT;
    char line[LINE_SIZE] = "";
    enum op_result result =
        ops->admin->init(backend, floor, (struct deadline){INT64_MAX, -1}, &error);
    describe_error(&error, line);
    say("= init: %s%s", result_names[result], line);
}

static void submit_scan(const struct lock *lock) {
    struct call *call = &new_submission("scan", lock->label, "")->call;
    call->scan = __real_calloc(1, sizeof *call->scan + sizeof lock->label);
    call->scan->n_slots = SCAN_SLOTS;
    strcpy(call->scan->name, lock->label);
    ops->lock->scan(conn, call);
}

static void run_operation(const char *operation, char *arguments) {
    struct lock *chosen[LOCKS_MAX];
    int n = 0;
    while (*arguments && *arguments != '+') {
        char *word = next_word(&arguments), label[16];
        int first, last;
        if (sscanf(word, "n%d..%d", &first, &last) != 2) {
            chosen[n++] = find_lock(word);
            continue;
        }
        for (int i = first; i <= last; i++) {
            snprintf(label, sizeof label, "n%d", i);
            chosen[n++] = find_lock(label);
        }
    }

    for (int i = 0; i < n; i++) {
        configure_lock(chosen[i], arguments);
        if (is_one_of(operation, " renew verify release watch "))
            require_grant(operation, chosen[i]);
    }

    if (is_word(operation, "renew"))
        submit_renewal(chosen, n, arguments);
    else if (is_word(operation, "watch"))
        ops->lock->watch(backend, &chosen[0]->grant);
    else if (is_word(operation, "break"))
        break_lock(chosen[0], option(arguments, "immediate"));
    else if (is_word(operation, "scan"))
        submit_scan(chosen[0]);
    else if (n == 0)
        submit_for_connection(operation, arguments);
    else if (!is_word(operation, "set"))
        for (int i = 0; i < n; i++)
            submit_for_lock(operation, chosen[i], arguments);
}

static void pass_time(int64_t ms) {
    for (int64_t end_ns = clock_after_ms(now_ns, ms); now_ns < end_ns; settle()) {
        struct wait_set set = WAIT_SET_INIT;
        ops->conn->wait_set(conn, &set);
        now_ns = min_i64(max_i64(set.wake_at_ns, now_ns + NS_PER_MS), end_ns);
    }
}

static void disconnect(bool is_silent) {
    if (server.hang_up) server.hang_up();
    ops->conn->disconnect(conn, CLOSE_ABORT);
    conn = NULL;
    if (!is_silent && server.read_requests) server.read_requests();
    report_results(is_silent);
}

static void run_input(char *line) {
    char copy[LINE_SIZE], *rest = strcpy(copy, line);
    const char *word = next_word(&rest);

    if (is_word(word, "wait"))
        pass_time(atoll(rest));
    else if (is_word(word, "allocation"))
        allocations_until_failure = atoi(rest);
    else if (is_word(word, "init"))
        initialize(strtoull(rest, NULL, 10));
    else if (is_word(word, "close"))
        disconnect(false);
    else if (is_one_of(word, " set acquire cancel release verify watch renew ") ||
             is_one_of(word, " create revoke sweep ping break scan "))
        run_operation(word, rest);
    else
        server.reply(line);
    if (conn) settle();
}

/* --- dialogues --- */

static void open_client(const char *text) {
    static const struct client_info client = {.ttl_ms = 30000, .holder_info = "pid=1"};
    if (url_parse(text, &url, NULL)) abort();

    ops = server.ops->variant && server.ops->variant(url) ? server.ops->variant(url) : server.ops;
    struct backend_caps caps = ops->caps;
    pawl_error error = PAWL_ERROR_INIT;
    if (ops->conn->open(url, &caps, &backend, &error) != OP_OK) abort();
    if (ops->conn->start) ops->conn->start(backend, &client);

    if (server.connect)
        conn = server.connect(backend);
    else if (ops->conn->connect(backend, (struct deadline){INT64_MAX, -1}, &conn, &error) != OP_OK)
        abort();
    settle();
}

static void close_client(void) {
    if (n_pending > 0) say("= %d without a result", n_pending);
    if (allocations_until_failure > 0) say("= no allocation has failed");
    allocations_until_failure = 0;
    if (conn) disconnect(true);
    if (n_pending != 0) say("= %d without a result after the close", n_pending);

    for (int i = 0; i < n_locks; i++) {
        forget_grant(&locks[i]);
        if (locks[i].request.priv) ops->lock->free_request(&locks[i].request, false);
    }
    if (shared_lease.priv) ops->lease->free(&shared_lease);
    free(listed_keys);
    ops->conn->close(backend, false);
    url_free(url);
    if (server.clean_up) server.clean_up();
}

/* Returns the dialogue with the actual output. The caller frees it. */
static char *play(const char *dialogue) {
    char *copy = input = strdup(dialogue);
    size_t size;
    output = open_memstream(&output_text, &size);
    now_ns = START_NS;
    n_locks = n_submitted = n_pending = 0;
    listed_keys = NULL;
    status = CONN_OK;

    char *line = next_input();
    bool names_url = line && strncmp(line, "open ", strlen("open ")) == 0;
    open_client(names_url ? line + strlen("open ") : server.url);
    for (line = names_url ? next_input() : line; line; line = next_input())
        run_input(line);
    close_client();

    fclose(output);
    free(copy);
    output_text[size - 1] = 0;
    return output_text;
}

/* Returns the results of a dialogue without their numbers, messages and holders, or "" if it has
 * none. The caller frees the string. */
static char *result_kinds(const char *dialogue) {
    static const char kept[] =
        " ok rejected indeterminate failed skipped queued tie unbatched warns ";
    char *kinds, *copy = strdup(dialogue);
    size_t size;
    FILE *stream = open_memstream(&kinds, &size);

    for (char *rest = copy, *line; (line = strsep(&rest, "\n"));) {
        if (*line != '=') continue;

        /* The first part has the call and its result. An error ends the list. */
        fputs(strsep(&line, ","), stream);
        while (line) {
            char *part = strsep(&line, ","), *word = next_word(&part);
            bool is_error = *word == 'E' && *part == '(';
            if (is_error || is_one_of(word, kept)) fprintf(stream, ", %s", word);
            if (is_error) break;
        }
        fputc('\n', stream);
    }
    fclose(stream);
    free(copy);
    return kinds;
}

/* A dialogue with other results may no longer test what its title says. Prints the difference. */
static bool changes_results(const char *dialogue, const char *actual) {
    char *before = result_kinds(dialogue), *after = result_kinds(actual);
    bool changes = *before && strcmp(before, after) != 0;
    if (changes)
        fprintf(stderr, "%.*s\nexpected:\n%sactual:\n%s\n", (int)strcspn(dialogue, "\n"), dialogue,
                before, after);
    free(before);
    free(after);
    return changes;
}

static bool write_file(const char *path, const char *text) {
    FILE *file = fopen(path, "w");
    if (file && fputs(text, file) >= 0 && fclose(file) == 0) return true;
    perror(path);
    return false;
}

int main(int argc, char **argv) {
    bool records = argc > 2 && is_word(argv[2], "--record");
    bool forces = records && argc > 3 && is_word(argv[3], "--force");
    if (argc != 2 + records + forces) {
        fprintf(stderr, "usage: %s FILE [--record [--force]]\n", argv[0]);
        return 2;
    }

    static char content[1 << 18];
    FILE *file = fopen(argv[1], "r");
    size_t size = file ? fread(content, 1, sizeof content, file) : 0;
    if (size == 0 || size == sizeof content) return 2;
    fclose(file);
    content[size - 1] = 0;

    char *recording;
    FILE *recorder = open_memstream(&recording, &size);
    int count = 0, failures = 0, refusals = 0;
    setvbuf(stdout, NULL, _IOLBF, 0);

    for (char *dialogue = content, *end; dialogue; dialogue = end ? end + 2 : NULL) {
        if ((end = strstr(dialogue, "\n\n"))) *end = 0;
        char *actual = play(dialogue);
        bool ok = strcmp(actual, dialogue) == 0;
        if (!ok && !records) fprintf(stderr, "expected:\n%s\nactual:\n%s\n", dialogue, actual);
        printf("%s %d - %.*s\n", ok ? "ok" : "not ok", ++count, (int)strcspn(dialogue + 2, "\n"),
               dialogue + 2);
        fprintf(recorder, "%s\n%s", actual, end ? "\n" : "");
        failures += !ok;
        refusals += records && !forces && changes_results(dialogue, actual);
        free(actual);
    }
    printf("1..%d\n", count);
    fclose(recorder);

    if (refusals > 0)
        fprintf(stderr,
                "nothing was recorded, because %d of the dialogues would have other results; "
                "correct their replies, or add --force if the new results are right\n",
                refusals);
    bool succeeded = records ? refusals == 0 && write_file(argv[1], recording) : failures == 0;
    free(recording);
    return !succeeded;
}
