/* etcd_transport.c replaces HTTP/2 and gRPC, and takes each reply from the target. */
#ifndef PAWL_TESTS_FUZZ_ETCD_TRANSPORT_H
#define PAWL_TESTS_FUZZ_ETCD_TRANSPORT_H
#include <stdbool.h>
#include <stddef.h>

/* Gets a gRPC status and an allocated body. Returns false after the last reply. */
bool etcd_next_reply(int *ret_status, unsigned char **ret, size_t *ret_size);
#endif
