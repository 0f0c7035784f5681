/* The memory of the mem: service. The contract tests cover its behaviour. */
#include "backends/mem/store.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

static void test_expired_names_do_not_accumulate(void **state) {
    (void)state;
    struct store *store = store_new("", clock_wall_us());
    for (int i = 0; i < 4 * STORE_BUCKETS; i++) {
        char name[16];
        struct lock_request request = {.name = name, .ttl_ms = 100};
        request.name_len = (size_t)snprintf(name, sizeof name, "%d", i);
        struct lock_grant grant;
        enum op_result result =
            store_acquire(store, &request, false, NULL, NULL, i * NS_PER_S, &grant, NULL, NULL);
        assert_int_equal(result, OP_OK);
    }

    /* A listing at time 0 expires nothing, so it shows all that is stored. */
    int count;
    struct lock_record *records = store_records(store, NULL, NULL, 0, &count);
    assert_in_range(count, 1, STORE_BUCKETS);
    store_free_records(records, count);
    store_free(store);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_expired_names_do_not_accumulate),
    };
    return cmocka_run_group_tests_name("mem_store", tests, NULL, NULL);
}
