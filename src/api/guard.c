/* The guard API. It validates arguments, calls the store, and formats the messages of refusals. */
#include "api/registry.h"
#include "base/abi_struct.h"
#include "base/export.h"
#include "base/holder_info.h"
#include "base/metrics.h"
#include "base/token.h"
#include "base/utf8.h"
#include "guard/store.h"
#include "os/clock.h"
#include "pawl_private.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

struct pawl_guard {
    const struct guard_store_ops *ops;
    struct guard_store *store;
    struct url *url;
    int64_t wait_ms;
    char writer[GUARD_WRITER_MAX + 1];
    bool entered; /* between enter and leave */
    /* The process that first used the store, or 0. A forked child must not share its files and
     * locks. */
    pid_t owner_pid;
};

static void free_url(struct url **url) {
    url_free(*url);
}

/* NULL selects the default writer. */
static int check_writer(const char *writer, const char *node, pawl_error *error) {
    if (!writer || (*writer && strlen(writer) <= GUARD_WRITER_MAX)) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, node, "a writer name must have 1 to %d bytes",
                     GUARD_WRITER_MAX);
}

PAWL_EXPORT int pawl_guard_open(const char *text, const pawl_guard_options *given,
                                pawl_guard **ret_guard, pawl_error *error) {
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    int code = abi_struct_read(&options, given, "guard options", error);
    if (!code) code = check_writer(options.writer, NULL, error);
    if (code) return code;

    __attribute__((cleanup(free_url))) struct url *url = NULL;
    code = url_parse(text, &url, error);
    if (!code)
        code = password_attach(url, options.password, options.password_data, options.first_password,
                               error);
    if (code) return code;

    const struct guard_store_ops *ops = NULL;
    code = registry_find_guard(url->scheme, &ops, error);
    if (code) return code;

    pawl_guard *guard = calloc(1, sizeof *guard);
    if (!guard) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    guard->ops = ops;
    guard->wait_ms = options.wait_ms;
    if (options.writer)
        snprintf(guard->writer, sizeof guard->writer, "%s", options.writer);
    else {
        char holder_info[HOLDER_INFO_SIZE];
        holder_info_encode(NULL, 0, holder_info);
        holder_info_describe(holder_info, guard->writer, sizeof guard->writer);
    }

    code = ops->open(url, &guard->store, error);
    if (code == PAWL_OK) {
        code = url_reject_unknown_params(url, error);
        if (code) ops->close(guard->store);
    }

    if (code) {
        free(guard);
        return code;
    }

    guard->url = url;
    url = NULL;
    *ret_guard = guard;
    return PAWL_OK;
}

PAWL_EXPORT void pawl_guard_close(pawl_guard *guard) {
    if (!guard) return;

    /* A forked child must neither unlock its parent's resource nor end its connection. */
    if (guard->owner_pid == 0 || guard->owner_pid == getpid()) {
        pawl_guard_leave(guard);
        guard->ops->close(guard->store);
    }

    url_free(guard->url);
    free(guard);
}

PAWL_EXPORT int pawl_guard_set_password(pawl_guard *guard, const char *password,
                                        pawl_error *error) {
    return password_set(guard->url, password, error);
}

/* --- Argument checks --- */

static bool is_valid_name(const char *text) {
    return text && *text && strlen(text) <= GUARD_NAME_MAX && utf8_is_valid(text, strlen(text));
}

static int check_name(const pawl_guard *guard, const char *what, const char *name,
                      pawl_error *error) {
    if (is_valid_name(name)) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, guard->url->redacted,
                     "a %s name must be 1 to %d bytes of UTF-8", what, GUARD_NAME_MAX);
}

static int check_write(const pawl_guard *guard, const pawl_guard_write *write, pawl_error *error) {
    int code = check_name(guard, "resource", write->resource, error);
    if (!code) code = check_name(guard, "lock", write->lock, error);
    if (!code) code = check_writer(write->writer, guard->url->redacted, error);
    if (code) return code;
    if (write->rule && !guard_rule_name(write->rule))
        return error_set(error, PAWL_EINVALID, guard->url->redacted, "unknown guard rule %d",
                         write->rule);
    if (write->service && (!*write->service || strlen(write->service) > GUARD_SERVICE_MAX))
        return error_set(error, PAWL_EINVALID, guard->url->redacted,
                         "the service must be a URL scheme of 1 to %d bytes", GUARD_SERVICE_MAX);
    if (write->flags & ~PAWL_GUARD_ACCEPT_JUMP)
        return error_set(error, PAWL_EINVALID, guard->url->redacted, "unknown flags %#x",
                         write->flags);
    return PAWL_OK;
}

/* Fails if a resource is still entered, or if the handle was inherited through fork after use. */
static int check_handle(pawl_guard *guard, pawl_error *error) {
    if (guard->entered)
        return error_set(error, PAWL_EINVALID, guard->url->redacted,
                         "pawl_guard_leave was not called after pawl_guard_enter");
    if (guard->owner_pid == 0) guard->owner_pid = getpid();
    if (guard->owner_pid == getpid()) return PAWL_OK;
    return error_set(
        error, PAWL_EINVALID, guard->url->redacted,
        "cannot use a guard that the parent process used before fork; open a new one in the child");
}

static struct guard_target make_target(const pawl_guard *guard, const char *resource) {
    return (struct guard_target){.resource = resource,
                                 .deadline_ns = clock_after_ms(clock_now_ns(), guard->wait_ms)};
}

/* --- Refusal messages --- */

static void format_age(int64_t us, char *ret, size_t size) {
    enum { SECOND = 1000, MINUTE = 60 * SECOND, HOUR = 60 * MINUTE, DAY = 24 * HOUR };
    int64_t ms = us < 0 ? 0 : us / 1000;

    if (ms < 2 * SECOND)
        snprintf(ret, size, "%" PRId64 " ms", ms);
    else if (ms < 2 * MINUTE)
        snprintf(ret, size, "%" PRId64 " s", ms / SECOND);
    else if (ms < 2 * HOUR)
        snprintf(ret, size, "%" PRId64 " min", ms / MINUTE);
    else if (ms < 2 * DAY)
        snprintf(ret, size, "%" PRId64 " h", ms / HOUR);
    else
        snprintf(ret, size, "%" PRId64 " days", ms / DAY);
}

static int explain_stale(const pawl_guard_write *write, const struct guard_state *state,
                         const char *node, const char *from, pawl_error *error) {
    const struct guard_mark *mark = &state->mark;
    char age[32];
    format_age(state->now_us - mark->at_us, age, sizeof age);
    const char *action = mark->used ? "written" : "sealed";
    if (state->lock_released)
        return error_set(error, PAWL_GSTALE, node,
                         "stale token %" PRId64
                         "%s: lock '%s' is no longer held with this token. Nothing was changed.",
                         write->token, from, write->lock);

    /* Two servers of one kind have the same scheme, so a move can look like a later holder. */
    char advice[256] = "";
    if (write->service && *mark->service && strcmp(write->service, mark->service) != 0)
        snprintf(advice, sizeof advice,
                 " The lock moved from another service (%s: to %s:). On the new service, run "
                 "pawl token advance URL --to %" PRIu64 ".",
                 mark->service, write->service, mark->token);
    else if (!mark->at_us || (write->service && !guard_is_local_service(write->service)))
        snprintf(advice, sizeof advice,
                 " If the lock has moved to a new service, run pawl token advance URL --to %" PRIu64
                 ".",
                 mark->token);

    if (!mark->at_us) /* an SQL fence stores neither the writer nor the time */
        return error_set(error, PAWL_GSTALE, node,
                         "stale token %" PRId64 "%.100s; current is %" PRIu64
                         ", in the fence of lock '%.100s'. Nothing was changed.%s",
                         write->token, from, mark->token, write->lock, advice);
    if ((uint64_t)write->token < mark->token) {
        return error_set(error, PAWL_GSTALE, node,
                         "stale token %" PRId64 "%.100s; current is %" PRIu64
                         ", %s by %.100s %s ago. Nothing was changed.%s",
                         write->token, from, mark->token, action, mark->writer, age, advice);
    }

    return error_set(error, PAWL_GSTALE, node,
                     "stale token %" PRId64 "%s: rule gt allows one write per token, and it was "
                     "made %s ago by %s. Nothing was changed.",
                     write->token, from, age, mark->writer);
}

static int explain_refusal(const pawl_guard *guard, const pawl_guard_write *write,
                           const struct guard_state *state, int code, pawl_error *error) {
    const struct guard_mark *mark = &state->mark;
    char from[GUARD_WRITER_MAX + 8] = "";
    if (write->writer) snprintf(from, sizeof from, " from %s", write->writer);
    switch (code) {
    case PAWL_GSTALE:
        metrics_class(&process_metrics, write->lock)->stale++;
        return explain_stale(write, state, guard->url->redacted, from, error);
    case PAWL_GWRONGLOCK:
        if (write->service && strcmp(mark->lock, write->lock) == 0)
            return error_set(error, code, guard->url->redacted,
                             "local token %" PRId64 "%.100s: it comes from a %s: lock, which does "
                             "not exclude the holders of the %s%s lock that was used here before. "
                             "Nothing was changed. Use the URL of that lock service (-u). To leave "
                             "it for good, run pawl guard reset URL RESOURCE --to %" PRIu64 ".",
                             write->token, from, write->service, mark->service,
                             *mark->service ? ":" : "server's", mark->token);
        return error_set(error, code, guard->url->redacted,
                         "wrong lock: the resource belongs to lock '%s', not '%s' (token %" PRId64
                         "%s). Nothing was changed.",
                         mark->lock, write->lock, write->token, from);
    case PAWL_GBADTOKEN:
        if (write->token < 0 || (uint64_t)write->token > TOKEN_MAX)
            return error_set(error, code, guard->url->redacted,
                             "damaged token %" PRId64 "%s: a token must be from 1 to %" PRIu64
                             ". Nothing was changed.",
                             write->token, from, TOKEN_MAX);
        return error_set(
            error, code, guard->url->redacted,
            "damaged token %" PRId64 "%s: more than a day ahead of both the stored token (%" PRIu64
            ") and the guard's clock (%" PRId64 "). Nothing was changed. If the token is correct, "
            "use --accept-jump (PAWL_GUARD_ACCEPT_JUMP).",
            write->token, from, mark->token, state->now_us);
    case PAWL_GNOTOKEN:
        return error_set(error, code, guard->url->redacted,
                         "no token%s: a write needs the token of lock '%s'. Nothing was changed.",
                         from, write->lock);
    default:
        return error_set(error, code, guard->url->redacted,
                         "cannot change the rule of this resource from %s",
                         write->rule == PAWL_RULE_GT ? "ge to gt" : "gt to ge");
    }
}

/* --- Operations --- */

static struct guard_fence make_fence(const pawl_guard_write *write) {
    return (struct guard_fence){.lock = write->lock,
                                .service = write->service,
                                .token = write->token,
                                .rule = write->rule,
                                .accept_jump = write->flags & PAWL_GUARD_ACCEPT_JUMP};
}

/* Locks the resource and checks the token. On success it stays locked, and *ret is the new mark. */
static int begin_and_check(pawl_guard *guard, const pawl_guard_write *write,
                           const struct guard_target *target, enum guard_operation intent,
                           struct guard_mark *ret, pawl_error *error) {
    struct guard_state state = {0};
    int code = guard->ops->begin(guard->store, target, &state, error);
    if (code) return code;

    struct guard_fence fence = make_fence(write);
    code = guard_check(&state, &fence, intent, ret);
    if (code) {
        guard->ops->end(guard->store);
        return explain_refusal(guard, write, &state, code, error);
    }

    snprintf(ret->writer, sizeof ret->writer, "%s", write->writer ? write->writer : guard->writer);
    return PAWL_OK;
}

static int execute_remote(pawl_guard *guard, const pawl_guard_write *write,
                          const struct guard_target *target, enum guard_operation intent,
                          const void *data, size_t length, pawl_error *error) {
    struct guard_request request = {.intent = intent,
                                    .fence = make_fence(write),
                                    .writer = write->writer ? write->writer : guard->writer,
                                    .data = data,
                                    .length = length};
    struct guard_state state = {0};
    int code = guard->ops->execute(guard->store, target, &request, &state, error);
    return code && state.checked ? explain_refusal(guard, write, &state, code, error) : code;
}

static int write_or_seal(pawl_guard *guard, const pawl_guard_write *given,
                         enum guard_operation intent, const void *data, size_t length,
                         pawl_error *error) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    int code = abi_struct_read(&write, given, "guarded write", error);
    if (!code) code = check_write(guard, &write, error);
    if (!code) code = check_handle(guard, error);
    if (code) return code;

    struct guard_target target = make_target(guard, write.resource);
    target.is_seal = intent == GUARD_SEAL;
    if (guard->ops->execute)
        return execute_remote(guard, &write, &target, intent, data, length, error);

    struct guard_mark mark;
    code = begin_and_check(guard, &write, &target, intent, &mark, error);
    if (code) return code;
    if (data) mark.written = true;
    struct guard_change change = {&mark, data, length};
    code = guard->ops->commit(guard->store, &change, error);
    guard->ops->end(guard->store);
    return code;
}

PAWL_EXPORT int pawl_guard_put(pawl_guard *guard, const pawl_guard_write *write, const void *data,
                               size_t length, pawl_error *error) {
    return write_or_seal(guard, write, GUARD_WRITE, data ? data : "", data ? length : 0, error);
}

PAWL_EXPORT int pawl_guard_seal(pawl_guard *guard, const pawl_guard_write *write,
                                pawl_error *error) {
    return write_or_seal(guard, write, GUARD_SEAL, NULL, 0, error);
}

/* Uses two transactions. The first stores the token durably. The second verifies that no other
 * writer came in between, and stays open until pawl_guard_leave. */
PAWL_EXPORT int pawl_guard_enter(pawl_guard *guard, const pawl_guard_write *given,
                                 pawl_error *error) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    int code = abi_struct_read(&write, given, "guarded write", error);
    if (code) return code;
    if (guard->ops->execute)
        return error_set(error, PAWL_EUNSUPPORTED, guard->url->redacted,
                         "%s guards cannot block other writers, because the server cannot detect "
                         "whether this client is still writing; use a dir: guard",
                         guard->ops->scheme);

    code = write_or_seal(guard, &write, GUARD_WRITE, NULL, 0, error);
    if (code) return code;

    /* Under rule gt, the caller cannot repeat the call now. So even a short wait must outlast a
     * writer that came in between only to be refused. */
    struct guard_target target = make_target(guard, write.resource);
    target.deadline_ns = max_i64(target.deadline_ns, clock_after_ms(clock_now_ns(), 1000));
    struct guard_state state = {0};
    code = guard->ops->begin(guard->store, &target, &state, error);
    if (code) return code;
    if (state.mark.token != (uint64_t)write.token) {
        guard->ops->end(guard->store);
        return explain_refusal(guard, &write, &state, PAWL_GSTALE, error);
    }

    guard->entered = true;
    return PAWL_OK;
}

PAWL_EXPORT void pawl_guard_leave(pawl_guard *guard) {
    if (guard->entered) guard->ops->end(guard->store);
    guard->entered = false;
}

PAWL_EXPORT int pawl_guard_fd(pawl_guard *guard) {
    return guard->entered && guard->ops->fd ? guard->ops->fd(guard->store) : -1;
}

static void set_no_record_error(const pawl_guard *guard, const char *resource, pawl_error *error) {
    error_set(error, PAWL_GNORECORD, guard->url->redacted,
              "no such record: '%s' has never been written or sealed", resource);
}

static int apply_reset(pawl_guard *guard, const struct guard_target *target,
                       const struct guard_request *request, pawl_error *error) {
    struct guard_state state = {0};
    if (guard->ops->execute)
        return guard->ops->execute(guard->store, target, request, &state, error);

    int code = guard->ops->begin(guard->store, target, &state, error);
    if (code) return code;

    if (state.mark.rule == PAWL_RULE_DEFAULT)
        code = PAWL_GNORECORD;
    else {
        struct guard_mark mark;
        guard_reset_mark(&state, request, &mark);
        struct guard_change change = {&mark, NULL, 0};
        code = guard->ops->commit(guard->store, &change, error);
    }

    guard->ops->end(guard->store);
    return code;
}

PAWL_EXPORT int pawl_guard_reset(pawl_guard *guard, const char *resource, int64_t to,
                                 const char *writer, pawl_error *error) {
    int code = check_name(guard, "resource", resource, error);
    if (!code) code = check_writer(writer, guard->url->redacted, error);
    if (code) return code;
    if (to < 1 || (uint64_t)to > TOKEN_MAX)
        return error_set(error, PAWL_EINVALID, guard->url->redacted,
                         "a token must be from 1 to %" PRIu64 ", not %" PRId64, TOKEN_MAX, to);
    code = check_handle(guard, error);
    if (code) return code;

    struct guard_target target = make_target(guard, resource);
    struct guard_request request = {.intent = GUARD_RESET,
                                    .fence = {.lock = "", .token = to},
                                    .writer = writer ? writer : guard->writer};
    code = apply_reset(guard, &target, &request, error);
    if (code == PAWL_GNORECORD) set_no_record_error(guard, resource, error);
    return code;
}

PAWL_EXPORT int pawl_guard_get(pawl_guard *guard, const char *resource,
                               pawl_guard_record **ret_record, pawl_error *error) {
    int code = check_name(guard, "resource", resource, error);
    if (code) return code;
    code = check_handle(guard, error);
    if (code) return code;
    struct guard_target target = make_target(guard, resource);
    code = guard->ops->read(guard->store, &target, ret_record, error);
    if (code == PAWL_GNORECORD) set_no_record_error(guard, resource, error);
    return code;
}

PAWL_EXPORT int pawl_guard_install(pawl_guard *guard, pawl_error *error) {
    int code = check_handle(guard, error);
    if (code || !guard->ops->install) return code;
    return guard->ops->install(guard->store, clock_after_ms(clock_now_ns(), guard->wait_ms), error);
}

PAWL_EXPORT const char *pawl_guard_rule_name(int rule) {
    return guard_rule_name(rule);
}

PAWL_EXPORT void pawl_guard_free(pawl_guard_record *record) {
    free(record);
}

PAWL_EXPORT int pawl_guard_protect(pawl_guard *guard, const pawl_protection *protection,
                                   pawl_error *error) {
    if (!guard->ops->protect)
        return error_set(error, PAWL_EUNSUPPORTED, guard->url->redacted,
                         "tables can be protected only on postgresql:");

    int code = check_handle(guard, error);
    if (code) return code;

    return guard->ops->protect(guard->store, protection,
                               clock_after_ms(clock_now_ns(), guard->wait_ms), error);
}

PAWL_EXPORT int pawl_guard_set_access(pawl_guard *guard, const char *role, int allow,
                                      pawl_error *error) {
    if (!guard->ops->set_access)
        return error_set(error, PAWL_EUNSUPPORTED, guard->url->redacted,
                         "guard access can be granted and revoked only on postgresql:");
    if (!role || !*role)
        return error_set(error, PAWL_EINVALID, guard->url->redacted, "the role is empty");

    int code = check_handle(guard, error);
    if (code) return code;

    int64_t deadline_ns = clock_after_ms(clock_now_ns(), guard->wait_ms);
    return guard->ops->set_access(guard->store, role, allow != 0, deadline_ns, error);
}

PAWL_EXPORT const char *pawl_guard_install_script(pawl_guard *guard) {
    return guard->ops->install_script;
}
