/* Replaces the header of wasi-libc, which has no limits. */
#ifndef PAWL_OS_WASM_SYS_RESOURCE_H
#define PAWL_OS_WASM_SYS_RESOURCE_H
#include <stdint.h>

#define RLIMIT_FSIZE 1
#define RLIM_INFINITY UINT64_MAX

typedef uint64_t rlim_t;

struct rlimit {
    rlim_t rlim_cur;
};

int getrlimit(int resource, struct rlimit *ret);
#endif
