/* Loads each module on first use, so that a program loads only the client libraries that it needs.
 */
#include "api/loader.h"
#include <dlfcn.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define MODULE_PATH_SIZE (PATH_MAX + 64)

static char directory[PATH_MAX]; /* of libpawl.so, or empty if it is unknown */

/* The library may have been loaded by a relative path. After a chdir, that path could lead to the
 * modules of another user, so it is resolved at once. */
__attribute__((constructor)) static void find_directory(void) {
    char library_path[PATH_MAX];
    Dl_info info;
    if (dladdr(directory, &info) && info.dli_fname && realpath(info.dli_fname, library_path))
        snprintf(directory, sizeof directory, "%s", dirname(library_path));
}

/* Finds a module relative to libpawl.so. Installed modules are in the subdirectory pawl/. */
static bool module_path(const char *name, char *ret, size_t size) {
    if (!*directory) return false;

    snprintf(ret, size, "%s/pawl/pawl-%s.so", directory, name);
    if (access(ret, F_OK) == 0) return true;

    /* In the build tree, a module is in backends/NAME. */
    snprintf(ret, size, "%s/backends/%s/pawl-%s.so", directory, name, name);
    return access(ret, F_OK) == 0;
}

bool loader_has_module(const char *name) {
    char path[MODULE_PATH_SIZE];
    return module_path(name, path, sizeof path);
}

int loader_load_module(const char *name, const struct module **ret, pawl_error *error) {
    char path[MODULE_PATH_SIZE];
    if (!module_path(name, path, sizeof path))
        return error_set(error, PAWL_EUNSUPPORTED, NULL, "cannot find the module '%s'", name);

    void *handle = dlopen(path, RTLD_NOW | RTLD_LOCAL | RTLD_NODELETE);
    if (!handle)
        return error_set(error, PAWL_EUNSUPPORTED, path, "cannot load %s: %s", path, dlerror());

    char symbol[64];
    snprintf(symbol, sizeof symbol, MODULE_SYMBOL_PREFIX "%s", name);
    const struct module *module = dlsym(handle, symbol);
    if (!module || module->abi != MODULE_ABI)
        return error_set(error, PAWL_EUNSUPPORTED, path, "%s belongs to another version of pawl",
                         path);

    *ret = module;
    return PAWL_OK;
}
