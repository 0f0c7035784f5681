#include "os/process.h"
#include "os/posix/layer.h"
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>
#ifndef __APPLE__
#include <sys/auxv.h>
#endif

static struct process_cache cache;

static void reset_in_child(void) {
    cache.pid = 0;
}

struct process_cache *process_new_cache(void) {
    return pthread_atfork(NULL, NULL, reset_in_child) == 0 ? &cache : NULL;
}

bool process_started_privileged(void) {
#ifdef __APPLE__
    return issetugid() != 0;
#else
    return getauxval(AT_SECURE) != 0;
#endif
}

const char *process_name(void) {
#ifdef __APPLE__
    const char *name = getprogname();
#else
    const char *name = program_invocation_short_name;
#endif
    return name ? name : "";
}
