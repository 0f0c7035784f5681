/* The doctor checks of one Redis server, which the Redis and Redlock backends share. Replicas and
 * persistence are not checked here, because they mean different things to the two backends. */
#ifndef PAWL_NET_RESP_DOCTOR_H
#define PAWL_NET_RESP_DOCTOR_H
#include "net/resp/acl.h"

enum { RESP_INFO_VALUE_SIZE = 96 };

struct resp_doctor {
    const char *info; /* the server's reply to INFO, or "" if the user may not call it */
    const char *name; /* appended to each subject if there are several servers; otherwise NULL */
    doctor_report_fn *callback;
    void *data;
};

/* Reports a finding. `reason` and `fix` are used only for a problem, and may otherwise be NULL. */
void resp_doctor_report(const struct resp_doctor *doctor, const char *id, int level,
                        const char *subject, const char *observed, const char *reason,
                        const char *fix);

/* Return a field of INFO. A missing field is "" or 0. */
const char *resp_doctor_text(const struct resp_doctor *doctor, const char *field,
                             char ret[RESP_INFO_VALUE_SIZE]);
long long resp_doctor_number(const struct resp_doctor *doctor, const char *field);

/* Returns the value in a reply to CONFIG GET, or NULL if the server refused. `reply` may be NULL.
 */
const char *resp_doctor_setting(const redisReply *reply);

/* Returns whether INFO has the field. If not, reports the check as skipped. */
bool resp_doctor_require(const struct resp_doctor *doctor, const char *field, const char *id,
                         const char *subject);

/* Checks that the server keeps its keys and accepts writes. */
void resp_doctor_check_storage(const struct resp_doctor *doctor);

/* Reports all missing permissions together, so that an administrator can grant them in one step. */
void resp_doctor_report_permissions(const struct resp_doctor *doctor,
                                    const struct resp_acl_report *missing);
#endif
