/* Loads a backend from a given module file, for tests that bypass the core. */
#ifndef PAWL_TESTS_LIB_LOAD_BACKEND_H
#define PAWL_TESTS_LIB_LOAD_BACKEND_H
#include "module.h"
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Loads the module NAME from a file that ends with -NAME.so. Exits with a message if that fails. */
static inline const struct backend_ops *load_backend_file(const char *path) {
    const char *name = strrchr(path, '-') + 1;
    char symbol[64];
    snprintf(symbol, sizeof symbol, MODULE_SYMBOL_PREFIX "%.*s", (int)strcspn(name, "."), name);

    void *handle = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    const struct module *module = handle ? dlsym(handle, symbol) : NULL;
    if (module) return module->backend;
    fprintf(stderr, "%s\n", dlerror());
    exit(1);
}
#endif
