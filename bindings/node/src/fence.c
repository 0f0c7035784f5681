/* The statements and scripts that fence the application's own data. ../lib/fence.js runs them. */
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

const struct method fence_methods[] = {
    {"fenceSql", fence_sql, false}, {"sealSql", seal_sql, false},
    {"fenceLua", fence_lua, false}, {"installSql", install_sql, false},
    {"classify", classify, false},  {0},
};
