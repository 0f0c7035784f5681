/* Converts etcd's errors to results and messages. */
#ifndef PAWL_BACKENDS_ETCD_ERRORS_H
#define PAWL_BACKENDS_ETCD_ERRORS_H
#include "backends/etcd/etcd.h"

/* Converts a gRPC error status to OP_FAILED or OP_INDETERMINATE. */
enum op_result etcd_map_error(const struct etcd_config *config, struct http2 *http,
                              const struct grpc_reply *reply, pawl_error *error);

/* Returns whether the server refused the request because it needs a new login. */
bool etcd_needs_login(const struct grpc_reply *reply, bool sent_token);

/* Reports an unexpected reply and returns OP_INDETERMINATE. */
enum op_result etcd_protocol_error(struct http2 *http, pawl_error *error);

/* Sets the error and returns OP_FAILED. */
enum op_result etcd_out_of_memory(pawl_error *error);
#endif
