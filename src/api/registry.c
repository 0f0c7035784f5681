#include "api/registry.h"
#include "api/loader.h"
#include <stdio.h>
#include <string.h>

extern const struct backend_ops file_backend;
extern const struct backend_ops mem_backend;
extern const struct guard_store_ops guard_dir;
extern const struct guard_store_ops guard_mem;

/* These modules are part of every build. */
static const struct module file_module = {MODULE_ABI, &file_backend, &guard_dir};
static const struct module mem_module = {MODULE_ABI, &mem_backend, &guard_mem};

enum use { LOCKS = 1, GUARDS = 2 };

static const struct scheme {
    const char *name;
    unsigned uses;
    const char *module;
    const struct module *builtin;
} schemes[] = {
    {"file", LOCKS, "file", &file_module},
    {"dir", GUARDS, "file", &file_module},
    {"mem", LOCKS | GUARDS, "mem", &mem_module},
    {"redis", LOCKS | GUARDS, "redis"},
    {"rediss", LOCKS | GUARDS, "redis"},
    {"redis+unix", LOCKS | GUARDS, "redis"},
    {"redis+sentinel", LOCKS | GUARDS, "redis"},
    {"redlock", LOCKS, "redlock"},
    {"redlocks", LOCKS, "redlock"},
    {"postgresql", LOCKS | GUARDS, "postgresql"},
    {"postgres", LOCKS | GUARDS, "postgresql"},
    {"mysql", LOCKS | GUARDS, "mysql"},
    {"etcd", LOCKS | GUARDS, "etcd"},
    {"etcds", LOCKS | GUARDS, "etcd"},
    {"kubernetes", LOCKS, "kubernetes"},
    {NULL},
};

static const struct scheme *find_scheme(const char *name, enum use use) {
    for (const struct scheme *scheme = schemes; scheme->name; scheme++)
        if ((scheme->uses & use) && strcmp(scheme->name, name) == 0) return scheme;
    return NULL;
}

static int load_module(const struct scheme *scheme, const struct module **ret, pawl_error *error) {
    *ret = scheme->builtin;
    if (scheme->builtin) return PAWL_OK;
    if (loader_has_module(scheme->module)) return loader_load_module(scheme->module, ret, error);

    return error_set(
        error, PAWL_EUNSUPPORTED, NULL,
        "this build of pawl has no module '%s' (install it, or build with -Dbackends=%s)",
        scheme->module, scheme->module);
}

/* Appends a word to a space-separated list, unless it does not fit. */
static void append_word(char *list, size_t size, const char *word, const char *suffix) {
    size_t used = strlen(list);
    int length = snprintf(list + used, size - used, "%s%s%s", used ? " " : "", word, suffix);
    if ((size_t)length >= size - used) list[used] = 0;
}

int registry_find_backend(const char *name, const struct backend_ops **ret, pawl_error *error) {
    const struct scheme *scheme = find_scheme(name, LOCKS);
    if (!scheme) {
        char list[128];
        registry_list_schemes(list, sizeof list);
        return error_set(error, PAWL_EINVALID, NULL, "unknown scheme '%s:'; this build has %s",
                         name, list);
    }

    const struct module *module;
    int code = load_module(scheme, &module, error);
    if (code == PAWL_OK) *ret = module->backend;
    return code;
}

int registry_find_guard(const char *name, const struct guard_store_ops **ret, pawl_error *error) {
    const struct scheme *scheme = find_scheme(name, GUARDS);
    if (!scheme) {
        char list[160] = "";
        for (scheme = schemes; scheme->name; scheme++)
            if (scheme->uses & GUARDS) append_word(list, sizeof list, scheme->name, ":");
        return error_set(error, PAWL_EINVALID, NULL,
                         "unknown guard scheme '%s:'; use one of %s, or for another store such as "
                         "SQLite, seal in your program (see docs/fencing.md)",
                         name, list);
    }

    const struct module *module;
    int code = load_module(scheme, &module, error);
    if (code == PAWL_OK) *ret = module->guard;
    return code;
}

void registry_list_schemes(char *ret, size_t size) {
    *ret = 0;
    for (const struct scheme *scheme = schemes; scheme->name; scheme++) {
        bool is_variant = strcmp(scheme->name, scheme->module) != 0;
        if (is_variant || !(scheme->uses & LOCKS)) continue;
        if (scheme->builtin || loader_has_module(scheme->module))
            append_word(ret, size, scheme->name, "");
    }
}
