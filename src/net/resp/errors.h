/* errors.h: what an error reply of the server means for a question that was asked by script. Nearly
 * all say that nothing was done; what is not known here may have happened. */
#ifndef PAWL_NET_RESP_ERRORS_H
#define PAWL_NET_RESP_ERRORS_H
#include "net/resp/conn.h"

/* FAULT or UNKNOWN, with the error filled in. */
enum op_result resp_map_error(const struct resp_conn *w, const char *reply, pawl_error *error);
/* Does the error carry that code, raised in a script or outside? */
bool resp_error_has_code(const char *reply, const char *code);
/* How many bytes of an error reply may be told: a server repeats the arguments of a command that it
 * does not know, and they may be a password. */
int resp_error_safe_length(const char *reply);
#endif
