/* Locks. The results of acquire, release and verify arrive as events; see client.c. If acquire or
 * release succeeds within its budget, it returns true instead. */
#include "addon.h"
#include <stdio.h>
#include <string.h>

static void finalize_lock(napi_env env, void *lock, void *hint) {
    (void)env;
    (void)hint;
    pawl_lock_unref(lock);
}

static int get_names(struct call *call, napi_value array, const char *names[], uint32_t *count) {
    napi_get_array_length(call->env, array, count);
    if (*count < 1 || *count > PAWL_MAX_NAMES) {
        snprintf(call->error.message, sizeof call->error.message, "a lock must have 1 to %d names",
                 PAWL_MAX_NAMES);
        return PAWL_EINVALID;
    }

    for (uint32_t i = 0; i < *count; i++) {
        napi_value name = NULL;
        napi_get_element(call->env, array, i, &name);
        names[i] = get_string(call, name);
    }
    return PAWL_OK;
}

/* (client, lock, id, names, timeout, ttl, maxHold, shared, label, slots, fixed, ticket, budget) */
static int acquire(struct call *call) {
    void *id = (void *)(intptr_t)get_integer(call, call->args[2], 0);
    const char *names[PAWL_MAX_NAMES];
    uint32_t count = 0;
    int code = get_names(call, call->args[3], names, &count);
    if (code) return code;

    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.also = count > 1 ? names + 1 : NULL;
    options.n_also = count - 1;
    options.wait_ms = get_integer(call, call->args[4], PAWL_FOREVER);
    options.ttl_ms = get_integer(call, call->args[5], 0);
    options.max_hold_ms = get_integer(call, call->args[6], 0);
    options.shared = get_boolean(call, call->args[7]);
    options.label = get_string(call, call->args[8]);
    options.slots = get_integer(call, call->args[9], 0);
    options.fixed = get_boolean(call, call->args[10]);
    options.ticket = get_string(call, call->args[11]);

    pawl_lock *lock;
    pawl_client *client = get_client(call);
    int64_t budget_ms = get_integer(call, call->args[12], 0);
    if (budget_ms > 0)
        code = pawl_acquire_begin(client, names[0], &options, id, budget_ms, &lock, &call->error);
    else
        code = pawl_acquire_async(client, names[0], &options, id, &lock, &call->error);
    if (code && code != PAWL_EPENDING) return code;

    if (napi_wrap(call->env, call->args[1], lock, finalize_lock, NULL, NULL) != napi_ok) {
        pawl_lock_unref(lock);
        return PAWL_EINTERNAL;
    }
    call->result = new_boolean(call->env, budget_ms > 0 && code == PAWL_OK);
    return PAWL_OK;
}

/* (lock, budget) */
static int release(struct call *call) {
    int64_t budget_ms = get_integer(call, call->args[1], 0);
    if (budget_ms == 0) return pawl_release_async(call->handle, &call->error);

    int code = pawl_release_begin(call->handle, budget_ms, &call->error);
    call->result = new_boolean(call->env, code == PAWL_OK);
    return code == PAWL_EPENDING ? PAWL_OK : code;
}

/* (lock, timeout) */
static int verify(struct call *call) {
    return pawl_verify_async(call->handle, get_integer(call, call->args[1], 0), &call->error);
}

/* (lock). The handle wraps nothing if acquire has thrown. */
static int free_lock(struct call *call) {
    if (detach_handle(call)) pawl_lock_unref(call->handle);
    return PAWL_OK;
}

/* (lock, index) */
static int token(struct call *call) {
    size_t index = get_integer(call, call->args[1], 0);
    call->result = new_integer(call->env, pawl_token_at(call->handle, index));
    return PAWL_OK;
}

/* (lock, index) */
static int name(struct call *call) {
    size_t index = get_integer(call, call->args[1], 0);
    call->result = new_string(call->env, pawl_name_at(call->handle, index));
    return PAWL_OK;
}

/* (lock) */
static int slot(struct call *call) {
    call->result = new_integer(call->env, pawl_slot(call->handle));
    return PAWL_OK;
}

/* (lock) */
static int held(struct call *call) {
    call->result = new_boolean(call->env, pawl_check(call->handle) == PAWL_OK);
    return PAWL_OK;
}

/* (lock) Returns why the lock is not held, without throwing it. */
static int explain(struct call *call) {
    int code = pawl_explain(call->handle, &call->error);
    if (code) call->result = new_error(call->env, code, &call->error);
    return PAWL_OK;
}

/* (lock) */
static int remaining(struct call *call) {
    call->result = new_integer(call->env, pawl_remaining_ms(call->handle));
    return PAWL_OK;
}

struct lock_job {
    struct job job;
    pawl_lock *lock;
    int64_t duration_ms;
    pawl_period period;
    int done;
    char ticket[PAWL_TICKET_SIZE];
};

static int run_extend(struct job *base) {
    struct lock_job *job = (struct lock_job *)base;
    return pawl_extend(job->lock, job->duration_ms, 0, &base->call.error);
}

static int run_release_after(struct job *base) {
    struct lock_job *job = (struct lock_job *)base;
    return pawl_release_after(job->lock, job->duration_ms, 0, &base->call.error);
}

static int run_detach(struct job *base) {
    struct lock_job *job = (struct lock_job *)base;
    return pawl_detach(job->lock, job->duration_ms, 0, job->ticket, &base->call.error);
}

static int run_once_check(struct job *base) {
    struct lock_job *job = (struct lock_job *)base;
    return pawl_once_check(job->lock, &job->period, 0, &job->done, &base->call.error);
}

static int run_once_commit(struct job *base) {
    struct lock_job *job = (struct lock_job *)base;
    return pawl_once_commit(job->lock, &job->period, 0, &base->call.error);
}

static napi_value finish_lock_job(napi_env env, struct job *base) {
    struct lock_job *job = (struct lock_job *)base;
    pawl_lock_unref(job->lock);
    return *job->ticket ? new_string(env, job->ticket) : new_boolean(env, job->done);
}

/* (lock, duration or raw period) */
static int start_lock_job(struct call *call, int (*run)(struct job *)) {
    struct lock_job *job = check_allocation(calloc(1, sizeof *job));
    job->job.run = run;
    job->job.finish = finish_lock_job;
    job->lock = pawl_lock_ref(call->handle);
    job->duration_ms = get_integer(call, call->args[1], 0);

    size_t length;
    const void *period = get_bytes(call, call->args[1], &length);
    if (length == sizeof job->period) memcpy(&job->period, period, length);
    return job_start(&job->job, call);
}

static int extend(struct call *call) {
    return start_lock_job(call, run_extend);
}

static int release_after(struct call *call) {
    return start_lock_job(call, run_release_after);
}

static int detach(struct call *call) {
    return start_lock_job(call, run_detach);
}

static int once_check(struct call *call) {
    return start_lock_job(call, run_once_check);
}

static int once_commit(struct call *call) {
    return start_lock_job(call, run_once_commit);
}

const struct method lock_methods[] = {
    {"acquire", acquire, true},
    {"release", release, true},
    {"verify", verify, true},
    {"freeLock", free_lock, false},
    {"token", token, true},
    {"name", name, true},
    {"slot", slot, true},
    {"held", held, true},
    {"explain", explain, true},
    {"remaining", remaining, true},
    {"extend", extend, true},
    {"releaseAfter", release_after, true},
    {"detach", detach, true},
    {"onceCheck", once_check, true},
    {"onceCommit", once_commit, true},
    {0},
};
