#include "net/resp/doctor.h"
#include "net/resp/handshake.h"
#include "pawl.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { TEXT_SIZE = 200 };

void resp_doctor_report(const struct resp_doctor *doctor, const char *id, int level,
                        const char *subject, const char *observed, const char *reason,
                        const char *fix) {
    struct doctor_finding finding = {id, level, subject, observed, "", ""};
    if (level == PAWL_CHECK_WARNING || level == PAWL_CHECK_UNSAFE) {
        finding.reason = reason;
        finding.fix = fix;
    }

    char named[TEXT_SIZE];
    if (doctor->name) {
        snprintf(named, sizeof named, "%s at %s", subject, doctor->name);
        finding.subject = named;
    }
    doctor->callback(&finding, doctor->data);
}

const char *resp_doctor_text(const struct resp_doctor *doctor, const char *field,
                             char ret[RESP_INFO_VALUE_SIZE]) {
    *ret = 0;
    resp_info_field(doctor->info, field, ret, RESP_INFO_VALUE_SIZE);
    return ret;
}

long long resp_doctor_number(const struct resp_doctor *doctor, const char *field) {
    char text[RESP_INFO_VALUE_SIZE];
    return atoll(resp_doctor_text(doctor, field, text));
}

const char *resp_doctor_setting(const redisReply *reply) {
    if (!reply || reply->type != REDIS_REPLY_ARRAY || reply->elements < 2) return NULL;
    return reply->element[1]->str;
}

bool resp_doctor_require(const struct resp_doctor *doctor, const char *field, const char *id,
                         const char *subject) {
    char text[RESP_INFO_VALUE_SIZE];
    if (*resp_doctor_text(doctor, field, text)) return true;

    snprintf(text, sizeof text, "INFO does not report %s", field);
    resp_doctor_report(doctor, id, PAWL_CHECK_SKIPPED, subject,
                       *doctor->info ? text : "INFO is not allowed for this user", NULL, NULL);
    return false;
}

/* R03: The eviction policy lets Redis delete held locks when its memory is full. Set
 * `maxmemory-policy noeviction`. */
static void check_eviction(const struct resp_doctor *doctor) {
    if (!resp_doctor_require(doctor, "maxmemory_policy", "R03", "eviction")) return;

    char policy[RESP_INFO_VALUE_SIZE], observed[TEXT_SIZE];
    long long limit = resp_doctor_number(doctor, "maxmemory");
    bool evicts = strcmp(resp_doctor_text(doctor, "maxmemory_policy", policy), "noeviction") != 0;
    snprintf(observed, sizeof observed, "maxmemory %lld, policy %.60s", limit, policy);

    int level = PAWL_CHECK_OK;
    if (evicts) level = limit ? PAWL_CHECK_UNSAFE : PAWL_CHECK_WARNING;
    resp_doctor_report(
        doctor, "R03", level, "eviction", observed,
        limit ? "when memory is full, Redis may evict held locks and the token counter"
              : "once maxmemory is set, Redis may evict held locks",
        "run CONFIG SET maxmemory-policy noeviction, or use a separate server for locks");
}

/* R06: The last write to disk failed.
 * R07: The server is still loading its data, and grants no lock meanwhile. */
static void check_writes(const struct resp_doctor *doctor) {
    if (!resp_doctor_require(doctor, "rdb_last_bgsave_status", "R06", "last write to disk")) return;

    char status[RESP_INFO_VALUE_SIZE];
    bool failed = strcmp(resp_doctor_text(doctor, "rdb_last_bgsave_status", status), "err") == 0 ||
                  strcmp(resp_doctor_text(doctor, "aof_last_write_status", status), "err") == 0;
    resp_doctor_report(doctor, "R06", failed ? PAWL_CHECK_UNSAFE : PAWL_CHECK_OK,
                       "last write to disk", failed ? "failed" : "succeeded",
                       "Redis refuses every write while it cannot save (MISCONF)",
                       "check the Redis log for a full disk or a permission error");

    if (resp_doctor_number(doctor, "loading"))
        resp_doctor_report(
            doctor, "R07", PAWL_CHECK_WARNING, "loading", "the server is loading its data",
            "locks cannot be acquired during loading", "wait until loading has finished");
}

void resp_doctor_check_storage(const struct resp_doctor *doctor) {
    check_eviction(doctor);
    check_writes(doctor);
}

static const char *missing_permissions_reason(const struct resp_acl_report *missing) {
    if (missing->affects_locking)
        return "without these permissions, locks cannot be acquired, renewed or released";
    if (missing->affects_waiting) return "without these permissions, waiters fall back to polling";
    if (missing->affects_sharing) return "without these permissions, shared mode does not work";
    return "only pawl ls needs this permission";
}

/* R12: The user lacks permissions. `pawl doctor --acl URL` prints them. */
void resp_doctor_report_permissions(const struct resp_doctor *doctor,
                                    const struct resp_acl_report *missing) {
    int level = PAWL_CHECK_OK;
    if (*missing->text) level = missing->affects_locking ? PAWL_CHECK_UNSAFE : PAWL_CHECK_WARNING;

    char fix[sizeof missing->text + sizeof "ACL SETUSER ... "];
    snprintf(fix, sizeof fix, "ACL SETUSER ... %s", missing->text);
    resp_doctor_report(doctor, "R12", level, "permissions",
                       *missing->text ? missing->text : "all required permissions are granted",
                       missing_permissions_reason(missing), fix);
}
