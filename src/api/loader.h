/* Finds modules by name. The meson option `modules` selects loader_dlopen.c or loader_linked.c. */
#ifndef PAWL_API_LOADER_H
#define PAWL_API_LOADER_H
#include "module.h"

/* Returns whether the module exists, without loading it. */
bool loader_has_module(const char *name);

/* Loads a module that exists. It is never unloaded. Returns PAWL_OK or PAWL_EUNSUPPORTED. */
int loader_load_module(const char *name, const struct module **ret, pawl_error *error);
#endif
