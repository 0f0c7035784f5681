/* Latency samples, simple statistics and resource usage for benchmarks. */
#ifndef PAWL_BENCH_MEASURE_H
#define PAWL_BENCH_MEASURE_H
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

struct samples {
    int64_t *ns;
    size_t n;
    size_t size;
};

void samples_add(struct samples *samples, int64_t ns);
void samples_free(struct samples *samples);

/* Sorts the samples and returns a quantile (0.5 is the median) in microseconds, or 0 if there are
 * no samples. */
double samples_us(struct samples *samples, double quantile);

/* Returns the median of at most 64 values, or 0 if n is 0. */
double median(const double *values, int n);

/* Returns (maximum - minimum) / median as a percentage. */
double spread_percent(const double *values, int n);

struct noise {
    double available_cpu_percent; /* CPU share obtained by one spinning thread per core */
    double stall_ms;              /* longest time that a spinning thread was descheduled */
    double load;                  /* load average of the last minute */
};

/* Measures how busy the machine is. Blocks for 0.2 s. */
struct noise noise_probe(void);

int64_t cpu_ns(void);       /* CPU time used by all threads of this process */
long anonymous_bytes(void); /* resident memory, excluding mapped files */

/* Returns the highest number of TCP connections that this process has to one address and port. */
int count_connections_per_server(void);

/* Returns the CPU time of a process and its descendants, including those that have exited. */
int64_t process_tree_cpu_ns(pid_t pid);
#endif
