/* Gives `pawl guard test` one interface to built-in guards and to external programs. A program is
 * started once per request. The --help text describes its arguments and exit codes. */
#ifndef PAWL_CLI_CMD_GUARD_ADAPTER_H
#define PAWL_CLI_CMD_GUARD_ADAPTER_H
#include "cli/cmd/guard.h"

enum adapter_result {
    ACCEPTED,
    STALE,
    WRONG_LOCK,
    BAD_TOKEN,
    NO_TOKEN,
    NO_RECORD,
    FAILED, /* this value and the next set adapter.error */
    UNREACHABLE
};

struct adapter {
    char *const *program; /* a NULL-terminated command, or NULL to use `url` */
    const char *url;
    char error[512];
    bool unreachable; /* the service was unreachable, so the test is inconclusive */
};

struct adapter_request {
    const char *resource;
    const char *lock;
    const char *writer;
    const char *data;
    int64_t token;
    size_t length;
    bool accept_jump;

    /* External programs do not support these two. */
    int rule;
    int64_t seq;
};

/* The result of a get or audit request. Free it with adapter_reply_free. */
struct adapter_reply {
    char *token;
    char *lock;
    char *writer;
    char *data;
    size_t length;
    char *buffer; /* owns the memory of all strings above */
};

const char *adapter_result_name(enum adapter_result result);
enum adapter_result adapter_put(struct adapter *adapter, const struct adapter_request *request);
enum adapter_result adapter_seal(struct adapter *adapter, const struct adapter_request *request);
enum adapter_result adapter_get(struct adapter *adapter, const char *resource,
                                struct adapter_reply *ret);
enum adapter_result adapter_reset(struct adapter *adapter, const char *resource, int64_t to,
                                  const char *writer, const char *reason);

/* Returns one line per reset in ret->data. */
enum adapter_result adapter_audit(struct adapter *adapter, const char *resource,
                                  struct adapter_reply *ret);
void adapter_reply_free(struct adapter_reply *reply);

/* Guards cannot delete records, so a dir: guard is tested in a temporary subdirectory. */
struct scratch {
    char *parent;
    char *directory;
    char *url; /* NULL for other kinds of guard */
    bool created_parent;
};

/* Returns 0, or logs an error and returns the exit code. Call scratch_remove in both cases. */
int scratch_create(const char *url, struct scratch *ret);
void scratch_remove(struct scratch *scratch);
#endif
