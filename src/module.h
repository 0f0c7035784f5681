/* The descriptor of a module, which provides the locks and the guard store of one service. */
#ifndef PAWL_MODULE_H
#define PAWL_MODULE_H
#include "backend.h"
#include "base/export.h"

/* Increment this when the types in backend.h or guard/store.h change. */
#define MODULE_ABI 10

struct module {
    int abi;                             /* MODULE_ABI */
    const struct backend_ops *backend;   /* NULL if the service has no locks */
    const struct guard_store_ops *guard; /* NULL if it has no guard store */
};

/* The symbol contains the module's name, so that several modules can be linked into one binary. */
#define MODULE_SYMBOL_PREFIX "pawlmodule_"
#define MODULE_SYMBOL(name) pawlmodule_##name
#define MODULE_DEFINE(name, backend, guard)                                                        \
    PAWL_EXPORT const struct module MODULE_SYMBOL(name) = {MODULE_ABI, backend, guard}
#endif
