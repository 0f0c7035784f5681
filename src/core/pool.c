#include "core/pool.h"
#include "base/lookup.h"
#include "core/session.h"
#include "os/clock.h"
#include <assert.h>

#define SILENT_MS 1000         /* new requests avoid a connection that is silent for this long */
#define ABANDONED_STALL_MS 250 /* the stall timeout if no caller is waiting */
#define OVERTAKE_MS 500        /* a reply to a request that is this much younger exposes a stall */
#define MAX_LATE_REPLY_MS 60000
#define PROBE_INTERVAL_MS 50
#define NO_GROWTH_MS 1000
#define MAX_IDLE_MS 10000
#define ERROR_GRACE_MS 250 /* time for a backend to report that it has reached its deadline */

/* --- queues --- */

static void wake_dispatcher(struct pool *pool) {
    if (pool->n_queued > 0) scheduler_wake(pool->scheduler, &pool->dispatcher);
}

static struct request_queue *queue_of(struct pool *pool, const struct request *request) {
    return request->conn ? &request->conn->bound : &pool->queues[request->class];
}

void pool_submit(struct pool *pool, struct request *request) {
    struct request_queue *queue = queue_of(pool, request);
    assert(request->state == REQUEST_IDLE);
    assert(!request->conn || request->conn->state != CONN_STATE_CLOSED);

    request->state = REQUEST_QUEUED;
    pool->n_queued++;
    if (request->conn && request->class == CLASS_RENEW)
        list_prepend(&queue->requests, request, link);
    else
        list_append(&queue->requests, request, link);

    /* This request avoids connections that are already silent. The limit is fixed here and not at
     * dispatch, or a request that waits for a slow connect would give that up and start another. */
    if (route_lane(request->class) == LANE_LOCKS && !pool->service->caps.local)
        pool->routes.silent_before_ns[LANE_LOCKS] =
            clock_now_ns() - rtt_timeout_ns(&pool->rtt, SILENT_MS);
    wake_dispatcher(pool);
}

void pool_withdraw(struct pool *pool, struct request *request) {
    if (request->state != REQUEST_QUEUED) return;
    list_remove(&queue_of(pool, request)->requests, request, link);
    request->state = REQUEST_IDLE;
    pool->n_queued--;
}

static void complete(struct pool *pool, struct request *request, const struct call *call) {
    request->state = REQUEST_IDLE;
    request->ops->complete(request, call);
    scheduler_wake(pool->scheduler, request->task);
}

static void fail_request(struct pool *pool, struct request *request, const pawl_error *error) {
    struct call call = {.result = OP_FAILED, .error = *error};
    if (!error->code) call.error.code = PAWL_EUNREACHABLE;

    pool_withdraw(pool, request);
    complete(pool, request, &call);
}

static void fail_out_of_memory(struct pool *pool, struct request *request) {
    pawl_error error = PAWL_ERROR_INIT;
    error_set(&error, PAWL_EINTERNAL, NULL, "out of memory");
    fail_request(pool, request, &error);
}

/* A completion changes no queue. */
static void fail_queue(struct pool *pool, struct request_queue *queue, const pawl_error *error) {
    list_for_each_safe (request, &queue->requests, link)
        fail_request(pool, request, error);
}

/* --- drivers --- */

static void set_driver(struct conn *conn, enum conn_driver driver, struct caller *caller) {
    assert(!caller || (driver == DRIVER_CALLER && !caller->conn));
    if (conn->caller) conn->caller->conn = NULL;
    if (caller) caller->conn = conn;
    conn->driver = driver;
    conn->caller = caller;
    conn->poll_slot = -1;
}

/* Wakes the driver. The worker takes a connection that has none. */
static void wake_driver(struct pool *pool, struct conn *conn) {
    if (conn->driver == DRIVER_NONE) set_driver(conn, DRIVER_WORKER, NULL);

    if (conn->caller)
        scheduler_wake_caller(pool->scheduler, conn->caller);
    else
        scheduler_wake_worker(pool->scheduler);
}

void pool_discard(struct pool *pool, struct conn *conn) {
    if (conn->state == CONN_STATE_CLOSED || conn->must_close) return;
    conn->must_close = true;

    if (conn->state == CONN_STATE_CONNECTING)
        connector_cancel(&conn->connector);
    else if (!conn->reserved || conn->lane != LANE_ADMIN)
        wake_driver(pool, conn);
}

static bool is_spare(const struct conn *conn) {
    return !conn_is_in_use(conn) && conn->n_pins == 0 && !conn->must_close &&
           list_is_empty(&conn->bound.requests);
}

static bool has_too_many_spares(const struct pool *pool) {
    int n = 0;
    list_for_each (conn, &pool->routes.conns, link)
        n += is_spare(conn);
    return n > route_max_conns(pool->service);
}

/* Without pipelining, one burst opens many connections, and an SQL server allows only a few hundred
 * for all its clients. All connections but the oldest therefore close after MAX_IDLE_MS without
 * use. Requests prefer the oldest connection, so that the others do become idle. */
static int64_t idle_limit_ns(const struct pool *pool, const struct conn *conn) {
    bool is_surplus = pool->service->caps.max_calls_per_conn == 1 && is_spare(conn) &&
                      conn != list_first(&pool->routes.conns);
    return is_surplus ? clock_after_ms(conn->progress_ns, MAX_IDLE_MS) : INT64_MAX;
}

static int64_t idle_due_ns(const struct pool *pool, const struct conn *conn) {
    return min_i64(conn->wait_set.wake_at_ns, idle_limit_ns(pool, conn));
}

/* Dismisses the driver of a connection without calls. */
static void check_in(struct pool *pool, struct conn *conn) {
    assert(conn->n_calls == 0 && conn->state == CONN_STATE_OPEN);
    set_driver(conn, DRIVER_NONE, NULL);
    if (conn->reserved) return;

    if (is_spare(conn) && has_too_many_spares(pool)) pool_discard(pool, conn);
    if (conn->wait_set.background) wake_driver(pool, conn);
    scheduler_set_alarm(pool->scheduler, idle_due_ns(pool, conn));
}

/* --- slow connects --- */

static bool allows_slow_connect(const struct pool *pool) {
    return pool->service->caps.connect_timeout_ms || !pool->connected_ns;
}

int64_t pool_connect_timeout_ns(const struct pool *pool) {
    int64_t slow_ms = pool->service->caps.connect_timeout_ms;
    if (!pool->connected_ns) slow_ms = max_i64(slow_ms, SLOW_START_MS << pool->rtt.doublings);
    return max_i64(rtt_connect_timeout_ns(&pool->rtt), slow_ms * NS_PER_MS);
}

/* Returns when a second connect should start beside this one, or INT64_MAX. */
static int64_t connect_overdue_ns(const struct pool *pool, const struct conn *conn) {
    int64_t at_ns = conn->progress_ns + rtt_connect_timeout_ns(&pool->rtt);
    bool is_long = clock_after_ms(at_ns, MIN_REQUEST_TIMEOUT_MS) < conn->connector.deadline.at_ns;
    return is_long && !conn->overdue ? at_ns : INT64_MAX;
}

static int64_t lookup_busy_ns(const struct pool *pool, int64_t now_ns) {
    return resolver_busy_ns(pool->service->url->resolver, now_ns);
}

int64_t pool_extend_ns(const struct pool *pool, int64_t since_ns, int connect_ms, int64_t now_ns) {
    if (!connect_ms) return 0;

    int64_t limit_ns = clock_after_ms(since_ns, connect_ms);
    int64_t busy_ns = lookup_busy_ns(pool, now_ns);
    list_for_each (conn, &pool->routes.conns, link) {
        if (conn->state == CONN_STATE_CONNECTING && allows_slow_connect(pool)) busy_ns = now_ns;
        busy_ns = max_i64(busy_ns, conn->connecting_ns);
    }
    if (busy_ns == now_ns) return min_i64(clock_after_ms(now_ns, REQUEST_TIMEOUT_MS), limit_ns);

    /* The request still needs time for its reply. */
    busy_ns = max_i64(busy_ns, pool->connected_ns);
    bool has_waited = since_ns < busy_ns && busy_ns <= limit_ns;
    return has_waited ? clock_after_ms(busy_ns, REQUEST_TIMEOUT_MS) : 0;
}

/* --- dispatching --- */

/* Returns the caller that may drive a connection for the first request of a queue, or NULL. */
static struct caller *direct_caller(const struct pool *pool, const struct request *request) {
    struct caller *caller = request->task->callers;
    bool can_batch = list_next(request, link) && !pool->service->caps.local;
    return caller && !caller->conn && !can_batch ? caller : NULL;
}

static int64_t limit_deadline(const struct request *request, int64_t timeout_ns, int64_t now_ns) {
    int64_t earliest_ns = clock_after_ms(now_ns, MIN_REQUEST_TIMEOUT_MS);
    return min_i64(max_i64(request->deadline_ns, earliest_ns), now_ns + timeout_ns);
}

static void assign(struct pool *pool, struct request *request, struct conn *conn, int64_t now_ns) {
    int64_t timeout_ns = rtt_timeout_ns(&pool->rtt, REQUEST_TIMEOUT_MS);
    struct caller *caller = direct_caller(pool, request);
    bool in_session = request->conn && request != &pool->probe;
    assert(request->state == REQUEST_QUEUED && (!request->conn || request->conn == conn));

    pool_withdraw(pool, request);
    if (!conn_is_in_use(conn)) conn->lane = in_session ? LANE_LOCKS : route_lane(request->class);

    /* The owner moves its deadline after a slow connect, but has not done so yet. */
    bool is_after_connect = request->connect_ms && conn->n_exchanges == 0;
    int64_t deadline_ns =
        is_after_connect ? now_ns + timeout_ns : limit_deadline(request, timeout_ns, now_ns);
    if (!conn_add_request(conn, request, deadline_ns, now_ns)) {
        fail_out_of_memory(pool, request);
        return;
    }

    if (conn->driver == DRIVER_NONE && caller) set_driver(conn, DRIVER_CALLER, caller);
    wake_driver(pool, conn);
}

/* Returns NULL if memory is exhausted. */
static struct conn *add_conn(struct pool *pool, enum lane lane) {
    struct conn *conn = conn_new(pool->service, pool->scheduler);
    if (!conn) return NULL;

    conn->lane = lane;
    list_append(&pool->routes.conns, conn, link);
    return conn;
}

static void open_conn(struct pool *pool, struct request *request, int64_t now_ns) {
    struct conn *conn = add_conn(pool, route_lane(request->class));
    if (!conn) {
        fail_out_of_memory(pool, request);
        return;
    }
    if (pool->service->caps.local) return;

    int64_t timeout_ns = pool_connect_timeout_ns(pool);
    int64_t deadline_ns = limit_deadline(request, timeout_ns, now_ns);

    /* If each lock needs a connection, a burst of requests queues for connects. Their deadlines
     * move while the service makes progress (discount_backlog in acquire.c), so the current
     * deadline must not cut this connect short. */
    if (pool->service->caps.max_grants_per_conn == 1 && pool->progress_ns > 0)
        deadline_ns = now_ns + timeout_ns;
    if (request->connect_ms)
        deadline_ns = now_ns + min_i64(timeout_ns, request->connect_ms * NS_PER_MS);
    conn->short_connect = deadline_ns < now_ns + timeout_ns;
    conn_start_connect(conn, deadline_ns);
    scheduler_set_alarm(pool->scheduler, connect_overdue_ns(pool, conn));
}

static void dispatch_queue(struct pool *pool, struct request_queue *queue) {
    for (struct request *request; (request = list_first(&queue->requests));) {
        int64_t now = clock_now_ns();
        bool direct = direct_caller(pool, request) != NULL;
        struct route route = route_request(&pool->routes, pool->service, request, direct, now);

        switch (route.action) {
        case ROUTE_SEND:
            assign(pool, request, route.conn, now);
            break;
        case ROUTE_CONNECT:
            open_conn(pool, request, now);
            break;
        case ROUTE_REPLACE:
            pool_discard(pool, route.conn);
            return;
        case ROUTE_WAIT:
            return;
        }
    }
}

static void reject_queued(struct pool *pool) {
    pawl_error error = PAWL_ERROR_INIT;
    error_set(&error, PAWL_ECLOSED, NULL, "the client has been shut down");

    for (int class = 0; class < N_CLASSES; class ++)
        fail_queue(pool, &pool->queues[class], &error);
    list_for_each (conn, &pool->routes.conns, link)
        fail_queue(pool, &conn->bound, &error);
}

static void dispatch(struct task *task) {
    struct pool *pool = container_of(task, struct pool, dispatcher);
    if (pool->closed) {
        reject_queued(pool);
        return;
    }

    list_for_each (conn, &pool->routes.conns, link)
        while (!list_is_empty(&conn->bound.requests) && route_accepts_bound(conn))
            assign(pool, list_first(&conn->bound.requests), conn, clock_now_ns());
    for (int class = 0; class < N_CLASSES && pool->n_queued > 0; class ++)
        dispatch_queue(pool, &pool->queues[class]);
}

/* --- timeouts --- */

void pool_abandon(struct pool *pool, struct request *request) {
    if (request->state != REQUEST_IN_FLIGHT || request->call->abandoned) return;

    struct conn *conn = request->call->conn;
    request->call->abandoned = true;
    if (++conn->n_abandoned == conn->n_calls) wake_driver(pool, conn);
}

int64_t pool_give_up_ns(const struct pool *pool, const struct request *request, int64_t deadline_ns,
                        int64_t now_ns) {
    int64_t extended_ns = clock_after_ms(deadline_ns, ERROR_GRACE_MS);
    if (now_ns < deadline_ns || request->state == REQUEST_IDLE) return deadline_ns;

    /* Only the backend can name the silent servers in the error, and it cannot be asked while the
     * driver is inside it. A local backend reports its own timeout. Both get a moment for that. */
    if (request->state == REQUEST_IN_FLIGHT)
        return pool->service->caps.local || request->call->conn->in_io ? extended_ns : deadline_ns;

    list_for_each (conn, &pool->routes.conns, link)
        if (conn->state == CONN_STATE_CONNECTING &&
            conn->connector.deadline.at_ns <= clock_after_ms(deadline_ns, MIN_REQUEST_TIMEOUT_MS))
            return extended_ns;
    return deadline_ns;
}

void pool_explain_timeout(const struct pool *pool, const struct request *request,
                          pawl_error *error) {
    bool in_flight = request->state == REQUEST_IN_FLIGHT;
    conn_explain_timeout(pool->service, in_flight ? request->call : NULL, error);
}

/* Whatever has silenced one connection, such as a NAT, has probably affected the idle ones too. */
static void discard_spares(struct pool *pool, int64_t idle_since_ns) {
    list_for_each (conn, &pool->routes.conns, link)
        if (is_spare(conn) && conn->progress_ns <= idle_since_ns) pool_discard(pool, conn);
}

void pool_avoid_silent(struct pool *pool, int64_t since_ns) {
    discard_spares(pool, since_ns);
    list_for_each (conn, &pool->routes.conns, link)
        if (conn_is_in_use(conn) && !conn->reserved && conn->progress_ns <= since_ns)
            conn->overdue = true;
}

/* --- stalls --- */

/* What to do about a connection whose oldest call gets no reply. INT64_MAX means never. */
struct stall_plan {
    int64_t probe_at_ns;
    int64_t close_at_ns;
};

static struct stall_plan plan_stall(const struct pool *pool, const struct conn *conn) {
    struct stall_plan plan = {INT64_MAX, INT64_MAX};
    if (conn->n_calls == 0) return plan;
    if (conn_has_grants(conn)) {
        plan.close_at_ns = session_deadline_ns(conn);
        return plan;
    }

    const struct request *oldest = list_first(&conn->calls)->origin;
    bool is_renewal = oldest->class == CLASS_RENEW && !oldest->conn;
    int64_t ttl_ms = pool->service->ttl_ms;
    int64_t silent_ns = max_i64(max_i64(conn->progress_ns, conn->input_ns), conn->connecting_ns);
    int64_t stalled_ns = silent_ns + rtt_stall_timeout_ns(&pool->rtt, ttl_ms);
    if (conn->was_dormant) stalled_ns = silent_ns + rtt_timeout_ns(&pool->rtt, OVERTAKE_MS);

    if (!is_renewal && pool->probe.state == REQUEST_IDLE && !pool->closed)
        plan.probe_at_ns =
            max_i64(stalled_ns, clock_after_ms(pool->probe_started_ns, PROBE_INTERVAL_MS));
    if (conn->n_abandoned == conn->n_calls) {
        plan.close_at_ns = conn->progress_ns + rtt_timeout_ns(&pool->rtt, ABANDONED_STALL_MS);
        return plan;
    }

    /* A renewal is repeated elsewhere while it stays in flight. Waiting for its reply thus costs
     * nothing, and its connection stays open until the lease's deadline. Any other connection is
     * given up early once a later request has overtaken it. See pool.h. */
    bool overtaken = pool->answered_ns >= clock_after_ms(silent_ns, OVERTAKE_MS);
    int64_t keep_until_ns = 0;
    if (is_renewal)
        keep_until_ns = oldest->deadline_ns;
    else if (!overtaken && oldest != &pool->probe)
        keep_until_ns = clock_after_ms(silent_ns, max_i64(ttl_ms, REQUEST_TIMEOUT_MS));

    keep_until_ns = min_i64(keep_until_ns, clock_after_ms(silent_ns, MAX_LATE_REPLY_MS));
    plan.close_at_ns = max_i64(stalled_ns, keep_until_ns);
    return plan;
}

static call_submit_fn *prepare_probe(struct request *request, struct call *call) {
    (void)call;
    call_submit_fn *check = request->conn->service->ops->conn->check;
    return check ? check : conn_submit_nothing;
}

static void complete_probe(struct request *request, const struct call *call) {
    struct pool *pool = container_of(request, struct pool, probe);
    request->conn = NULL;

    /* A prompt refusal shows, like a reply, that a new request gets through while the stalled one
     * does not. After a timeout, the drivers start another probe. */
    bool prompt = clock_now_ns() < clock_after_ms(pool->probe_started_ns, OVERTAKE_MS);
    if (call->result == OP_OK || prompt)
        pool->answered_ns = max_i64(pool->answered_ns, pool->probe_started_ns);

    list_for_each (conn, &pool->routes.conns, link)
        if (conn->n_calls > 0) wake_driver(pool, conn);
}

static void start_probe(struct pool *pool, int64_t now_ns) {
    static const struct request_ops ops = {prepare_probe, complete_probe};
    assert(pool->probe.state == REQUEST_IDLE);
    pool->probe_started_ns = now_ns;
    if (!route_can_probe(&pool->routes, pool->service)) {
        discard_spares(pool, now_ns);
        return;
    }

    pool->probe = (struct request){
        .ops = &ops,
        .task = &pool->dispatcher,
        .conn = add_conn(pool, LANE_ADMIN),
        .deadline_ns = INT64_MAX,
        .class = CLASS_ADMIN,
    };
    if (!pool->probe.conn) {
        fail_out_of_memory(pool, &pool->probe);
        return;
    }

    conn_start_connect(pool->probe.conn, now_ns + rtt_connect_timeout_ns(&pool->rtt));
    pool_submit(pool, &pool->probe);
}

static void close_stalled(struct pool *pool, struct conn *conn) {
    assert(conn->n_calls > 0);
    conn_explain_timeout(pool->service, list_first(&conn->calls), &conn->error);
    conn->state = CONN_STATE_CLOSED;

    /* Lengthen the timeouts if the service may only be slow, or each retry would be cut off too. A
     * probe does not rule that out, because it is cheaper than a real request. A reply to another
     * request of the same class does. */
    bool others_reply = pool->reply_ns[list_first(&conn->calls)->origin->class] > conn->progress_ns;
    if (conn->n_abandoned < conn->n_calls && !others_reply) rtt_record_timeout(&pool->rtt);
    discard_spares(pool, conn->progress_ns);
}

/* --- driving --- */

static void record_reply(struct pool *pool, const struct call *call, int64_t now_ns) {
    pool->progress_ns = now_ns;
    pool->reply_ns[call->origin->class] = now_ns;

    bool waited_for_network = call->exchange != call->conn->n_exchanges;
    if (!waited_for_network || call->origin == &pool->probe) return;

    rtt_record_reply(&pool->rtt, call->sent_ns, now_ns);
    pool->answered_ns = max_i64(pool->answered_ns, call->sent_ns);
}

static void run_completions(struct pool *pool, struct conn *conn) {
    if (list_is_empty(&conn->completed.calls)) return;

    int64_t now = clock_now_ns();
    for (struct call *call; (call = conn_next_completed(conn, now));) {
        if (request_completed(call->result)) record_reply(pool, call, now);
        complete(pool, call->origin, call);
        conn_free_call(conn, call);
    }
}

static void free_if_unused(struct conn *conn) {
    if (conn->state == CONN_STATE_CLOSED && conn->driver == DRIVER_NONE && conn->n_pins == 0)
        conn_free(conn);
}

static void close_conn(struct pool *pool, struct conn *conn) {
    conn_disconnect(conn);
    run_completions(pool, conn);
    assert(conn->n_calls == 0);
    fail_queue(pool, &conn->bound, &conn->error);

    list_remove(&pool->routes.conns, conn, link);
    set_driver(conn, DRIVER_NONE, NULL);
    free_if_unused(conn);
    wake_dispatcher(pool);
}

int64_t pool_drive_at_ns(const struct pool *pool, const struct conn *conn) {
    int64_t io_ns = conn_next_ns(conn);
    if (io_ns == 0) return 0;

    struct stall_plan plan = plan_stall(pool, conn);
    return min_i64(io_ns, min_i64(plan.probe_at_ns, plan.close_at_ns));
}

void pool_drive(struct pool *pool, struct conn *conn, int64_t now_ns) {
    /* Read once more before giving up, because this process may have been paused. */
    struct stall_plan plan = plan_stall(pool, conn);
    bool last_chance = now_ns >= plan.close_at_ns;
    bool stalled = last_chance || now_ns >= plan.probe_at_ns;
    if (stalled) conn->must_check = true;

    conn_exchange(conn, now_ns);
    pool->progress_ns = max_i64(pool->progress_ns, conn->input_ns);
    run_completions(pool, conn);
    if (stalled && conn->state != CONN_STATE_CLOSED) {
        plan = plan_stall(pool, conn);
        if (last_chance && now_ns >= plan.close_at_ns)
            close_stalled(pool, conn);
        else if (now_ns >= plan.probe_at_ns)
            start_probe(pool, now_ns);
    }

    bool unusable = conn->state == CONN_STATE_DRAINING || conn->must_close ||
                    now_ns >= idle_limit_ns(pool, conn);
    if (conn->state == CONN_STATE_CLOSED || (unusable && conn->n_calls == 0))
        close_conn(pool, conn);
    else if (conn->n_calls == 0)
        check_in(pool, conn);
    wake_dispatcher(pool);
}

void pool_hand_over(struct pool *pool, struct conn *conn) {
    if (pool->closed) {
        close_conn(pool, conn);
        return;
    }

    set_driver(conn, DRIVER_WORKER, NULL);
    wake_driver(pool, conn);
    wake_dispatcher(pool);
}

/* --- pins --- */

void pool_pin(struct pool *pool, struct pin *pin, struct conn *conn, bool exclusive) {
    assert(!pin->conn && !conn->reserved);
    pin->conn = conn;
    list_append(&conn->pins, pin, link);
    conn->n_pins++;
    conn->reserved = exclusive;
    scheduler_set_alarm(pool->scheduler, session_next_ping_ns(conn));
}

void pool_unpin(struct pool *pool, struct pin *pin) {
    struct conn *conn = pin->conn;
    if (!conn) return;
    assert(conn->n_pins > 0);

    pin->conn = NULL;
    list_remove(&conn->pins, pin, link);
    conn->n_pins--;
    conn->reserved = false;
    conn->dedicated = false;
    if (conn->state == CONN_STATE_OPEN) wake_dispatcher(pool);
    free_if_unused(conn);
}

void pool_return(struct pool *pool, struct pin *pin, bool broken) {
    struct conn *conn = pin->conn;
    assert(conn->reserved && conn->n_calls == 0);
    set_driver(conn, DRIVER_CALLER, NULL);
    pool_unpin(pool, pin);

    if (broken)
        close_conn(pool, conn);
    else
        pool_drive(pool, conn, clock_now_ns());
}

/* --- new connections --- */

/* Returns whether a request waits for another connect, after that of `conn` has timed out. The
 * short deadline of one request must not fail those that have more time. After a slow lookup, the
 * next connect can use its answer. */
static bool has_more_time(const struct pool *pool, const struct request *request,
                          const struct conn *conn, int64_t now_ns) {
    if (!request->connect_ms) return conn->short_connect && request->deadline_ns > now_ns;

    int64_t limit_ns =
        clock_after_ms(conn->progress_ns, max_i64(request->connect_ms - MIN_REQUEST_TIMEOUT_MS, 0));
    return now_ns < limit_ns &&
           (conn->short_connect || lookup_busy_ns(pool, now_ns) > conn->progress_ns);
}

static void handle_connect_failure(struct pool *pool, const struct conn *conn, int64_t now_ns) {
    bool timed_out = now_ns >= conn->connector.deadline.at_ns;
    if (timed_out && !conn->short_connect) rtt_record_timeout(&pool->rtt);

    /* A request's short deadline is no sign that the server has run out of connections. */
    if (!timed_out || !conn->short_connect)
        pool->routes.no_growth_until_ns = clock_after_ms(now_ns, NO_GROWTH_MS);

    for (enum request_class class = 0; class < N_CLASSES; class ++) {
        if (route_lane(class) != conn->lane || route_has_alternative(&pool->routes, class))
            continue;

        list_for_each_safe (request, &pool->queues[class].requests, link)
            if (!timed_out || !has_more_time(pool, request, conn, now_ns))
                fail_request(pool, request, &conn->connector.error);
    }
}

static void finish_connect(struct pool *pool, struct conn *conn) {
    bool connected = connector_join(&conn->connector);
    int64_t now = clock_now_ns();

    if (!connected || conn->must_close) {
        if (!conn->must_close) handle_connect_failure(pool, conn, now);
        set_driver(conn, DRIVER_WORKER, NULL);
        close_conn(pool, conn);
        return;
    }

    list_for_each (other, &pool->routes.conns, link)
        if (other->state == CONN_STATE_CONNECTING && other->overdue && other != pool->probe.conn &&
            other->progress_ns < conn->progress_ns)
            pool_discard(pool, other);

    rtt_record_connect(&pool->rtt, now - conn->progress_ns);
    if (allows_slow_connect(pool)) pool->connected_ns = now;
    /* a probe counts only once it has a reply */
    if (conn != pool->probe.conn) pool->progress_ns = now;
    conn->progress_ns = now;
    conn->overdue = false;
    conn->state = CONN_STATE_OPEN;
    if (pool->service->ops->session && conn->wait_set.n_fds > 0)
        conn->session_fd = conn->wait_set.fds[0].fd;
    check_in(pool, conn);
    wake_dispatcher(pool);
}

/* --- the worker --- */

static int64_t worker_due_ns(const struct pool *pool, const struct conn *conn) {
    if (conn->state == CONN_STATE_CONNECTING)
        return conn->connector.finished || pool->closed ? 0 : connect_overdue_ns(pool, conn);
    if (conn->driver == DRIVER_WORKER) return pool_drive_at_ns(pool, conn);
    return conn->driver == DRIVER_NONE && !conn->reserved ? idle_due_ns(pool, conn) : INT64_MAX;
}

/* Searches from the start, because the list can change whenever the mutex is unlocked. */
static struct conn *next_due(struct pool *pool, int64_t now_ns) {
    scheduler_run_ready(pool->scheduler);
    list_for_each (conn, &pool->routes.conns, link)
        if (conn->worker_pass != pool->worker_pass && worker_due_ns(pool, conn) <= now_ns)
            return conn;
    return NULL;
}

static void run_heartbeat(struct pool *pool, struct conn *conn, int64_t now_ns) {
    if (now_ns < session_next_ping_ns(conn)) return;

    if (conn->ping.state == REQUEST_IDLE)
        pool_submit(pool, session_ping(conn, &pool->dispatcher));
    else
        session_set_late(conn, true);
}

void pool_run(struct pool *pool) {
    int64_t now = clock_now_ns();
    list_for_each (conn, &pool->routes.conns, link)
        run_heartbeat(pool, conn, now);

    pool->worker_pass++;
    for (struct conn *conn; (conn = next_due(pool, now));) {
        conn->worker_pass = pool->worker_pass;
        if (conn->state != CONN_STATE_CONNECTING) {
            set_driver(conn, DRIVER_WORKER, NULL);
            pool_drive(pool, conn, clock_now_ns());
        } else if (conn->connector.finished || pool->closed) {
            finish_connect(pool, conn);
        } else {
            conn->overdue = true;
            wake_dispatcher(pool);
        }
    }
}

int64_t pool_next_ns(const struct pool *pool) {
    int64_t next_ns = INT64_MAX;
    list_for_each (conn, &pool->routes.conns, link)
        next_ns = min_i64(next_ns, min_i64(worker_due_ns(pool, conn), session_next_ping_ns(conn)));
    return next_ns;
}

/* --- lifetime --- */

bool pool_init(struct pool *pool, const struct service *service, struct scheduler *scheduler) {
    *pool = (struct pool){.service = service, .scheduler = scheduler};
    return scheduler_add(scheduler, &pool->dispatcher, dispatch);
}

void pool_close(struct pool *pool) {
    pool->closed = true;
    wake_dispatcher(pool);
    list_for_each (conn, &pool->routes.conns, link)
        pool_discard(pool, conn);

    pool_run(pool);
}

void pool_close_after_fork(struct pool *pool) {
    list_for_each_safe (conn, &pool->routes.conns, link) {
        conn_close_after_fork(conn);
        free_if_unused(conn);
    }
    list_reset(&pool->routes.conns);
}
