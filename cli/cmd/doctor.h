/* Declarations shared by doctor.c and doctor_acl.c. */
#ifndef PAWL_CLI_CMD_DOCTOR_H
#define PAWL_CLI_CMD_DOCTOR_H
#include "cli/common/open.h"

enum {
    DOCTOR_FINDINGS_MAX = 256, /* Redlock reports several findings per instance */
    DOCTOR_TEXT_SIZE = 4096,
};

/* A copy of a pawl_finding that owns its strings. */
struct finding {
    int level; /* PAWL_CHECK_* */
    char *id;
    char *subject;
    char *observed;
    char *reason;
    char *fix;
};

struct findings {
    struct finding items[DOCTOR_FINDINGS_MAX];
    int count;
    bool for_correctness;
    int worst;            /* the highest level, ignoring skipped checks and notes */
    int worst_of_service; /* like `worst`, but ignores the fence check */
    int worst_efficiency; /* like `worst`, but ignores findings that affect only correctness */
};

/* Formats the commands that grant the minimum permissions. `findings` is NULL without a
 * connection. Returns false if there are no such commands. */
bool doctor_format_permissions(const char *url, const struct findings *findings,
                               char ret[DOCTOR_TEXT_SIZE]);
#endif
