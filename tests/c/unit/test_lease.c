/* The sharing and the lifetime of leases. */
#include "core/lease.h"
#include "os/clock.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static int frees;

static void count_free(struct backend_lease *lease) {
    (void)lease;
    frees++;
}

static const struct lease_ops lease_ops = {.free = count_free};
static const struct backend_ops backend = {.lease = &lease_ops};
static const struct service service = {.ops = &backend, .caps.lease_scope = LEASE_SCOPE_SHARED};
static struct leases leases = {.service = &service};
static struct lease_member members[3];

static int set_up(void **state) {
    (void)state;
    frees = 0;
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    for (int i = 0; i < 3; i++)
        lease_detach(&leases, &members[i]);
    lease_free_all(&leases);
    return leases.n != 0;
}

static struct lease *attach(int member, int64_t ttl_ms) {
    assert_true(lease_attach(&leases, &members[member], ttl_ms, NULL));
    return members[member].lease;
}

static void test_members_share_a_lease_by_ttl(void **state) {
    (void)state;
    struct lease *lease = attach(0, 3000);
    assert_ptr_equal(attach(1, 3000), lease);
    assert_ptr_not_equal(attach(2, 4000), lease);
}

static void test_retired_lease_gets_no_new_members(void **state) {
    (void)state;
    struct lease *lease = attach(0, 3000);
    lease->retired = true;
    assert_ptr_not_equal(attach(1, 3000), lease);
}

static void test_unused_lease_stays_until_its_renewal(void **state) {
    (void)state;
    struct lease *lease = attach(0, 3000);
    lease_confirm(&leases, lease, 0, 3000);
    lease_detach(&leases, &members[0]);

    assert_ptr_equal(lease_next(&leases), lease);
    assert_int_equal(lease->timer.at_ns, NS_PER_S);
}

static void test_request_keeps_an_ended_lease_in_memory(void **state) {
    (void)state;
    struct lease *lease = attach(0, 3000);
    lease_ref(lease);
    lease_end(&leases, lease);
    lease_detach(&leases, &members[0]);
    assert_int_equal(frees, 0);

    lease_unref(&leases, lease);
    assert_int_equal(frees, 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_members_share_a_lease_by_ttl, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_retired_lease_gets_no_new_members, set_up, tear_down),
        cmocka_unit_test_setup_teardown(test_unused_lease_stays_until_its_renewal, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(test_request_keeps_an_ended_lease_in_memory, set_up,
                                        tear_down),
    };
    return cmocka_run_group_tests_name("lease", tests, NULL, NULL);
}
