/* abi_struct.h: the structs of the public headers, which begin with their own size, so that a
 * program and a library of different versions get on. */
#ifndef PAWL_BASE_ABI_STRUCT_H
#define PAWL_BASE_ABI_STRUCT_H
#include <pawl.h>
#include <stddef.h>

/* *ret has its defaults and is of the size that this version knows; what the caller gave is laid
 * over it. PAWL_EINVALID: it was not begun with its INIT (so its wishes cannot be told from
 * rubbish), or wishes for what this version lacks. */
int abi_struct_read(void *ret, const void *given, const char *what, pawl_error *error);
/* As much as the caller has room for. */
void abi_struct_write(void *ret, const void *from);
/* What an INIT does, for languages without a preprocessor. */
void abi_struct_init(void *ret, size_t size, const void *init);
#endif
