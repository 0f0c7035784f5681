/* Loads a backend from a given module file, for tests that bypass the core. */
#ifndef PAWL_TESTS_LIB_LOAD_BACKEND_H
#define PAWL_TESTS_LIB_LOAD_BACKEND_H
#include "module.h"
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>

/* Exits with a message if the file cannot be loaded. */
static inline const struct backend_ops *load_backend_file(const char *path) {
    static const char *const names[] = {"redis", "redlock",    "postgresql", "mysql",
                                        "etcd",  "kubernetes", NULL};
    void *handle = dlopen(path, RTLD_NOW | RTLD_LOCAL);

    for (const char *const *name = names; handle && *name; name++) {
        char symbol[64];
        snprintf(symbol, sizeof symbol, MODULE_SYMBOL_PREFIX "%s", *name);
        const struct module *module = dlsym(handle, symbol);
        if (module) return module->backend;
    }
    fprintf(stderr, "%s\n", dlerror());
    exit(1);
}
#endif
