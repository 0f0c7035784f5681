/* Guards. A handle is not thread-safe, so ../lib/guard.js makes one call at a time. */
#include "addon.h"

struct guard_job {
    struct job job;
    pawl_guard_write write;
    const void *data;
    size_t length;
    pawl_guard_record *record;
};

static void finalize_guard(napi_env env, void *guard, void *hint) {
    (void)env;
    (void)hint;
    pawl_guard_close(guard);
}

/* (guard, url, timeout, writer, password) */
static int open_guard(struct call *call) {
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    const char *url = get_string(call, call->args[1]);
    options.wait_ms = get_integer(call, call->args[2], options.wait_ms);
    options.writer = get_string(call, call->args[3]);
    options.first_password = get_string(call, call->args[4]);

    pawl_guard *guard;
    int code = pawl_guard_open(url, &options, &guard, &call->error);
    if (code) return code;

    if (napi_wrap(call->env, call->args[0], guard, finalize_guard, NULL, NULL) != napi_ok) {
        pawl_guard_close(guard);
        return PAWL_EINTERNAL;
    }
    return PAWL_OK;
}

/* (guard) */
static int close_guard(struct call *call) {
    if (detach_handle(call)) pawl_guard_close(call->handle);
    return PAWL_OK;
}

static int run_put(struct job *base) {
    struct guard_job *job = (struct guard_job *)base;
    return pawl_guard_put(base->call.handle, &job->write, job->data, job->length,
                          &base->call.error);
}

static int run_seal(struct job *base) {
    struct guard_job *job = (struct guard_job *)base;
    return pawl_guard_seal(base->call.handle, &job->write, &base->call.error);
}

static int run_enter(struct job *base) {
    struct guard_job *job = (struct guard_job *)base;
    return pawl_guard_enter(base->call.handle, &job->write, &base->call.error);
}

static int run_get(struct job *base) {
    struct guard_job *job = (struct guard_job *)base;
    int code =
        pawl_guard_get(base->call.handle, job->write.resource, &job->record, &base->call.error);
    return code == PAWL_GNORECORD ? PAWL_OK : code;
}

static napi_value finish_guard_job(napi_env env, struct job *base) {
    pawl_guard_record *record = ((struct guard_job *)base)->record;
    if (!record) return NULL;

    napi_value result = new_object(env);
    napi_value data =
        record->written ? new_buffer(env, record->data, record->length) : new_null(env);
    napi_set_named_property(env, result, "data", data);
    napi_set_named_property(env, result, "lock", new_string(env, record->lock));
    napi_set_named_property(env, result, "token", new_integer(env, record->token));
    napi_set_named_property(env, result, "writer", new_string(env, record->writer));
    napi_set_named_property(env, result, "modified", new_date(env, record->at_ms));
    pawl_guard_free(record);
    return result;
}

/* (guard, resource, lock, token, service, rule, data) */
static int start_guard_job(struct call *call, int (*run)(struct job *)) {
    struct guard_job *job = check_allocation(calloc(1, sizeof *job));
    job->job.run = run;
    job->job.finish = finish_guard_job;

    job->write = (pawl_guard_write)PAWL_GUARD_WRITE_INIT;
    job->write.resource = get_string(call, call->args[1]);
    job->write.lock = get_string(call, call->args[2]);
    job->write.token = get_integer(call, call->args[3], 0);
    job->write.service = get_string(call, call->args[4]);
    job->write.rule = get_integer(call, call->args[5], PAWL_RULE_DEFAULT);
    job->data = get_bytes(call, call->args[6], &job->length);
    return job_start(&job->job, call);
}

static int put(struct call *call) {
    return start_guard_job(call, run_put);
}

static int seal(struct call *call) {
    return start_guard_job(call, run_seal);
}

static int enter(struct call *call) {
    return start_guard_job(call, run_enter);
}

static int get(struct call *call) {
    return start_guard_job(call, run_get);
}

/* (guard, password) */
static int set_password(struct call *call) {
    return pawl_guard_set_password(call->handle, get_string(call, call->args[1]), &call->error);
}

const struct method guard_methods[] = {
    {"setGuardPassword", set_password, true},
    {"openGuard", open_guard, false},
    {"closeGuard", close_guard, true},
    {"put", put, true},
    {"seal", seal, true},
    {"enter", enter, true},
    {"get", get, true},
    {0},
};
