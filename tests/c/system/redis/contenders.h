/* Starts processes that contend for one lock, and records the order of their grants. */
#ifndef PAWL_TESTS_SYSTEM_REDIS_CONTENDERS_H
#define PAWL_TESTS_SYSTEM_REDIS_CONTENDERS_H
#include "pawl.h"
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#define MAX_CONTENDERS 1500

struct contender {
    atomic_llong granted_ns; /* 0 until the lock is acquired. */
    atomic_llong token;
    atomic_int order; /* The position in the order of grants, from 1. */
    atomic_int code;  /* The result of the last acquire or release. */
    atomic_int releases;
    pid_t pid; /* 0 after the process has been reaped. */
};

/* This struct is in shared memory. */
struct contenders {
    atomic_int grants;
    atomic_int holders;
    atomic_int overlaps;
    int n;
    int fd;
    struct contender member[MAX_CONTENDERS];
};

struct contender_options {
    const char *url;
    const char *name;
    int64_t ttl_ms;
    int64_t hold_ms;
    int turns;   /* Acquisitions per thread. The default is 1. */
    int threads; /* Threads that share the process's client. The default is 1. */
};

/* Call this first in main(). Contenders re-execute the test program and exit in this function. */
void contenders_main(int argc, char **argv);
struct contenders *contenders_new(void);
/* Starts a process that acquires the lock. Returns the index of its first thread. */
int contenders_add(struct contenders *group, const struct contender_options *options);
/* Waits until there have been n grants. Returns false on timeout. */
bool contenders_await_grants(struct contenders *group, int n, int timeout_ms);
void contenders_kill(struct contenders *group, int i, int signal);
/* Kills the remaining processes and frees the group. */
void contenders_free(struct contenders *group);
#endif
