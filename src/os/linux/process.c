#include "os/process.h"
#include "os/posix/layer.h"
#include <errno.h>
#include <sys/auxv.h>
#include <sys/mman.h>

/* The kernel zeroes this page even after a raw clone(2), which runs no fork handlers. */
struct process_cache *process_new_cache(void) {
    void *page = mmap(NULL, sizeof(struct process_cache), PROT_READ | PROT_WRITE,
                      MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (page == MAP_FAILED) return NULL;
    if (madvise(page, sizeof(struct process_cache), MADV_WIPEONFORK) == 0) return page;

    munmap(page, sizeof(struct process_cache));
    return NULL;
}

bool process_started_privileged(void) {
    return getauxval(AT_SECURE) != 0;
}

const char *process_name(void) {
    return program_invocation_short_name;
}
