/* acl.h: which rights a user lacks, each asked for in a way that changes nothing for long. */
#ifndef PAWL_NET_RESP_ACL_H
#define PAWL_NET_RESP_ACL_H
#include "net/resp/config.h"
#include "net/resp/conn.h"

enum { RESP_ACL_REDIS = 1, RESP_ACL_REDLOCK = 2 };
struct resp_acl_report {
    char text[400]; /* as ACL SETUSER wants it; "" none */
    /* what suffers: locks; else who waits; else only pawl ls */
    bool affects_locking, affects_waiting;
};
/* YES, or no answer in time. */
enum op_result resp_acl_check(const struct resp_config *place, int service, struct resp_conn *wire,
                              struct deadline deadline, struct resp_acl_report *m,
                              pawl_error *error);
/* The same of the channel; the connection listens afterwards, and is good for nothing else. */
void resp_acl_check_channel(const struct resp_config *place, struct resp_conn *wire,
                            struct deadline deadline, struct resp_acl_report *m);
int resp_acl_level(const struct resp_acl_report *m);
const char *resp_acl_reason(const struct resp_acl_report *m);
#endif
