/* The doctor checks for one Redis primary. */
#ifndef PAWL_BACKENDS_REDIS_DOCTOR_H
#define PAWL_BACKENDS_REDIS_DOCTOR_H
#include "backends/redis/redis.h"

enum op_result redis_check_node(struct backend_conn *conn, struct redis_node *node,
                                doctor_report_fn *callback, void *data, struct deadline deadline,
                                pawl_error *error);

void redis_check_token_rule(struct backend_conn *conn, doctor_report_fn *callback, void *data,
                            struct deadline deadline);
#endif
