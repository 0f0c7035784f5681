/* Fences for directories, and the statements and scripts that ../lib/fence.js runs. */
#include "addon.h"
#include <pawl_fence.h>

typedef int generate_fn(const char *text, const pawl_grant *grant, char ***ret, pawl_error *error);

static void return_strings(struct call *call, char **strings) {
    call->result = new_array(call->env);
    for (uint32_t i = 0; strings[i]; i++)
        napi_set_element(call->env, call->result, i, new_string(call->env, strings[i]));
    pawl_fence_free(strings);
}

/* (dialect or script, lock, token, service) */
static int generate(struct call *call, generate_fn *fn) {
    pawl_grant grant = PAWL_GRANT_INIT;
    grant.lock = get_string(call, call->args[1]);
    grant.token = get_integer(call, call->args[2], 0);
    grant.service = get_string(call, call->args[3]);

    char **strings;
    int code = fn(get_string(call, call->args[0]), &grant, &strings, &call->error);
    if (!code) return_strings(call, strings);
    return code;
}

static int fence_sql(struct call *call) {
    return generate(call, pawl_fence_sql);
}

static int seal_sql(struct call *call) {
    return generate(call, pawl_seal_sql);
}

static int fence_lua(struct call *call) {
    return generate(call, pawl_fence_lua);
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

struct directory_job {
    struct job job;
    const char *draft; /* NULL for a seal */
    const char *path;
    pawl_grant grant;
    pawl_fence_options options;
};

static int run_directory_job(struct job *base) {
    struct directory_job *job = (struct directory_job *)base;
    pawl_error *error = &base->call.error;
    return job->draft
               ? pawl_fenced_replace(job->draft, job->path, &job->grant, &job->options, error)
               : pawl_seal_directory(job->path, &job->grant, &job->options, error);
}

static napi_value finish_directory_job(napi_env env, struct job *job) {
    (void)env;
    (void)job;
    return NULL;
}

/* (any object, draft, path, lock, token, service, timeout, writer, strict) */
static int fence_directory(struct call *call) {
    struct directory_job *job = check_allocation(calloc(1, sizeof *job));
    job->job.run = run_directory_job;
    job->job.finish = finish_directory_job;
    job->draft = get_string(call, call->args[1]);
    job->path = get_string(call, call->args[2]);

    job->grant = (pawl_grant)PAWL_GRANT_INIT;
    job->grant.lock = get_string(call, call->args[3]);
    job->grant.token = get_integer(call, call->args[4], 0);
    job->grant.service = get_string(call, call->args[5]);

    job->options = (pawl_fence_options)PAWL_FENCE_OPTIONS_INIT;
    job->options.wait_ms = get_integer(call, call->args[6], job->options.wait_ms);
    job->options.writer = get_string(call, call->args[7]);
    job->options.strict = get_boolean(call, call->args[8]);
    return job_start(&job->job, call);
}

const struct method fence_methods[] = {
    {"fenceDirectory", fence_directory, false},
    {"fenceSql", fence_sql, false},
    {"sealSql", seal_sql, false},
    {"fenceLua", fence_lua, false},
    {"installSql", install_sql, false},
    {"classify", classify, false},
    {0},
};
