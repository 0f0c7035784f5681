#include "backends/postgresql/wait.h"
#include "backends/postgresql/errors.h"
#include "backends/postgresql/postgresql.h"
#include "os/clock.h"
#include <assert.h>
#include <stdio.h>
#include <string.h>

static pg_reply_fn on_slice;

static void clear_steps(struct pg_wait *wait) {
    for (int i = 0; i < SLICE_STEP_COUNT; i++) {
        PQclear(wait->steps[i].result);
        wait->steps[i] = (struct pg_query){0};
    }
}

void pg_wait_reset(struct backend_conn *conn) {
    clear_steps(&conn->wait);
    conn->wait = (struct pg_wait){0};
}

bool pg_wait_is_parked(const struct backend_conn *conn) {
    return conn->wait.in_slice && !conn->wait.caller;
}

/* --- ending a wait --- */

static void unpin(struct backend_conn *conn, struct pg_call *state) {
    state->call->request->pinned_conn = NULL;
    pg_wait_reset(conn);
}

static void on_unlock_all(struct backend_conn *conn, struct pg_query *query) {
    if (pg_query_repeat_if_aborted(conn, query)) return;
    if (!pg_query_succeeded(query)) {
        pg_error_from_result(query->result, conn->node, &conn->failure);
        return;
    }

    enum op_result outcome = conn->wait.outcome;
    unpin(conn, pg_call_of(query));
    pg_call_finish(conn, pg_call_of(query), outcome);
}

/* Releases the gate and the lock, which even a failed slice may have acquired. */
static void leave_queue(struct backend_conn *conn, enum op_result outcome) {
    assert(pg_held_is_empty(&conn->held));
    conn->wait.outcome = outcome;
    conn->wait.caller->call->busy.retry_after_ms = BUSY_RETRY_MS;
    conn->wait.caller->call->busy.holder_deferred = true;
    pg_call_send(conn, conn->wait.caller, STATEMENT_UNLOCK_ALL, on_unlock_all);
}

static void on_gate_opened(struct backend_conn *conn, struct pg_query *query) {
    if (pg_query_repeat_if_aborted(conn, query)) return;
    if (!pg_query_succeeded(query)) pg_error_from_result(query->result, conn->node, &conn->failure);

    unpin(conn, pg_call_of(query));
    pg_call_grant(conn, pg_call_of(query));
}

static void accept_lock(struct backend_conn *conn, const PGresult *grant_row) {
    struct pg_call *state = conn->wait.caller;
    assert(pg_held_is_empty(&conn->held)); /* so the grant cannot be a reentrant one */
    if (!pg_call_track_lock(conn, state, grant_row)) return;

    if (conn->wait.closed_gate) {
        pg_call_send(conn, state, STATEMENT_OPEN_GATE, on_gate_opened);
    } else {
        unpin(conn, state);
        pg_call_grant(conn, state);
    }
}

/* --- slices --- */

static void report_queued(struct backend_conn *conn) {
    struct pg_wait *wait = &conn->wait;
    struct pg_call *state = wait->caller;
    struct lock_busy_info *busy = &state->call->busy;
    busy->queued = true;
    busy->holder_deferred = !*busy->holder && wait->slices_sent <= 1;
    busy->wake_fd = PQsocket(conn->pq);
    busy->retry_after_ms = clock_poll_ms(clock_now_ns(), wait->slice_end_ns);

    wait->caller = NULL;
    pg_call_finish(conn, state, OP_REJECTED);
}

static struct pg_query *add_step(struct backend_conn *conn, int step, enum statement statement,
                                 const char *argument) {
    struct pg_query *query = &conn->wait.steps[step];
    query->statement = statement;
    query->request = statement < STATEMENT_FIRST_WITHOUT_KEY ? conn->wait.caller->request : NULL;
    query->argument = argument;
    pg_pipeline_submit(conn, query);
    return query;
}

static void send_slice(struct backend_conn *conn, bool saw_reader) {
    static const int lengths_ms[] = {1000, 2000, 5000};
    struct pg_wait *wait = &conn->wait;
    bool shared = wait->caller->request->shared;
    int64_t now = clock_now_ns();
    int64_t check_at_ns = wait->caller->call->check_at_ns;
    int length_ms = lengths_ms[min_i64(wait->slices_sent, 2)];
    if (now < check_at_ns && check_at_ns < clock_after_ms(now, length_ms))
        length_ms = clock_poll_ms(now, check_at_ns);
    snprintf(wait->timeout_ms, sizeof wait->timeout_ms, "%d", length_ms);

    clear_steps(wait);
    if (!shared && !wait->closed_gate)
        add_step(conn, SLICE_CLOSE_GATE, STATEMENT_CLOSE_GATE, saw_reader ? "t" : "f");
    struct pg_query *last =
        add_step(conn, SLICE_WAIT, statement_for_mode(STATEMENT_WAIT, shared), wait->timeout_ms);
    if (!conn->backend->tokens) {
        add_step(conn, SLICE_WAIT_TOKENLESS, STATEMENT_WAIT_TOKENLESS, NULL);
        last = add_step(conn, SLICE_HELD, statement_for_mode(STATEMENT_HELD, shared), NULL);
    }
    if (shared) last = add_step(conn, SLICE_CHECK_GATE, STATEMENT_CHECK_GATE, NULL);
    last->on_reply = on_slice;

    wait->slice_end_ns = clock_after_ms(now, length_ms);
    wait->slices_sent++;
    wait->in_slice = true;
    report_queued(conn);
}

static void on_holder(struct backend_conn *conn, struct pg_query *query) {
    const PGresult *holder = query->result;
    pg_holder_format(holder, 0, pg_call_of(query)->call->busy.holder);
    send_slice(conn, PQntuples(holder) > 0 && result_bool(holder, 0, HOLDER_IS_READER));
}

static void handle_failed_slice(struct backend_conn *conn) {
    for (int i = 0; i < SLICE_STEP_COUNT; i++) {
        const struct pg_query *step = &conn->wait.steps[i];
        if (!step->result || step->interrupted || pg_query_succeeded(step)) continue;

        pg_error_from_lock_result(step->result, conn->node, &conn->wait.caller->call->error);
        leave_queue(conn, OP_FAILED);
        return;
    }
    leave_queue(conn, OP_REJECTED);
}

static bool step_returned_true(const struct pg_wait *wait, int step) {
    const PGresult *result = wait->steps[step].result;
    return PQntuples(result) == 1 && result_bool(result, 0, 0);
}

static void on_slice(struct backend_conn *conn, struct pg_query *last) {
    struct pg_wait *wait = &conn->wait;
    struct pg_call *state = wait->caller;
    if (!state) pg_pipeline_fail(conn, "unexpected reply while waiting for a lock");
    if (!state || pg_is_broken(conn)) return;

    const PGresult *row = wait->steps[conn->backend->tokens ? SLICE_WAIT : SLICE_HELD].result;
    wait->in_slice = false;
    if (step_returned_true(wait, SLICE_CLOSE_GATE)) wait->closed_gate = true;

    if (wait->cancelling)
        leave_queue(conn, OP_OK);
    else if (last->rolled_back)
        handle_failed_slice(conn);
    else if (!result_is_grant(row))
        pg_call_send(conn, state, STATEMENT_HOLDER, on_holder);
    else if (state->request->shared && !step_returned_true(wait, SLICE_CHECK_GATE))
        leave_queue(conn, OP_REJECTED);
    else if (!pg_call_check_token(conn, state, row))
        leave_queue(conn, OP_FAILED);
    else
        accept_lock(conn, row);
}

/* --- operations --- */

void pg_wait_start(struct backend_conn *conn, struct pg_call *state) {
    assert(pg_held_is_empty(&conn->held));
    conn->wait.caller = state;
    state->call->request->pinned_conn = conn;

    /* send_slice completes the call, and the core does not drive a connection without calls. The
     * slice would stay in the buffer, so it is flushed here. A cancellation in progress must not
     * hold it back. */
    pg_pipeline_detach_cancel(conn);
    send_slice(conn, false);
    pg_pipeline_flush(conn, NULL);
}

void pg_wait_resume(struct backend_conn *conn, struct pg_call *state) {
    struct pg_wait *wait = &conn->wait;
    assert(pg_wait_is_parked(conn));
    wait->caller = state;
    if (pg_pipeline_process(conn, NULL) != CONN_OK || !wait->in_slice || !wait->caller) return;

    if (clock_now_ns() < wait->slice_end_ns) report_queued(conn);
}

/* Only a wait on this connection needs cancelling. A closed connection has released its locks.
 *
 * Closing the connection would end the wait even if this process is frozen right afterwards. But a
 * waiting server process notices that only after a second, or at the end of its slice before
 * PostgreSQL 14. Short waits would then pile up on the server, and use up its connections. */
void pg_wait_cancel(struct backend_conn *conn, struct call *call) {
    if (call->request->pinned_conn != conn) {
        call_complete(call, OP_REJECTED);
        return;
    }

    assert(pg_wait_is_parked(conn));
    conn->wait.caller = pg_call_begin(conn, call, call->request);
    conn->wait.cancelling = true;
    pg_pipeline_interrupt(conn);
    pg_pipeline_process(conn, NULL);
}
