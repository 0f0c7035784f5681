/* registry.h: which backend serves a scheme. file and mem are part of the library; the others are
 * modules beside it, loaded when first needed, so that nobody pays for a client library that he
 * does not use. */
#ifndef PAWL_API_REGISTRY_H
#define PAWL_API_REGISTRY_H
#include "module.h"

int registry_find_backend(const char *scheme, const struct backend_ops **ret, pawl_error *error);
/* Opens any module file "pawl-<name>.so" of this build and returns the address of `symbol` (guards
 * use it too). */
int registry_load_symbol(const char *name, const char *symbol, void **ret, pawl_error *error);
/* "file mem redis": what this build has. */
void registry_list_schemes(char *ret, size_t size);
#endif
