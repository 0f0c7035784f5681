/* Tests of finding backends and loading modules. */
#include "api/loader.h"
#include "api/registry.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <cmocka.h>

static void test_builtin_backends_are_found(void **data) {
    (void)data;
    const struct backend_ops *file = NULL;
    const struct backend_ops *mem = NULL;
    assert_int_equal(registry_find_backend("file", &file, NULL), PAWL_OK);
    assert_int_equal(registry_find_backend("mem", &mem, NULL), PAWL_OK);
    assert_string_equal(file->caps.scheme, "file");
    assert_string_equal(mem->caps.scheme, "mem");
}

static void test_unknown_scheme_error_lists_the_backends(void **data) {
    (void)data;
    static const char *const schemes[] = {"", "fil", "files", "FILE", "redi", "http", "fake"};
    for (size_t i = 0; i < sizeof schemes / sizeof *schemes; i++) {
        const struct backend_ops *found = NULL;
        pawl_error error = PAWL_ERROR_INIT;
        char quoted[16];
        assert_int_equal(registry_find_backend(schemes[i], &found, &error), PAWL_EINVALID);
        snprintf(quoted, sizeof quoted, "'%s:'", schemes[i]);
        assert_non_null(strstr(error.message, quoted));
        assert_non_null(strstr(error.message, "file mem"));
        assert_null(found);
    }
}

static void test_list_names_each_backend_once(void **data) {
    (void)data;
    char list[128];
    char small[6] = "?????";
    registry_list_schemes(list, sizeof list);
    assert_int_equal(strncmp(list, "file mem", 8), 0);

    const char *first = strstr(list, "redis");
    /* A module with several schemes is listed only once. */
    assert_true(!first || !strstr(first + 1, "redis"));

    registry_list_schemes(small, sizeof small);
    assert_string_equal(small, "file");
}

static void test_valid_module_is_loaded(void **data) {
    (void)data;
    const struct module *module = NULL;
    assert_int_equal(loader_load_module("fake", &module, NULL), PAWL_OK);
    assert_string_equal(module->backend->caps.scheme, "fake");
}

static void test_missing_or_incompatible_modules_are_rejected(void **data) {
    (void)data;
    static const char *const pairs[][2] = {
        {"nosuch", "module 'nosuch'"},
        {"old", "another version"},
        {"bare", "another version"},
        {"broken", "cannot load"},
    };

    for (size_t i = 0; i < sizeof pairs / sizeof *pairs; i++) {
        const struct module *module = NULL;
        pawl_error error = PAWL_ERROR_INIT;
        assert_int_equal(loader_load_module(pairs[i][0], &module, &error), PAWL_EUNSUPPORTED);
        if (!strstr(error.message, pairs[i][1]))
            fail_msg("'%s' does not contain '%s'", error.message, pairs[i][1]);
        assert_null(module);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_builtin_backends_are_found),
        cmocka_unit_test(test_unknown_scheme_error_lists_the_backends),
        cmocka_unit_test(test_list_names_each_backend_once),
        cmocka_unit_test(test_valid_module_is_loaded),
        cmocka_unit_test(test_missing_or_incompatible_modules_are_rejected),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
