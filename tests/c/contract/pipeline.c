/* Tests many calls in flight on one connection, at the backend interface. */
#include "os/random.h"
#include "tests/c/contract/contract.h"
#include "tests/c/lib/blocking.h"
#include <stdio.h>
#include <string.h>

enum { MAX_CALLS = 60 };

/* Requests for distinct names, which share the connection and the lease of one contender. */
struct pipeline {
    const struct backend_ops *ops;
    struct contender *owner;
    int n;
    char names[MAX_CALLS][24];
    struct lock_request requests[MAX_CALLS];
    struct lock_grant grants[MAX_CALLS];
    struct call calls[MAX_CALLS];
};

static struct pipeline *pipeline_new(struct suite *suite) {
    const struct backend_caps *caps = &suite->backend->caps;
    struct pipeline *pipeline = calloc(1, sizeof *pipeline);
    assert_non_null(pipeline);
    pipeline->ops = suite->backend;
    pipeline->owner = contender_new(suite, "pipeline");
    contender_create_lease(suite, pipeline->owner);

    int64_t n = MAX_CALLS;
    if (caps->max_calls_per_conn) n = min_i64(n, caps->max_calls_per_conn);
    if (caps->max_grants_per_conn) n = min_i64(n, caps->max_grants_per_conn);
    pipeline->n = (int)n;

    for (int i = 0; i < pipeline->n; i++) {
        struct lock_request *request = &pipeline->requests[i];
        snprintf(pipeline->names[i], sizeof pipeline->names[i], "pipeline-%d", i);
        *request = pipeline->owner->request;
        request->name = pipeline->names[i];
        request->name_len = strlen(request->name);
        random_bytes(request->owner, sizeof request->owner);
        pipeline->grants[i].request = request;
    }
    return pipeline;
}

static void pipeline_free(struct pipeline *pipeline) {
    const struct lock_ops *ops = pipeline->ops->lock;
    for (int i = 0; i < pipeline->n; i++) {
        if (pipeline->grants[i].priv) ops->free_grant(&pipeline->grants[i], false);
        if (pipeline->requests[i].priv) ops->free_request(&pipeline->requests[i], false);
    }
    free(pipeline);
}

/* Runs an operation for every `step`th request, and returns the number of OP_OK results. */
static int run(struct pipeline *pipeline, call_submit_fn *submit, int step,
               struct deadline deadline) {
    int n = 0;
    for (int i = 0; i < pipeline->n; i += step)
        pipeline->calls[n++] =
            (struct call){.request = &pipeline->requests[i], .grant = &pipeline->grants[i]};
    blocking_pipeline(pipeline->ops, &pipeline->owner->conn, submit, pipeline->calls, n, deadline);

    /* On Kubernetes, the first use of a name is a tie. */
    if (n == 1 && pipeline->calls[0].result == OP_REJECTED && pipeline->calls[0].busy.tie) {
        pipeline->owner->suite->fixture->advance_ms(pipeline->calls[0].busy.retry_after_ms);
        return run(pipeline, submit, step, deadline);
    }

    int succeeded = 0;
    for (int i = 0; i < n; i++)
        succeeded += pipeline->calls[i].result == OP_OK;
    return succeeded;
}

static void test_each_pipelined_call_gets_its_own_reply(void **state) {
    struct suite *suite = *state;
    const struct lock_ops *ops = suite->backend->lock;
    struct pipeline *even = pipeline_new(suite);
    struct pipeline *all = pipeline_new(suite);
    struct contender *observer = contender_new(suite, "observer");
    int n_even = (even->n + 1) / 2;

    assert_int_equal(run(even, ops->acquire, 2, test_deadline()), n_even);
    run(all, ops->acquire, 1, test_deadline());
    for (int i = 0; i < all->n; i++) {
        const struct pipeline *holder = i % 2 ? all : even;
        struct lock_record record;
        assert_int_equal(all->calls[i].result, holder == all ? OP_OK : OP_REJECTED);
        assert_int_equal(contender_count_records(suite, observer, all->names[i], &record), 1);
        if (record.token) assert_int_equal(record.token, holder->grants[i].token);
    }

    assert_int_equal(run(even, ops->verify, 2, test_deadline()), n_even);
    assert_int_equal(run(even, ops->release, 2, test_deadline()), n_even);
    assert_int_equal(run(all, ops->acquire, 2, test_deadline()), n_even);
    assert_int_equal(run(all, ops->release, 1, test_deadline()), all->n);
    assert_int_equal(contender_count_records(suite, observer, NULL, NULL), 0);

    pipeline_free(even);
    pipeline_free(all);
}

/* The deadline has passed, so blocking_pipeline closes the connection right after the flush. It
 * aborts unless each call completes exactly once. */
static void test_disconnect_reports_which_calls_may_have_run(void **state) {
    struct suite *suite = *state;
    struct pipeline *pipeline = pipeline_new(suite);
    struct contender *observer = contender_new(suite, "observer");
    assert_true(contender_acquire(suite, pipeline->owner, false));

    run(pipeline, suite->backend->lock->acquire, 1, (struct deadline){clock_now_ns(), -1});
    for (int i = 0; i < pipeline->n; i++) {
        enum op_result result = pipeline->calls[i].result;
        int records = contender_count_records(suite, observer, pipeline->names[i], NULL);
        assert_int_not_equal(result, OP_REJECTED);
        if (result != OP_INDETERMINATE) assert_int_equal(records, result == OP_OK ? 1 : 0);
    }
    pipeline_free(pipeline);
}

const struct contract_case pipeline_cases[] = {
    CASE(test_each_pipelined_call_gets_its_own_reply, ALWAYS),
    CASE(test_disconnect_reports_which_calls_may_have_run, OWNERS),
    {0},
};
