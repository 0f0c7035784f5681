/* Finds a user's missing ACL permissions by running each required command on a scratch key. */
#ifndef PAWL_NET_RESP_ACL_H
#define PAWL_NET_RESP_ACL_H
#include "net/resp/link.h"

enum { RESP_ACL_REDIS = 1, RESP_ACL_REDLOCK = 2, RESP_ACL_CLUSTER = 4 };

/* If no flag is set, the missing permissions affect only `pawl ls`. */
struct resp_acl_report {
    char text[400]; /* The missing permissions in ACL SETUSER syntax, or "". */
    bool affects_locking;
    bool affects_waiting;
    bool affects_sharing;
};

/* Adds missing command and key permissions to the report. Fails only on a connection error. */
enum op_result resp_acl_check(const struct resp_config *config, int service, struct resp_link *link,
                              struct deadline deadline, struct resp_acl_report *report,
                              pawl_error *error);

/* Adds missing pub/sub permissions. The link stays subscribed, so close it afterwards. */
void resp_acl_check_channel(const struct resp_config *config, struct resp_link *link,
                            struct deadline deadline, struct resp_acl_report *report);
#endif
