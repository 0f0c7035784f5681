/* module.h: the symbols that a loadable backend module exports. */
#ifndef PAWL_MODULE_H
#define PAWL_MODULE_H
#include "backend.h"

/* A module exports one table under this name. */
#define MODULE_BACKEND_SYMBOL "pawl_backend"
/* Increment this when the types in backend.h change. The loader rejects modules with another
 * value. */
#define MODULE_ABI 8
#define MODULE_EXPORT_BACKEND(table)                                                               \
    __attribute__((visibility("default"))) extern const struct backend_ops *const pawl_backend;    \
    __attribute__((visibility("default"))) extern const int pawl_backend_abi;                      \
    const struct backend_ops *const pawl_backend = &(table);                                       \
    const int pawl_backend_abi = MODULE_ABI
#endif
