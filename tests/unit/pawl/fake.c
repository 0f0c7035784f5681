/* Fake modules for test_registry. KIND 1 is valid, 2 has the wrong ABI version, and 3 has none. */
#include "module.h"

static const struct backend_ops fake = {.caps = {.scheme = "fake"}};
#if KIND == 1
MODULE_EXPORT_BACKEND(fake);
#elif KIND == 2
__attribute__((visibility("default"))) extern const int pawl_backend_abi;
const int pawl_backend_abi = MODULE_ABI + 1;
#endif
#if KIND != 1
__attribute__((visibility("default"))) extern const struct backend_ops *const pawl_backend;
const struct backend_ops *const pawl_backend = &fake;
#endif
