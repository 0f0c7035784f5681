/* Maps URL schemes to backends. file and mem are built in. The others are modules that are loaded
 * on first use, so a program loads only the client libraries that it needs. */
#ifndef PAWL_API_REGISTRY_H
#define PAWL_API_REGISTRY_H
#include "module.h"

int registry_find_backend(const char *scheme, const struct backend_ops **ret, pawl_error *error);

/* Loads the module pawl-NAME.so and stores the address of `symbol` in *ret. */
int registry_load_symbol(const char *name, const char *symbol, void **ret, pawl_error *error);

/* Writes the names of the available backends, such as "file mem redis". */
void registry_list_schemes(char *ret, size_t size);
#endif
