#include "api/registry.h"
#include <dlfcn.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

extern const struct backend_ops file_backend, mem_backend;

/* Each scheme has either a module name or a built-in table. */
static const struct scheme_entry {
    const char *scheme;
    const char *module;
    const struct backend_ops *builtin;
} schemes[] = {
    {"file", NULL, &file_backend},
    {"mem", NULL, &mem_backend},
    {"redis", "redis", NULL},
    {"rediss", "redis", NULL},
    {"redis+unix", "redis", NULL},
    {"redis+sentinel", "redis", NULL},
    {"redlock", "redlock", NULL},
    {"redlocks", "redlock", NULL},
    {"postgresql", "postgresql", NULL},
    {"postgres", "postgresql", NULL},
    {"etcd", "etcd", NULL},
    {"etcds", "etcd", NULL},
};

/* Finds a module relative to libpawl.so. Installed modules are in the subdirectory pawl/. */
static bool module_path(const char *name, char *ret, size_t size) {
    Dl_info info;
    char library_path[PATH_MAX];
    if (!dladdr((const void *)schemes, &info) || !info.dli_fname ||
        !realpath(info.dli_fname, library_path))
        return false;
    const char *directory = dirname(library_path);
    snprintf(ret, size, "%s/pawl/pawl-%s.so", directory, name);
    if (access(ret, F_OK) == 0) return true;

    /* In the build tree, the modules NAME and guard-NAME are in backends/NAME. */
    const char *dash = strchr(name, '-');
    snprintf(ret, size, "%s/backends/%s/pawl-%s.so", directory, dash ? dash + 1 : name, name);
    return access(ret, F_OK) == 0;
}

int registry_load_symbol(const char *name, const char *symbol, void **ret, pawl_error *error) {
    char path[PATH_MAX + 64];
    if (!module_path(name, path, sizeof path))
        return error_set(
            error, PAWL_EUNSUPPORTED, NULL,
            "this build of pawl has no module '%s' (install it, or build with -Dbackends=%s)", name,
            name);
    void *handle = dlopen(path, RTLD_NOW | RTLD_LOCAL | RTLD_NODELETE);
    if (!handle)
        return error_set(error, PAWL_EUNSUPPORTED, path, "cannot load %s: %s", path, dlerror());

    const int *abi = dlsym(handle, "pawl_backend_abi");
    if (!abi || *abi != MODULE_ABI)
        return error_set(error, PAWL_EUNSUPPORTED, path, "%s belongs to another version of pawl",
                         path);
    void *found = dlsym(handle, symbol);
    if (!found) return error_set(error, PAWL_EUNSUPPORTED, path, "%s has no %s", path, symbol);

    *ret = found;
    return PAWL_OK;
}

int registry_find_backend(const char *scheme, const struct backend_ops **ret, pawl_error *error) {
    for (size_t i = 0; i < sizeof schemes / sizeof *schemes; i++) {
        if (strcmp(schemes[i].scheme, scheme) != 0) continue;
        if (schemes[i].builtin) {
            *ret = schemes[i].builtin;
            return PAWL_OK;
        }
        void *symbol;
        int code = registry_load_symbol(schemes[i].module, MODULE_BACKEND_SYMBOL, &symbol, error);
        if (code == PAWL_OK) *ret = *(const struct backend_ops *const *)symbol;
        return code;
    }

    char list[128];
    registry_list_schemes(list, sizeof list);
    return error_set(error, PAWL_EINVALID, NULL, "unknown scheme '%s:'; this build has %s", scheme,
                     list);
}

void registry_list_schemes(char *ret, size_t size) {
    char path[PATH_MAX + 64];
    size_t used = 0;
    const char *previous_module = NULL;
    *ret = 0;

    for (size_t i = 0; i < sizeof schemes / sizeof *schemes; i++) {
        if (schemes[i].module &&
            ((previous_module && strcmp(previous_module, schemes[i].module) == 0) ||
             !module_path(schemes[i].module, path, sizeof path)))
            continue;
        previous_module = schemes[i].module;
        int n = snprintf(ret + used, size - used, "%s%s", used ? " " : "", schemes[i].scheme);
        if (n > 0 && (size_t)n < size - used) used += (size_t)n;
        ret[used] = 0; /* drop a truncated name */
    }
}
