/* Fences for directories, and the statements and scripts that ../lib/fence.js runs. */
#include "addon.h"
#include <pawl_fence.h>

/* Reads three arguments: the lock's name, the token and the service. */
static pawl_grant get_grant(struct call *call, const napi_value *args) {
    pawl_grant grant = PAWL_GRANT_INIT;
    grant.lock = get_string(call, args[0]);
    grant.token = get_integer(call, args[1], 0);
    grant.backend = get_string(call, args[2]);
    return grant;
}

/* The ID of a repeatable seal is undefined. */
static pawl_seal_mode get_mode(struct call *call, napi_value seal_id) {
    return get_integer(call, seal_id, -1) < 0 ? PAWL_SEAL_REPEATABLE : PAWL_SEAL_STRICT;
}

static void return_strings(struct call *call, char **strings) {
    call->result = new_array(call->env);
    for (uint32_t i = 0; strings[i]; i++)
        napi_set_element(call->env, call->result, i, new_string(call->env, strings[i]));
    pawl_fence_free(strings);
}

/* (dialect, lock, token, backend) */
static int fence_sql(struct call *call) {
    pawl_grant grant = get_grant(call, call->args + 1);
    char **strings;
    int code = pawl_fence_sql(get_string(call, call->args[0]), &grant, &strings, &call->error);
    if (!code) return_strings(call, strings);
    return code;
}

/* (dialect, lock, token, backend, seal ID) */
static int seal_sql(struct call *call) {
    pawl_grant grant = get_grant(call, call->args + 1);
    pawl_seal_mode mode = get_mode(call, call->args[4]);
    char **strings;
    int code = pawl_seal_sql(get_string(call, call->args[0]), &grant, mode, &strings, &call->error);
    if (!code) return_strings(call, strings);
    return code;
}

/* (script, lock, token, backend) */
static int fence_lua(struct call *call) {
    pawl_grant grant = get_grant(call, call->args + 1);
    char **strings;
    int code = pawl_fence_lua(get_string(call, call->args[0]), &grant, &strings, &call->error);
    if (!code) return_strings(call, strings);
    return code;
}

/* (lock, token, backend, seal ID) */
static int seal_lua(struct call *call) {
    pawl_grant grant = get_grant(call, call->args);
    char **strings;
    int code = pawl_seal_lua(&grant, get_mode(call, call->args[3]), &strings, &call->error);
    if (!code) return_strings(call, strings);
    return code;
}

/* (dialect) */
static int install_sql(struct call *call) {
    char **strings;
    int code = pawl_install_sql(get_string(call, call->args[0]), &strings, &call->error);
    if (!code) return_strings(call, strings);
    return code;
}

/* (text) Returns the refusal without throwing it, or null. */
static int classify(struct call *call) {
    int code = pawl_fence_classify(get_string(call, call->args[0]), &call->error);
    call->result = code ? new_error(call->env, code, &call->error) : new_null(call->env);
    return PAWL_OK;
}

/* Between jobs, a handle wraps the open draft, so that a terminated worker discards it. A job takes
 * the draft from the handle, because that finalizer could run while the job's thread writes. */
struct directory_job {
    struct job job;
    const char *path;
    pawl_grant grant;
    pawl_fence_options options;
    pawl_seal_mode mode;
    pawl_draft *draft;
    const void *block;
    size_t block_size;
    bool is_last;
};

static int run_seal(struct job *base) {
    struct directory_job *job = (struct directory_job *)base;
    return pawl_seal_directory(job->path, &job->grant, job->mode, &job->options, &base->call.error);
}

static int run_close(struct job *base) {
    struct directory_job *job = (struct directory_job *)base;
    pawl_draft_close(job->draft);
    job->draft = NULL;
    return PAWL_OK;
}

static int run_write(struct job *base) {
    struct directory_job *job = (struct directory_job *)base;
    pawl_error *error = &base->call.error;
    int code = PAWL_OK;
    if (!job->draft)
        code = pawl_draft_open(job->path, &job->grant, &job->options, &job->draft, error);
    if (!code && job->block_size > 0)
        code = pawl_draft_write(job->draft, job->block, job->block_size, error);
    if (code || !job->is_last) return code;

    code = pawl_draft_publish(job->draft, error);
    run_close(base);
    return code;
}

/* Runs when a worker exits between two blocks. Deno would not run a finalizer then. */
static void abandon_draft(void *draft) {
    pawl_draft_close(draft);
}

/* Moves the draft from its handle to call->handle. Returns false if the handle has none. */
static bool take_draft(struct call *call) {
    if (!detach_handle(call)) return false;

    napi_remove_env_cleanup_hook(call->env, abandon_draft, call->handle);
    return true;
}

static napi_value finish_directory_job(napi_env env, struct job *base) {
    struct directory_job *job = (struct directory_job *)base;
    if (!job->draft) return NULL;

    napi_value handle = NULL;
    napi_get_reference_value(env, base->handle, &handle);
    if (napi_wrap(env, handle, job->draft, NULL, NULL, NULL) == napi_ok) {
        napi_add_env_cleanup_hook(env, abandon_draft, job->draft);
    } else {
        pawl_draft_close(job->draft);
        base->code = PAWL_EINTERNAL;
    }
    return NULL;
}

/* (handle, path, lock, token, backend, timeout, writer) */
static struct directory_job *new_directory_job(struct call *call, int (*run)(struct job *)) {
    struct directory_job *job = check_allocation(calloc(1, sizeof *job));
    job->job.run = run;
    job->job.finish = finish_directory_job;
    job->path = get_string(call, call->args[1]);
    job->grant = get_grant(call, call->args + 2);
    job->options = (pawl_fence_options)PAWL_FENCE_OPTIONS_INIT;
    job->options.wait_ms = get_integer(call, call->args[5], job->options.wait_ms);
    job->options.writer = get_string(call, call->args[6]);
    return job;
}

/* (the arguments of new_directory_job, seal ID) */
static int seal_directory(struct call *call) {
    struct directory_job *job = new_directory_job(call, run_seal);
    job->mode = get_mode(call, call->args[7]);
    job->options.seal_id = get_integer(call, call->args[7], 0);
    return job_start(&job->job, call);
}

/* (the arguments of new_directory_job, singleUse, block, is first, is last)
 * The first block opens the draft, and the last one publishes it. */
static int write_draft(struct call *call) {
    /* A worker that is being terminated cannot get its draft. A new one would lack the start. */
    bool is_first = get_boolean(call, call->args[9]);
    if (!is_first && !take_draft(call)) return PAWL_ECLOSED;

    struct directory_job *job = new_directory_job(call, run_write);
    job->draft = call->handle;
    job->options.single_use = get_boolean(call, call->args[7]);
    job->block = get_bytes(call, call->args[8], &job->block_size);
    job->is_last = get_boolean(call, call->args[10]);
    return job_start(&job->job, call);
}

/* (handle) */
static int discard_draft(struct call *call) {
    if (!take_draft(call)) return PAWL_OK;

    struct directory_job *job = new_directory_job(call, run_close);
    job->draft = call->handle;
    return job_start(&job->job, call);
}

static int new_seal_id(struct call *call) {
    call->result = new_integer(call->env, pawl_new_seal_id());
    return PAWL_OK;
}

const struct method fence_methods[] = {
    {"newSealId", new_seal_id, false},
    {"sealDirectory", seal_directory, false},
    {"writeDraft", write_draft, false},
    {"discardDraft", discard_draft, false},
    {"fenceSql", fence_sql, false},
    {"sealSql", seal_sql, false},
    {"fenceLua", fence_lua, false},
    {"sealLua", seal_lua, false},
    {"installSql", install_sql, false},
    {"classify", classify, false},
    {0},
};
