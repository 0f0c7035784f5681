/* The only symbol that this module exports. */
#include "module.h"

extern const struct backend_ops kubernetes_backend;

MODULE_DEFINE(kubernetes, &kubernetes_backend);
