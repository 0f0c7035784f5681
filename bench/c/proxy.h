/* A TCP proxy that emulates distance. The proxy of tests/harness is too slow and too imprecise for
 * a benchmark.
 *
 * It delays only the requests, which needs one timer per round trip and so halves the error.
 * Bandwidth is not limited, so pipelined requests overlap as they do on a real network. */
#ifndef PAWL_BENCH_PROXY_H
#define PAWL_BENCH_PROXY_H
#include <stdint.h>

/* Forwards to 127.0.0.1:port in a new thread, until the process ends. Returns the port on which it
 * listens, or exits on failure. */
int proxy_start(int port, int64_t rtt_ns);
#endif
