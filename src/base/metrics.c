#include "base/metrics.h"
#include "base/text.h"
#include "base/utf8.h"
#include "os/fs.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const int64_t limits_us[METRICS_BUCKETS] = {1000,      10000,      100000,     500000,
                                                   1000000,   5000000,    10000000,   60000000,
                                                   300000000, 1800000000, 7200000000, 86400000000};
static const char *const results[METRICS_RESULTS] = {
    "granted", "busy",    "timeout",     "cancelled", "lost",     "unreachable", "denied",
    "unsafe",  "invalid", "unsupported", "internal",  "overload", "deadlock",    "ticket"};
static const char *const reasons[METRICS_REASONS] = {"expired", "revoked", "session", "max_hold",
                                                     "supervisor"};

/* --- classes --- */

void metrics_class_name(const char *lock, char ret[METRICS_CLASS_NAME]) {
    if (fs_is_path(lock)) lock = strrchr(lock, '/') + 1;
    size_t n = strcspn(lock, ":/#");
    if (n == 0) {
        lock = METRICS_OTHER;
        n = strlen(lock);
    }
    if (n >= METRICS_CLASS_NAME) n = METRICS_CLASS_NAME - 1;
    while (n > 0 && utf8_is_continuation(lock[n]))
        n--;
    memcpy(ret, lock, n);
    ret[n] = 0;
}

static uint32_t hash_of(const char *text) {
    uint32_t hash = 2166136261u;
    for (; *text; text++)
        hash = (hash ^ (unsigned char)*text) * 16777619u;
    return hash;
}

static struct metrics_class *find_class(struct metrics *metrics, const char *name, uint32_t hash) {
    int n = atomic_load_explicit(&metrics->n_classes, memory_order_acquire);
    for (int i = 0; i < n; i++)
        if (metrics->classes[i].hash == hash && strcmp(metrics->classes[i].name, name) == 0)
            return &metrics->classes[i];
    return NULL;
}

/* The last slot is reserved for "other", unless a lock with that name has already created it. */
static struct metrics_class *add_class(struct metrics *metrics, const char *name) {
    int n = atomic_load(&metrics->n_classes);
    if (n >= METRICS_CLASSES) name = METRICS_OTHER;
    struct metrics_class *class = find_class(metrics, name, hash_of(name));
    if (class) return class;
    class = &metrics->classes[n];
    snprintf(class->name, sizeof class->name, "%s", name);
    class->hash = hash_of(name);
    atomic_store_explicit(&metrics->n_classes, n + 1, memory_order_release);
    return class;
}

static struct metrics_class *class_by_name(struct metrics *metrics, const char *name) {
    struct metrics_class *class = find_class(metrics, name, hash_of(name));
    /* A full table never changes, so the mutex is not needed. */
    if (!class && atomic_load(&metrics->n_classes) > METRICS_CLASSES)
        class = find_class(metrics, METRICS_OTHER, hash_of(METRICS_OTHER));
    if (class) return class;

    pthread_mutex_lock(&metrics->mutex);
    class = find_class(metrics, name, hash_of(name));
    if (!class) class = add_class(metrics, name);
    pthread_mutex_unlock(&metrics->mutex);
    return class;
}

struct metrics_class *metrics_class(struct metrics *metrics, const char *lock) {
    char name[METRICS_CLASS_NAME];
    metrics_class_name(lock, name);
    return class_by_name(metrics, name);
}

/* --- counting --- */

static void counter_add(_Atomic uint64_t *counter, uint64_t n) {
    atomic_fetch_add_explicit(counter, n, memory_order_relaxed);
}

void metrics_observe(struct metrics_histogram *histogram, int64_t us) {
    int i = 0;
    if (us < 0) us = 0;
    while (i < METRICS_BUCKETS && us > limits_us[i])
        i++;
    if (i < METRICS_BUCKETS) counter_add(&histogram->bucket[i], 1);
    counter_add(&histogram->sum_us, (uint64_t)us);
    counter_add(&histogram->count, 1);
}

void metrics_acquired(struct metrics_class *class, int result) {
    int index = result >= 0 && result <= PAWL_EOVERLOAD ? result : PAWL_EINTERNAL;
    if (result == PAWL_EDEADLOCK) index = METRICS_DEADLOCK;
    if (result == PAWL_ETICKET) index = METRICS_TICKET;
    counter_add(&class->acquire[index], 1);
}

void metrics_lost(struct metrics_class *class, int reason) {
    counter_add(&class->lost[reason >= 0 && reason < METRICS_REASONS ? reason : PAWL_LOST_EXPIRED],
                1);
}

/* --- formatting --- */

void metrics_label(struct text *out, const char *metric, const char *suffix, const char *key,
                   const char *value) {
    text_printf(out, "%s%s{%s=\"", metric, suffix, key);
    for (; *value; value++) {
        if (*value == '\\' || *value == '"') text_add_char(out, '\\');
        if (*value == '\n')
            text_add(out, "\\n");
        else
            text_add_char(out, *value);
    }
    text_add_char(out, '"');
}

static void write_header(struct text *out, const char *metric, const char *type, const char *help) {
    text_printf(out, "# HELP %s %s\n# TYPE %s %s\n", metric, help, metric, type);
}

/* Writes up to 6 decimals. Avoids %f, which would use the locale's decimal separator. */
static void write_seconds(struct text *out, int64_t us, int decimals) {
    uint64_t size = us < 0 ? -(uint64_t)us : (uint64_t)us;
    uint64_t part = size % 1000000;
    for (int i = decimals; i < 6; i++)
        part /= 10;
    text_printf(out, "%s%" PRIu64, us < 0 ? "-" : "", size / 1000000);
    if (decimals) text_printf(out, ".%0*" PRIu64, decimals, part);
}

static void write_value(struct text *out, int64_t us) {
    text_add(out, "} ");
    write_seconds(out, us, 6);
    text_add_char(out, '\n');
}

/* Returns the number of decimals needed to write the value exactly. */
static int decimals_needed(int64_t us) {
    int decimals = 6;
    while (decimals > 0 && us % 10 == 0) {
        us /= 10;
        decimals--;
    }
    return decimals;
}

static void write_histogram(struct text *out, const char *metric, const char *class,
                            const struct metrics_histogram *histogram) {
    uint64_t cumulative = 0;
    uint64_t count = histogram->count;
    if (!count) return;

    for (int i = 0; i < METRICS_BUCKETS; i++) {
        cumulative += histogram->bucket[i];
        metrics_label(out, metric, "_bucket", "class", class);
        text_add(out, ",le=\"");
        write_seconds(out, limits_us[i], decimals_needed(limits_us[i]));
        text_printf(out, "\"} %" PRIu64 "\n", cumulative < count ? cumulative : count);
    }

    metrics_label(out, metric, "_bucket", "class", class);
    text_printf(out, ",le=\"+Inf\"} %" PRIu64 "\n", count);
    metrics_label(out, metric, "_sum", "class", class);
    write_value(out, (int64_t)histogram->sum_us);
    metrics_label(out, metric, "_count", "class", class);
    text_printf(out, "} %" PRIu64 "\n", count);
}

#define FOR_EACH_CLASS(metrics, class)                                                             \
    for (struct metrics_class *class = (metrics)->classes,                                         \
                              *class##_end = class + atomic_load(&(metrics)->n_classes);           \
         class < class##_end; class ++)

static void write_counters(struct metrics *metrics, struct text *out) {
    write_header(out, "pawl_lock_acquisition_duration_seconds", "histogram",
                 "Time from requesting a lock to acquiring it.");
    FOR_EACH_CLASS(metrics, class) {
        write_histogram(out, "pawl_lock_acquisition_duration_seconds", class->name,
                        &class->acquisition);
    }
    write_header(out, "pawl_lock_held_duration_seconds", "histogram",
                 "Time from acquiring a lock to releasing or losing it.");
    FOR_EACH_CLASS(metrics, class) {
        write_histogram(out, "pawl_lock_held_duration_seconds", class->name, &class->held);
    }
    write_header(out, "pawl_acquire_total", "counter", "Attempts to acquire a lock, by result.");
    FOR_EACH_CLASS(metrics, class) {
        /* Write zero counters too, or Prometheus's increase() would miss the first event. */
        for (int i = 0; i < METRICS_RESULTS; i++) {
            metrics_label(out, "pawl_acquire_total", "", "class", class->name);
            text_printf(out, ",result=\"%s\"} %" PRIu64 "\n", results[i],
                        (uint64_t)class->acquire[i]);
        }
    }

    write_header(out, "pawl_lost_total", "counter", "Locks that were lost while held.");
    FOR_EACH_CLASS(metrics, class) {
        for (int i = 0; i < METRICS_REASONS; i++) {
            metrics_label(out, "pawl_lost_total", "", "class", class->name);
            text_printf(out, ",reason=\"%s\"} %" PRIu64 "\n", reasons[i], (uint64_t)class->lost[i]);
        }
    }

    write_header(out, "pawl_renewal_failures_total", "counter",
                 "Times that the renewals of a held lock started to fail or were overdue.");
    FOR_EACH_CLASS(metrics, class) {
        metrics_label(out, "pawl_renewal_failures_total", "", "class", class->name);
        text_printf(out, "} %" PRIu64 "\n", (uint64_t)class->renewal_failures);
    }

    write_header(out, "pawl_stale_rejections_total", "counter",
                 "Writes that a fence rejected because of a stale token.");
    FOR_EACH_CLASS(metrics, class) {
        metrics_label(out, "pawl_stale_rejections_total", "", "class", class->name);
        text_printf(out, "} %" PRIu64 "\n", (uint64_t)class->stale);
    }
}

static void write_gauges(struct metrics *metrics, struct text *out) {
    write_header(out, "pawl_lock_waiters", "gauge", "Locks that this process is waiting for.");
    FOR_EACH_CLASS(metrics, class) {
        metrics_label(out, "pawl_lock_waiters", "", "class", class->name);
        text_printf(out, "} %" PRId64 "\n", (int64_t)class->waiters);
    }

    write_header(out, "pawl_locks_held", "gauge", "Locks that this process holds now.");
    FOR_EACH_CLASS(metrics, class) {
        metrics_label(out, "pawl_locks_held", "", "class", class->name);
        text_printf(out, "} %" PRId64 "\n", (int64_t)class->locks_held);
    }

    write_header(out, "pawl_renewal_lag_seconds", "gauge",
                 "Delay of the most recent renewal attempt.");
    FOR_EACH_CLASS(metrics, class) {
        metrics_label(out, "pawl_renewal_lag_seconds", "", "class", class->name);
        write_value(out, class->renewal_lag_us);
    }
}

void metrics_write(struct metrics *metrics, bool gauges, struct text *out) {
    write_counters(metrics, out);
    if (gauges) write_gauges(metrics, out);
}

/* --- parsing --- */

/* Reads and unescapes the value of the label `key`, and advances *cursor past it. */
static bool read_label(const char **cursor, const char *key, char *ret, size_t size) {
    size_t n = strlen(key);
    size_t used = 0;
    const char *next = *cursor + (**cursor == '{' || **cursor == ',');
    if (strncmp(next, key, n) != 0 || next[n] != '=' || next[n + 1] != '"') return false;

    for (next += n + 2; *next != '"'; next++) {
        bool escaped = *next == '\\';
        next += escaped;
        if (!*next || used + 1 >= size) return false;
        ret[used++] = escaped && *next == 'n' ? '\n' : *next;
    }

    ret[used] = 0;
    *cursor = next + 1;
    return true;
}

static bool read_number(const char *cursor, double *ret) {
    char *end;
    if (strncmp(cursor, "} ", 2) != 0) return false;
    *ret = strtod(cursor + 2, &end);
    return (*end == 0 || *end == '\n') && *ret >= 0 && *ret < 1e15;
}

static bool read_histogram(struct metrics_histogram *histogram, const char *part,
                           const char *cursor) {
    char le[32];
    double n;
    double limit;
    if (strcmp(part, "bucket") == 0) {
        if (!read_label(&cursor, "le", le, sizeof le) || !read_number(cursor, &n)) return false;
        limit = strtod(le, NULL) * 1e6;
        for (int i = 0; i < METRICS_BUCKETS; i++) {
            if (limit != (double)limits_us[i]) continue;
            histogram->bucket[i] += (uint64_t)n;
            /* Buckets are cumulative in the text format, but not in memory. */
            if (i + 1 < METRICS_BUCKETS) histogram->bucket[i + 1] -= (uint64_t)n;
        }
        return true;
    }

    if (!read_number(cursor, &n)) return false;
    if (strcmp(part, "sum") == 0)
        counter_add(&histogram->sum_us, (uint64_t)(n * 1e6 + 0.5));
    else
        counter_add(&histogram->count, (uint64_t)n);
    return true;
}

static bool read_labeled_counter(_Atomic uint64_t *counters, int n, const char *const names[],
                                 const char *key, const char *cursor) {
    char value[32];
    double number;
    if (!read_label(&cursor, key, value, sizeof value) || !read_number(cursor, &number))
        return false;
    for (int i = 0; i < n; i++)
        if (strcmp(names[i], value) == 0) counter_add(&counters[i], (uint64_t)number);
    return true;
}

static bool is_sample_of(const char *line, const char *metric) {
    size_t length = strlen(metric);
    return strncmp(line, metric, length) == 0 && line[length] == '{';
}

bool metrics_read(struct metrics *metrics, const char *line) {
    static const char *const histograms[] = {"pawl_lock_acquisition_duration_seconds",
                                             "pawl_lock_held_duration_seconds"};
    char name[METRICS_CLASS_NAME];
    double n;
    const char *cursor = strchr(line, '{');
    if (!cursor) return false;

    size_t length = (size_t)(cursor - line);
    const char *labels = cursor;
    if (!read_label(&cursor, "class", name, sizeof name)) return false;

    struct metrics_class *class = class_by_name(metrics, name);
    for (int i = 0; i < 2; i++) {
        size_t stem = strlen(histograms[i]);
        char part[8] = "";
        if (length <= stem + 1 || strncmp(line, histograms[i], stem) != 0 ||
            length - stem - 1 >= sizeof part)
            continue;
        memcpy(part, line + stem + 1, (size_t)(labels - line) - stem - 1);
        return read_histogram(i ? &class->held : &class->acquisition, part, cursor);
    }

    if (is_sample_of(line, "pawl_acquire_total"))
        return read_labeled_counter(class->acquire, METRICS_RESULTS, results, "result", cursor);
    if (is_sample_of(line, "pawl_lost_total"))
        return read_labeled_counter(class->lost, METRICS_REASONS, reasons, "reason", cursor);
    if (!read_number(cursor, &n)) return false;

    if (is_sample_of(line, "pawl_stale_rejections_total"))
        counter_add(&class->stale, (uint64_t)n);
    else if (is_sample_of(line, "pawl_renewal_failures_total"))
        counter_add(&class->renewal_failures, (uint64_t)n);
    else
        return false;
    return true;
}
