/* Fake modules for test_registry. "fake" is valid, "old" has another ABI, and "bare" has no
 * descriptor. */
#include "module.h"

static const struct backend_ops backend = {.caps = {.scheme = "fake"}};

MODULE_DEFINE(fake, &backend);
__attribute__((visibility("default"))) const struct module MODULE_SYMBOL(old) = {MODULE_ABI - 1};
