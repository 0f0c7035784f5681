/* Finds the modules that are linked into the library. The build defines LINKED_MODULES as a list
 * such as LINKED(redis) LINKED(etcd). */
#include "api/loader.h"
#include <string.h>

#define LINKED(name) extern const struct module MODULE_SYMBOL(name);
LINKED_MODULES
#undef LINKED

#define LINKED(name) {#name, &MODULE_SYMBOL(name)},
static const struct linked_module {
    const char *name;
    const struct module *module;
} modules[] = {LINKED_MODULES{NULL, NULL}};

static const struct module *find_module(const char *name) {
    const struct linked_module *entry = modules;
    while (entry->name && strcmp(entry->name, name) != 0)
        entry++;
    return entry->module;
}

bool loader_has_module(const char *name) {
    return find_module(name) != NULL;
}

int loader_load_module(const char *name, const struct module **ret, pawl_error *error) {
    (void)error;
    *ret = find_module(name);
    return PAWL_OK;
}
