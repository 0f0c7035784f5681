/* Runs the suite for one fixture.
 *
 * Usage: contract FIXTURE [MODULE]
 *
 * MODULE is the backend's shared library. CONTRACT_ONLY selects tests by a name pattern. */
#include "api/registry.h"
#include "tests/c/contract/contract.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const struct backend_ops *load_backend(const struct fixture *fixture, const char *path) {
    const struct backend_ops *backend = NULL;
    pawl_error error = PAWL_ERROR_INIT;

    if (!path) {
        if (registry_find_backend(fixture->scheme, &backend, &error))
            fprintf(stderr, "%s\n", error.message);
        return backend;
    }

    return system_load_module(path);
}

static unsigned backend_features(const struct suite *suite) {
    const struct backend_ops *backend = suite->backend;
    const struct backend_caps *caps = &backend->caps;
    unsigned features = caps->shared ? SHARED : NOT_SHARED;

    if (caps->lease_scope != LEASE_SCOPE_NONE && !backend->session) features |= OWNERS | TTL;
    if (caps->lease_scope == LEASE_SCOPE_LOCK) features |= LEASE_PER_LOCK;
    if (caps->lease_scope == LEASE_SCOPE_NONE && backend->lock->grant_fd) features |= DESCRIPTORS;
    if (caps->fifo) features |= FIFO;
    if (caps->max_grants_per_conn != 1) features |= MANY_LOCKS;
    if (caps->max_calls_per_conn != 1) features |= PIPELINING;
    if (backend->conn->subscribe) features |= NOTIFIER;
    if (backend->lock->transfer) features |= TICKETS;
    if (backend->admin) features |= ADMIN;
    if (backend->admin && backend->admin->break_lock) features |= BREAKABLE;
    if (backend->admin && backend->admin->simulate) features |= SIMULATION;
    if (suite->admin->tokens) features |= TOKEN_ADMIN;
    if (strcmp(suite->fixture->name, "file") == 0) features |= PATHS;
    if (strcmp(suite->fixture->name, "postgresql") == 0) features |= ADVISORY_KEYS;
    if (strstr(suite->fixture->url(), "://")) features |= SERVERS;
    if ((features & (SERVERS | TTL | FIFO | NOTIFIER)) == (SERVERS | TTL)) features |= POLLING;
    return features;
}

/* Appends the cases that apply to the backend to `tests`. */
static void add_tests(struct CMUnitTest *tests, size_t *count, const struct contract_case *cases,
                      struct suite *suite) {
    for (; cases->name; cases++) {
        if (cases->needs & ~backend_features(suite)) continue;
        tests[(*count)++] = (struct CMUnitTest){
            .name = cases->name,
            .test_func = cases->function,
            .setup_func = case_setup,
            .teardown_func = case_teardown,
            .initial_state = suite,
        };
    }
}

int main(int argc, char **argv) {
    struct suite suite = {0};
    struct CMUnitTest tests[256];
    size_t n = 0;

    if (argc < 2) return 2;
    for (suite.fixture = fixtures;
         suite.fixture->name && strcmp(suite.fixture->name, argv[1]) != 0;)
        suite.fixture++;
    if (!suite.fixture->name) return 2;

    if (!(suite.backend = load_backend(suite.fixture, argc > 2 ? argv[2] : NULL))) return 1;
    suite.fixture->start();
    suite.admin = suite.backend->admin;
    if (suite.fixture->wrap) suite.backend = suite.fixture->wrap(suite.backend);
    if (suite.backend->admin) suite.admin = suite.backend->admin;
    contract_prepare(&suite, argc > 2 ? argv[2] : NULL);

    for (const struct contract_case *const *list = contract_lists; *list; list++)
        add_tests(tests, &n, *list, &suite);
    if (getenv("CONTRACT_ONLY")) cmocka_set_test_filter(getenv("CONTRACT_ONLY"));
    int failed = _cmocka_run_group_tests(argv[1], tests, n, NULL, NULL);
    suite.fixture->stop();
    return failed ? 1 : 0;
}
