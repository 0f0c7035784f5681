#include "base/list.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <cmocka.h>

static void test_keeps_order_while_items_are_removed(void **state) {
    (void)state;
    struct item {
        LIST_LINK(item) link;
    } items[3];
    LIST_OF(item) list = {0};
    list_append(&list, &items[1], link);
    list_prepend(&list, &items[0], link);
    list_append(&list, &items[2], link);

    int count = 0;
    list_for_each_safe (item, &list, link) {
        assert_ptr_equal(item, &items[count++]);
        list_remove(&list, item, link);
    }
    assert_int_equal(count, 3);
    assert_true(list_is_empty(&list));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_keeps_order_while_items_are_removed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
