/* Detects a request for a lock that an ancestor process holds, which would deadlock.
 *
 * In `pawl run a -- pawl run a -- true`, the inner run would wait for the outer one, which waits
 * for its command. The service cannot detect that, because it sees two unrelated clients. So each
 * run passes its grants down in the environment. Only a backend knows which parts of a URL
 * select a lock, so whole URLs are compared, as in src/api/nesting.c.
 *
 * PAWL_ENCLOSING lists the enclosing grants, outermost first and separated by spaces:
 *
 *     TOKEN,MODE,PID,START,URL,NAME
 *
 * MODE is x (exclusive) or s (shared). PID and START are the supervisor's pid and start time. The
 * URL has no secrets, and an entry cannot be used to release the lock. Entries whose supervisor has
 * exited are ignored, because a daemon can outlive the run that started it. */
#include "base/url.h"
#include "cli/common/lock_name.h"
#include "cli/common/open.h"
#include "cli/supervisor/process_tree.h"
#include "cli/supervisor/state.h"
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

static char *canonical_file_url(const struct url *url) {
    char *dir = NULL, *canonical = NULL, real[PATH_MAX];
    if (asprintf(&dir, "%s%s", url->authority ? "/" : "", url->path) < 0) dir = NULL;
    if (dir && realpath(dir, real) && asprintf(&canonical, "file:%s", real) < 0) canonical = NULL;
    free(dir);
    return canonical;
}

/* Returns the URL in pawl's spelling and without secrets, or NULL if memory is exhausted. The path
 * of a lock directory is resolved, so file:/a/../b becomes file:/b. */
static char *canonical_url(const char *url) {
    struct url *parsed;
    if (url_parse(url, &parsed, NULL)) return display_url(url);

    bool is_file = strcmp(parsed->scheme, "file") == 0;
    char *canonical = is_file ? canonical_file_url(parsed) : strdup(parsed->redacted);
    url_free(parsed);
    return canonical ? canonical : display_url(url);
}

/* Appends the variables with which libpq completes a PostgreSQL URL: they select the database. */
static bool append_libpq_variables(const char *text, char *ret, size_t size) {
    struct url *url;
    if (strcmp(backend_of_url(text), "postgresql") != 0 || url_parse(text, &url, NULL)) return true;

    bool has_host = url->n_hosts > 0;
    bool has_port = has_host && url->hosts[0].port;
    bool has_database = url->authority && *url->path;
    const char *values[] = {
        has_host ? NULL : getenv("PGHOST"),
        has_port ? NULL : getenv("PGPORT"),
        has_database ? NULL : getenv("PGDATABASE"),
        has_database || getenv("PGDATABASE") ? NULL : getenv("PGUSER"),
        has_port && has_database ? NULL : getenv("PGSERVICE"),
        getenv("PGHOSTADDR"),
    };
    url_free(url);

    bool fits = true;
    for (size_t i = 0; i < sizeof values / sizeof *values && fits; i++)
        if (values[i])
            fits = url_escape(ret, size, "+", 1, "+") &&
                   url_escape(ret, size, values[i], strlen(values[i]), "/._-");
    return fits;
}

/* Formats "URL,NAME", with commas escaped in both parts. Returns false if it does not fit. */
static bool lock_identity(const struct run_options *options, int slot, int index, char *ret,
                          size_t size) {
    char path[PATH_MAX];
    const char *name = grant_name(options, slot, index, path);
    bool by_path = lock_name_is_file(&options->common, name);
    char *redacted = by_path ? strdup("file:") : canonical_url(options->common.url);
    *ret = 0;
    bool fits = redacted && url_escape(ret, size, redacted, strlen(redacted), ":/._-@") &&
                append_libpq_variables(options->common.url, ret, size) && strlen(ret) + 2 < size;
    if (fits) {
        strcat(ret, ",");
        fits = url_escape(ret, size, name, strlen(name), ":/._-@");
    }

    free(redacted);
    return fits;
}

enum { IDENTITY_SIZE = 8192 };

/* Finds the lock file for the identity "file:DIR,NAME" or "file:,PATH". */
static bool stat_lock_file(const char *identity, size_t length, struct stat *ret) {
    char text[IDENTITY_SIZE];
    struct url *url;
    snprintf(text, sizeof text, "%.*s", (int)length, identity);
    char *comma = strchr(text, ',');
    if (strncmp(text, "file:", 5) != 0 || !comma) return false;

    if (comma == text + 5)
        memmove(comma, comma + 1, strlen(comma));
    else if (strpbrk(comma, "/%"))
        return false; /* the file has an encoded name */
    else
        *comma = '/';

    if (url_parse(text, &url, NULL)) return false;

    bool found = stat(url->path, ret) == 0;
    url_free(url);
    return found;
}

static bool is_same_lock(const char *held, size_t length, const char *requested) {
    struct stat a, b;
    if (length == strlen(requested) && strncmp(held, requested, length) == 0) return true;

    return stat_lock_file(held, length, &a) && stat_lock_file(requested, strlen(requested), &b) &&
           a.st_dev == b.st_dev && a.st_ino == b.st_ino;
}

static bool entry_conflicts(const char *entry, size_t length, const char *identity, bool shared,
                            int64_t *ret_token) {
    int64_t token;
    char mode;
    int pid, used = 0;
    uint64_t start;
    int fields =
        sscanf(entry, "%" SCNd64 ",%c,%d,%" SCNu64 ",%n", &token, &mode, &pid, &start, &used);
    if (fields != 4 || !used) return false;

    if ((size_t)used > length || !is_same_lock(entry + used, length - (size_t)used, identity))
        return false;
    if (mode == 's' && shared) return false;

    struct process_info supervisor = process_inspect(pid);
    if (!supervisor.state || supervisor.start_ticks != start) return false;

    *ret_token = token;
    return true;
}

static bool ancestor_holds(const struct run_options *options, int slot, int index,
                           int64_t *ret_token) {
    char identity[IDENTITY_SIZE];
    const char *chain = getenv("PAWL_ENCLOSING");
    if (!chain || !*chain || !lock_identity(options, slot, index, identity, sizeof identity))
        return false;

    for (const char *entry = chain; *entry;) {
        size_t length = strcspn(entry, " ");
        if (entry_conflicts(entry, length, identity, options->shared, ret_token)) return true;
        entry += length + (entry[length] == ' ');
    }
    return false;
}

bool nested_conflict(const struct run_options *options, int64_t *ret_token) {
    for (int slot = 2; slot <= options->slots; slot++) {
        int64_t token;
        if (!ancestor_holds(options, slot, 0, &token)) return false;
    }

    for (int i = 0; i < grant_count_names(options); i++)
        if (ancestor_holds(options, 1, i, ret_token)) return true;
    return false;
}

/* A nested reader queues behind a waiting writer, and that writer waits for the outer reader. An
 * unlimited wait could thus deadlock, so it is limited to one ttl. */
static void limit_wait_of_reader(struct run_options *options) {
    struct run_options as_writer = *options;
    int64_t token;

    as_writer.shared = false;
    if (options->wait_ms == PAWL_FOREVER && nested_conflict(&as_writer, &token))
        options->wait_ms = options->common.ttl_ms;
}

int nested_check(struct run_options *options) {
    int64_t token;
    if (options->ticket) return 0; /* an adoption does not wait */
    if (options->shared) limit_wait_of_reader(options);
    if (!nested_conflict(options, &token)) return 0;

    const char *what = options->also.count ? "one of these locks" : "this lock";
    if (options->slots > 1) what = "every slot of this lock";
    return log_error(EXIT_FAILED, options->name,
                     "this process already runs under %s (token %lld, see PAWL_ENCLOSING), so "
                     "waiting for it would deadlock",
                     what, (long long)token);
}

char *nested_chain(const struct run_options *options, pid_t supervisor,
                   const struct run_result *result) {
    char *chain = NULL;
    size_t length;
    FILE *out = open_memstream(&chain, &length);
    if (!out) return NULL;

    const char *outer = getenv("PAWL_ENCLOSING");
    if (outer && *outer) fprintf(out, "%s ", outer);

    uint64_t start = process_inspect(supervisor).start_ticks;
    for (int i = 0; i < grant_count_names(options); i++) {
        char identity[IDENTITY_SIZE];
        if (!lock_identity(options, result->slot, i, identity, sizeof identity)) *identity = 0;
        fprintf(out, "%s%" PRId64 ",%c,%d,%" PRIu64 ",%s", i ? " " : "", grant_token(result, i),
                options->shared ? 's' : 'x', (int)supervisor, start, identity);
    }

    if (fclose(out) == 0) return chain;
    free(chain);
    return NULL;
}
