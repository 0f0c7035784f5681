/* Maps URL schemes to backends. */
#ifndef PAWL_API_REGISTRY_H
#define PAWL_API_REGISTRY_H
#include "module.h"

/* Returns PAWL_EINVALID for an unknown scheme, and PAWL_EUNSUPPORTED for a missing module. */
int registry_find_backend(const char *scheme, const struct backend_ops **ret, pawl_error *error);

/* Writes the names of the available backends, such as "file mem redis". */
void registry_list_schemes(char *ret, size_t size);
#endif
