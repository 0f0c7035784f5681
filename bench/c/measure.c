#include "bench/c/measure.h"
#include "os/clock.h"
#include <dirent.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { MAX_VALUES = 64 };

void samples_add(struct samples *samples, int64_t ns) {
    if (samples->n == samples->size) {
        samples->size = samples->size ? samples->size * 2 : 1024;
        samples->ns = reallocarray(samples->ns, samples->size, sizeof *samples->ns);
        if (!samples->ns) abort();
    }
    samples->ns[samples->n++] = ns;
}

void samples_free(struct samples *samples) {
    free(samples->ns);
    *samples = (struct samples){0};
}

static int compare_ns(const void *x, const void *y) {
    const int64_t *a = x;
    const int64_t *b = y;
    return (*a > *b) - (*a < *b);
}

double samples_us(struct samples *samples, double quantile) {
    if (!samples->n) return 0;
    qsort(samples->ns, samples->n, sizeof *samples->ns, compare_ns);
    size_t i = (size_t)(quantile * (double)samples->n);
    return (double)samples->ns[i < samples->n ? i : samples->n - 1] / 1e3;
}

static int compare_double(const void *x, const void *y) {
    const double *a = x;
    const double *b = y;
    return (*a > *b) - (*a < *b);
}

static int copy_sorted(const double *values, int n, double ret[MAX_VALUES]) {
    if (n > MAX_VALUES) n = MAX_VALUES;
    if (n > 0) memcpy(ret, values, (size_t)n * sizeof *ret);
    qsort(ret, (size_t)n, sizeof *ret, compare_double);
    return n;
}

double median(const double *values, int n) {
    double sorted[MAX_VALUES];
    n = copy_sorted(values, n, sorted);
    if (n < 1) return 0;
    return n % 2 ? sorted[n / 2] : (sorted[n / 2 - 1] + sorted[n / 2]) / 2;
}

double spread_percent(const double *values, int n) {
    double sorted[MAX_VALUES];
    n = copy_sorted(values, n, sorted);
    double middle = median(values, n);
    return n && middle > 0 ? (sorted[n - 1] - sorted[0]) / middle * 100 : 0;
}

static int64_t cpu_time_ns(int scope) {
    struct rusage usage;
    getrusage(scope, &usage);
    return (usage.ru_utime.tv_sec + usage.ru_stime.tv_sec) * NS_PER_S +
           (usage.ru_utime.tv_usec + usage.ru_stime.tv_usec) * 1000;
}

int64_t cpu_ns(void) {
    return cpu_time_ns(RUSAGE_SELF);
}

struct spinner {
    pthread_t thread;
    int64_t deadline;
    int64_t max_stall_ns;
    int64_t cpu;
};

static void *spin(void *data) {
    struct spinner *spinner = data;
    for (int64_t now = clock_now_ns(), next; now < spinner->deadline; now = next) {
        next = clock_now_ns();
        if (next - now > spinner->max_stall_ns) spinner->max_stall_ns = next - now;
    }
    spinner->cpu = cpu_time_ns(RUSAGE_THREAD);
    return NULL;
}

struct noise noise_probe(void) {
    enum { MAX_THREADS = 64 };
    struct spinner spinners[MAX_THREADS] = {0};
    struct noise noise = {0};
    int n = (int)sysconf(_SC_NPROCESSORS_ONLN);
    int started = 0;
    if (n > MAX_THREADS) n = MAX_THREADS;

    int64_t begin = clock_now_ns();
    int64_t max_stall_ns = 0;
    int64_t cpu = 0;
    for (; started < n; started++) {
        spinners[started].deadline = begin + 200 * NS_PER_MS;
        if (pthread_create(&spinners[started].thread, NULL, spin, &spinners[started])) break;
    }

    for (int i = 0; i < started; i++) {
        pthread_join(spinners[i].thread, NULL);
        cpu += spinners[i].cpu;
        if (spinners[i].max_stall_ns > max_stall_ns) max_stall_ns = spinners[i].max_stall_ns;
    }

    noise.available_cpu_percent =
        started ? 100.0 * (double)cpu / (double)(clock_now_ns() - begin) / started : 0;
    noise.stall_ms = (double)max_stall_ns / 1e6;
    getloadavg(&noise.load, 1);
    return noise;
}

long anonymous_bytes(void) {
    long size;
    long pages;
    long file_pages;
    FILE *file = fopen("/proc/self/statm", "re");
    if (!file) return 0;

    if (fscanf(file, "%ld %ld %ld", &size, &pages, &file_pages) != 3) pages = file_pages = 0;
    fclose(file);
    return (pages - file_pages) * sysconf(_SC_PAGESIZE);
}

int count_connections_per_server(void) {
    enum { MAX_CONNECTIONS = 1024 };
    struct sockaddr_storage peers[MAX_CONNECTIONS];
    DIR *dir = opendir("/proc/self/fd");
    int n = 0;
    int highest = 0;

    for (struct dirent *entry; dir && n < MAX_CONNECTIONS && (entry = readdir(dir));) {
        struct sockaddr_storage peer = {0};
        socklen_t size = sizeof peer;
        int fd = atoi(entry->d_name);
        if (fd <= STDERR_FILENO || getpeername(fd, (struct sockaddr *)&peer, &size)) continue;
        if (peer.ss_family == AF_UNIX) continue;

        int same = 0;
        peers[n++] = peer;
        for (int i = 0; i < n; i++)
            same += memcmp(&peers[i], &peer, size) == 0;
        if (same > highest) highest = same;
    }
    if (dir) closedir(dir);
    return highest;
}

/* Reads the fields cutime and cstime of proc_pid_stat(5). */
static int64_t exited_children_cpu_ns(pid_t pid) {
    char path[64];
    long user_ticks;
    long system_ticks;
    snprintf(path, sizeof path, "/proc/%d/stat", (int)pid);
    FILE *file = fopen(path, "re");
    if (!file) return 0;

    int fields = fscanf(file, "%*[^)]) %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %*s %ld %ld",
                        &user_ticks, &system_ticks);
    fclose(file);
    return fields == 2 ? (user_ticks + system_ticks) * NS_PER_S / sysconf(_SC_CLK_TCK) : 0;
}

int64_t process_tree_cpu_ns(pid_t pid) {
    clockid_t clock;
    struct timespec used;
    if (clock_getcpuclockid(pid, &clock) || clock_gettime(clock, &used)) return 0;
    int64_t total = used.tv_sec * NS_PER_S + used.tv_nsec + exited_children_cpu_ns(pid);

    char path[64];
    snprintf(path, sizeof path, "/proc/%d/task/%d/children", (int)pid, (int)pid);
    FILE *children = fopen(path, "re");
    for (int child; children && fscanf(children, "%d", &child) == 1;)
        total += process_tree_cpu_ns(child);
    if (children) fclose(children);
    return total;
}
