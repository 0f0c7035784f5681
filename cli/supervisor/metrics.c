/* Implements --metrics-dir for the textfile collector of the Prometheus node exporter.
 *
 * Each lock class has a file DIR/pawl_CLASS.prom, whose counters accumulate across runs. The file
 * is replaced atomically and keeps its mode. A new file is world-readable, because the exporter
 * runs as another user. Errors cause a warning and never fail the run. */
#include "base/metrics.h"
#include "base/text.h"
#include "base/url.h"
#include "cli/supervisor/state.h"
#include "os/clock.h"
#include "os/posix/fs.h"
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

enum { LOCK_TRIES = 100, LOCK_RETRY_MS = 10, FILE_NAME_SIZE = 3 * METRICS_CLASS_NAME + 16 };

/* These gauges describe the last run. They follow the counters in the file. */
static const struct gauge {
    const char *name;
    const char *help;
} gauges[] = {
    {"pawl_run_last_end_timestamp_seconds", "When the last command under the lock ended."},
    {"pawl_run_last_success_timestamp_seconds",
     "When a command last exited with status 0 or found its period done, or 0 if none has."},
    {"pawl_run_last_exit_code", "The exit code of pawl run after the last command."},
    {"pawl_run_last_duration_seconds", "How long the last command held the lock."}};
enum { LAST_END, LAST_SUCCESS, LAST_CODE, LAST_DURATION, N_GAUGES };

struct metrics_file {
    struct metrics counters;
    double gauge[N_GAUGES];
    bool has_run;
    char class[METRICS_CLASS_NAME];
    char file[FILE_NAME_SIZE];
};

void metrics_check_dir(struct run_options *options) {
    const char *dir = options->metrics_dir;
    if (!dir) return;

    int fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd >= 0) close(fd);
    if (fd >= 0 && access(dir, W_OK) == 0) return;

    log_warning(options->name, "cannot write metrics into %s: %s; this run is not counted", dir,
                strerror(errno));
    options->metrics_dir = NULL;
}

/* --- reading the previous metrics --- */

static void set_file_name(struct metrics_file *metrics) {
    char escaped[3 * METRICS_CLASS_NAME] = "";
    url_escape(escaped, sizeof escaped, metrics->class, strlen(metrics->class), "._-");
    snprintf(metrics->file, sizeof metrics->file, "pawl_%s.prom", escaped);
}

static int count_classes(const char *path) {
    DIR *listing = opendir(path);
    if (!listing) return 0;

    int count = 0;
    for (const struct dirent *entry; (entry = readdir(listing));)
        count += strncmp(entry->d_name, "pawl_", 5) == 0 && strstr(entry->d_name, ".prom") != NULL;
    closedir(listing);
    return count;
}

/* Selects the file for a lock. Once the class limit is reached, new classes count as "other". */
static void choose_file(int dir, const struct run_options *options, struct metrics_file *metrics) {
    metrics_class_name(options->name, metrics->class);
    set_file_name(metrics);
    if (faccessat(dir, metrics->file, F_OK, 0) == 0) return;
    if (count_classes(options->metrics_dir) < METRICS_CLASSES) return;

    snprintf(metrics->class, sizeof metrics->class, METRICS_OTHER);
    set_file_name(metrics);
}

/* Returns -1 if there is no previous file, or if its content and mode cannot be trusted. */
static int open_previous(int dir, const char *name) {
    struct stat dir_status, status;
    int fd = openat(dir, name, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (fd < 0) return -1;

    if (fstat(dir, &dir_status) == 0 && fstat(fd, &status) == 0 &&
        fs_check_file("metrics file", ".", name, &dir_status, &status, NULL) == PAWL_OK)
        return fd;
    close(fd);
    return -1;
}

static bool set_access(int dir, const char *name, int fd) {
    int previous = open_previous(dir, name);
    if (previous < 0) return fchmod(fd, 0644) == 0;

    bool copied = fs_copy_access(previous, fd);
    close(previous);
    return copied;
}

static void read_metrics(int dir, struct metrics_file *metrics) {
    char line[512], *value;
    int fd = open_previous(dir, metrics->file);
    FILE *file = fd < 0 ? NULL : fdopen(fd, "r");

    while (file && fgets(line, sizeof line, file)) {
        if (metrics_read(&metrics->counters, line) || !(value = strstr(line, "\"} "))) continue;
        for (int i = 0; i < N_GAUGES; i++) {
            size_t n = strlen(gauges[i].name);
            if (strncmp(line, gauges[i].name, n) != 0 || line[n] != '{') continue;
            metrics->gauge[i] = strtod(value + 3, NULL);
            metrics->has_run = true;
        }
    }

    if (file)
        fclose(file);
    else if (fd >= 0)
        close(fd);
}

/* --- adding a run --- */

static void add_run(struct metrics_file *metrics, const struct run_result *result, int exit_code) {
    struct metrics_class *class = metrics_class(&metrics->counters, metrics->class);
    bool granted = result->granted;
    if (result->outcome == OUTCOME_NOT_ACQUIRED &&
        result->code >= PAWL_ESTALE) { /* --seal was refused */
        granted = true;
        class->stale += result->code == PAWL_ESTALE;
    }

    if (!granted) {
        int code = result->outcome == OUTCOME_CANCELLED ? PAWL_ECANCELLED : result->code;
        metrics_acquired(class, code ? code : PAWL_EINTERNAL);
        return;
    }

    metrics_acquired(class, PAWL_OK);
    class->renewal_failures += (uint64_t)result->renewal_failures;
    metrics_observe(&class->acquisition, result->waited_ms * 1000);
    metrics_observe(&class->held, result->held_ms * 1000);
    if (result->outcome == OUTCOME_LOST ||
        (result->outcome == OUTCOME_RAN && result->code == PAWL_ELOST))
        metrics_lost(class, result->lost_reason);

    double now = (double)(clock_wall_us() / 1000) / 1000;
    if (result->outcome == OUTCOME_DONE) {
        /* A period that is already done counts as a success. Otherwise every host that does not run
         * the job would raise an alert. */
        metrics->has_run = true;
        metrics->gauge[LAST_SUCCESS] = now;
    }
    if (result->outcome != OUTCOME_RAN && result->outcome != OUTCOME_LOST) return;

    metrics->has_run = true;
    metrics->gauge[LAST_END] = now;
    metrics->gauge[LAST_CODE] = exit_code;
    metrics->gauge[LAST_DURATION] = (double)result->held_ms / 1000;
    if (exit_code == 0) metrics->gauge[LAST_SUCCESS] = now;
}

/* --- writing the metrics --- */

static void write_gauges(const struct metrics_file *metrics, struct text *out) {
    for (int i = 0; i < N_GAUGES && metrics->has_run; i++) {
        text_printf(out, "# HELP %s %s\n# TYPE %s gauge\n", gauges[i].name, gauges[i].help,
                    gauges[i].name);
        metrics_label(out, gauges[i].name, "", "class", metrics->class);
        text_printf(out, "} %.3f\n", metrics->gauge[i]);
    }
}

/* Replaces the file atomically. Returns 0 or an errno. */
static int write_metrics(int dir, struct metrics_file *metrics) {
    char temp_name[48] = ".pawl";
    int error = 0;
    fs_append_random(temp_name, sizeof temp_name);
    int fd = openat(dir, temp_name, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0600);
    FILE *file = fd < 0 ? NULL : fdopen(fd, "w");
    if (!file) {
        error = errno;
        if (fd >= 0) {
            close(fd);
            unlinkat(dir, temp_name, 0);
        }
        return error;
    }

    struct text out = {0};
    metrics_write(&metrics->counters, false, &out);
    write_gauges(metrics, &out);
    char *text = text_finish(&out);
    if (!text || fputs(text, file) < 0 || fflush(file) || !set_access(dir, metrics->file, fd))
        error = errno;
    if (fclose(file) && !error) error = errno;
    free(text);

    if (!error && renameat(dir, temp_name, dir, metrics->file)) error = errno;
    if (error) unlinkat(dir, temp_name, 0);
    return error;
}

static int lock_directory(int dir) {
    for (int tries = 0; flock(dir, LOCK_EX | LOCK_NB); tries++) {
        if (errno != EWOULDBLOCK || tries == LOCK_TRIES) return errno;
        poll(NULL, 0, LOCK_RETRY_MS);
    }
    return 0;
}

void metrics_add_run(const struct run *run, const struct run_result *result, int exit_code) {
    const char *path = run->options.metrics_dir;
    if (!path || result->code == PAWL_EINVALID) return;

    int dir = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int error = dir < 0 ? errno : lock_directory(dir);
    struct metrics_file *metrics = error ? NULL : calloc(1, sizeof *metrics);
    if (!error && !metrics) error = ENOMEM;
    if (metrics) {
        pthread_mutex_init(&metrics->counters.mutex, NULL);
        choose_file(dir, &run->options, metrics);
        read_metrics(dir, metrics);
        add_run(metrics, result, exit_code);
        error = write_metrics(dir, metrics);
    }

    if (error)
        log_warning(run->options.name, "cannot write metrics into %s: %s", path, strerror(error));
    free(metrics);
    if (dir >= 0) close(dir);
}
