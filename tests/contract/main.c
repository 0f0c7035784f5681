/* main.c: contract NAME [MODULE]: runs the suite for one backend, built in or from a module file.
 */
#include "api/registry.h"
#include "tests/contract/contract.h"
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int skip_all(const char *why) {
    printf("1..0 # SKIP %s\n", why);
    return 0;
}

static const struct backend_ops *load(const struct fixture *fixture, const char *path) {
    const struct backend_ops *backend = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    if (!path) {
        if (registry_find_backend(fixture->scheme, &backend, &error))
            fprintf(stderr, "%s\n", error.message);
        return backend;
    }
    void *module = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    const struct backend_ops *const *table = module ? dlsym(module, MODULE_BACKEND_SYMBOL) : NULL;
    if (!table) fprintf(stderr, "%s\n", dlerror());
    return table ? *table : NULL;
}

static unsigned offers(const struct backend_ops *backend) {
    const struct backend_caps *caps = &backend->caps;
    bool owners = caps->lease_scope != LEASE_SCOPE_NONE && !caps->session_scoped;
    return (owners ? OWNERS | TTL : 0u) | (caps->lease_scope == LEASE_SCOPE_LOCK ? LOCK_LIFE : 0u) |
           (caps->shared ? SHARED : NOT_SHARED) | (caps->fifo ? FIFO : 0u) |
           (caps->notifications ? NOTIFIER : 0u) |
           (caps->lease_scope == LEASE_SCOPE_NONE ? DESCRIPTORS : 0u) |
           (backend->break_lock ? BREAKABLE : 0u) |
           (strcmp(caps->scheme, "file") != 0 && strcmp(caps->scheme, "mem") != 0 ? SERVERS : 0u);
}

static void unsupported(void **state) {
    (void)state;
    skip();
}

/* Appends the cases to `tests`. A case that needs a feature the backend lacks reports a skip. */
static void add(struct CMUnitTest *tests, size_t *count, const struct contract_case *cases,
                struct suite *suite) {
    for (; cases->name; cases++) {
        bool supported = (cases->needs & ~offers(suite->backend)) == 0;
        tests[(*count)++] = (struct CMUnitTest){
            .name = cases->name,
            .test_func = supported ? cases->function : unsupported,
            .setup_func = case_setup,
            .teardown_func = case_teardown,
            .initial_state = suite,
        };
    }
}

int main(int argc, char **argv) {
    struct suite suite = {0};
    struct CMUnitTest all[64];
    size_t n = 0;
    if (argc < 2) return 2;
    for (suite.fixture = fixtures;
         suite.fixture->name && strcmp(suite.fixture->name, argv[1]) != 0;)
        suite.fixture++;
    if (!suite.fixture->name) return 2;
    if (!(suite.backend = load(suite.fixture, argc > 2 ? argv[2] : NULL))) return 1;
    const char *why = suite.fixture->start();
    if (why) return skip_all(why);
    if (suite.fixture->wrap) suite.backend = suite.fixture->wrap(suite.backend);
    contract_prepare(&suite, argc > 2 ? argv[2] : NULL);
    for (const struct contract_case *const *list = contract_lists; *list; list++)
        add(all, &n, *list, &suite);
    if (getenv("CONTRACT_ONLY")) cmocka_set_test_filter(getenv("CONTRACT_ONLY"));
    int failed = _cmocka_run_group_tests(argv[1], all, n, NULL, NULL);
    suite.fixture->stop();
    return failed ? 1 : 0;
}
