#include "core/route.h"
#include <limits.h>

/* Calls in flight per connection. Acquires get less, because time in the pipeline shortens their
 * leases, because a call uses far more memory than a held lock, and because releases must always
 * find room. */
#define WINDOW 2048
#define ACQUIRE_WINDOW 128
#define SINGLE_PIPELINE_ACQUIRE_WINDOW 512
#define THROTTLED_WINDOW 16 /* for the whole lane */
#define MAX_PARALLEL_CONNECTS 8

static int lane_limit(const struct service *service, enum lane lane) {
    if (lane == LANE_LOCKS && service->caps.max_lock_conns) return service->caps.max_lock_conns;

    const int limits[N_LANES] = {
        [LANE_RENEW] = 3,
        [LANE_LOCKS] = service->caps.max_calls_per_conn == 1 ? 10 : 4,
        [LANE_ADMIN] = 2,
        [LANE_WAIT] = INT_MAX,
    };
    return limits[lane];
}

int route_max_conns(const struct service *service) {
    return lane_limit(service, LANE_RENEW) + lane_limit(service, LANE_LOCKS) +
           lane_limit(service, LANE_ADMIN);
}

/* The connections that matter to one request. */
struct survey {
    struct conn *unused;
    struct conn *pipeline; /* is in the request's lane and has room */
    struct conn *foreign;  /* is in another lane and has room */
    struct conn *newest;   /* the last one in the lane */
    int n_in_lane;
    int n_silent;
    int n_connecting;
    int n_calls; /* excludes silent connections */
};

enum lane route_lane(enum request_class class) {
    static const enum lane lanes[N_CLASSES] = {
        [CLASS_RENEW] = LANE_RENEW,   [CLASS_RELEASE] = LANE_LOCKS, [CLASS_ADMIN] = LANE_ADMIN,
        [CLASS_ACQUIRE] = LANE_LOCKS, [CLASS_WAIT] = LANE_WAIT,
    };
    return lanes[class];
}

static bool is_exclusive(enum lane lane) {
    return lane == LANE_ADMIN || lane == LANE_WAIT;
}

static bool is_silent(const struct routes *routes, const struct conn *conn) {
    if (!conn_is_in_use(conn) || conn->service->caps.local) return false;
    return conn->overdue || conn->progress_ns < routes->silent_before_ns[conn->lane];
}

static bool is_full_session(const struct conn *conn) {
    int limit = conn->dedicated ? 1 : conn->service->caps.max_grants_per_conn;
    return conn->service->ops->session && limit > 0 && conn->n_pins + conn->n_acquires >= limit;
}

static bool can_serve(const struct routes *routes, const struct conn *conn,
                      enum request_class class) {
    if (conn->state != CONN_STATE_OPEN || conn->must_close || is_silent(routes, conn)) return false;
    if (conn_is_in_use(conn) && is_exclusive(conn->lane)) return false;
    if (is_exclusive(route_lane(class))) return conn->n_pins == 0;
    return !conn->reserved && (class != CLASS_ACQUIRE || !is_full_session(conn));
}

bool route_accepts_bound(const struct conn *conn) {
    /* A caller that drives a connection waits only for its own call, so other requests stay queued
     * until it is done. A ping is sent anyway, because the session's deadline depends on it. */
    bool is_private = conn->driver == DRIVER_CALLER && conn->ping.state == REQUEST_IDLE;
    return conn->state == CONN_STATE_OPEN && !is_private && conn->n_calls < WINDOW;
}

static int acquire_window(const struct service *service) {
    return service->caps.single_pipeline ? SINGLE_PIPELINE_ACQUIRE_WINDOW : ACQUIRE_WINDOW;
}

static bool has_window(const struct conn *conn, enum request_class class) {
    int limit = conn->service->caps.max_calls_per_conn;
    if (limit > 0 && conn->n_calls >= limit) return false;
    if (class == CLASS_ACQUIRE && conn->n_acquires >= acquire_window(conn->service)) return false;
    return route_accepts_bound(conn);
}

bool route_has_alternative(const struct routes *routes, enum request_class class) {
    if (is_exclusive(route_lane(class))) return false;

    list_for_each (conn, &routes->conns, link)
        if (can_serve(routes, conn, class)) return true;
    return false;
}

static struct survey survey_conns(const struct routes *routes, enum request_class class) {
    struct survey survey = {0};

    list_for_each (conn, &routes->conns, link) {
        bool in_lane = conn_is_in_use(conn) && conn->lane == route_lane(class);
        if (in_lane && !(conn_has_grants(conn) && is_full_session(conn))) {
            bool silent = is_silent(routes, conn);
            survey.newest = conn;
            survey.n_in_lane++;
            survey.n_silent += silent;
            survey.n_connecting += conn->state == CONN_STATE_CONNECTING && !silent;
            if (!silent) survey.n_calls += conn->n_calls;
        }
        if (!can_serve(routes, conn, class) || !has_window(conn, class)) continue;

        if (!conn_is_in_use(conn)) {
            if (!survey.unused || survey.unused->driver != DRIVER_NONE) survey.unused = conn;
        } else if (!in_lane) {
            survey.foreign = conn;
        } else if (!survey.pipeline) {
            survey.pipeline = conn;
        }
    }
    return survey;
}

bool route_can_probe(const struct routes *routes, const struct service *service) {
    int n = 0;
    list_for_each (conn, &routes->conns, link) {
        bool is_waiting = conn_is_in_use(conn) && conn->lane == LANE_WAIT;
        n += !is_waiting && !conn_has_grants(conn);
    }
    return n < route_max_conns(service) &&
           survey_conns(routes, CLASS_ADMIN).n_in_lane < lane_limit(service, LANE_ADMIN);
}

/* Returns a healthy connection on which the worker has acquires in flight, or NULL. */
static struct conn *find_acquire_pipeline(const struct routes *routes) {
    list_for_each (conn, &routes->conns, link)
        if (conn->lane == LANE_LOCKS && conn->driver == DRIVER_WORKER &&
            conn->n_acquires > conn->n_abandoned && can_serve(routes, conn, CLASS_ACQUIRE))
            return conn;
    return NULL;
}

/* Returns a connection whose calls have not been submitted yet and can share their request with
 * this one, or NULL. */
static struct conn *find_batch(const struct routes *routes, const struct request *request) {
    list_for_each (conn, &routes->conns, link) {
        const struct call *first = list_first(&conn->calls);
        if (first && first == list_first(&conn->outbox.calls) && first->origin->may_batch &&
            first->origin->class == request->class &&
            conn->n_calls < conn->service->caps.lock_batch &&
            can_serve(routes, conn, request->class) && route_accepts_bound(conn))
            return conn;
    }
    return NULL;
}

/* One new connection serves a whole queue, unless each request needs its own. */
static int connects_needed(const struct request *request) {
    int n = 1;
    if (!is_exclusive(route_lane(request->class))) return n;

    while (n < MAX_PARALLEL_CONNECTS && (request = list_next(request, link)))
        n++;
    return n;
}

struct route route_request(const struct routes *routes, const struct service *service,
                           const struct request *request, bool direct, int64_t now_ns) {
    /* Redlock instances propose the same tokens only if they receive acquires in the same order. An
     * acquire therefore joins the existing pipeline, or waits until that has room. */
    if (request->class == CLASS_ACQUIRE && service->caps.single_pipeline) {
        struct conn *conn = find_acquire_pipeline(routes);
        if (conn)
            return (struct route){has_window(conn, CLASS_ACQUIRE) ? ROUTE_SEND : ROUTE_WAIT, conn};
    }

    enum lane lane = route_lane(request->class);
    struct survey survey = survey_conns(routes, request->class);
    bool has_room = survey.n_in_lane < lane_limit(service, lane);

    bool throttled = lane == LANE_LOCKS && now_ns < routes->throttled_until_ns;
    if (throttled && survey.n_calls >= THROTTLED_WINDOW) return (struct route){ROUTE_WAIT, NULL};

    /* A local backend works in the calling thread, and its connections cost little. */
    if (direct && service->caps.local)
        return (struct route){survey.unused ? ROUTE_SEND : ROUTE_CONNECT, survey.unused};

    if (survey.unused && has_room && (direct || !survey.pipeline))
        return (struct route){ROUTE_SEND, survey.unused};
    if (survey.pipeline) return (struct route){ROUTE_SEND, survey.pipeline};

    struct conn *batch = request->may_batch ? find_batch(routes, request) : NULL;
    if (batch) return (struct route){ROUTE_SEND, batch};

    /* The server may be at its connection limit. Sharing a connection is better than failing. */
    if (now_ns < routes->no_growth_until_ns && route_has_alternative(routes, request->class))
        return (struct route){survey.foreign ? ROUTE_SEND : ROUTE_WAIT, survey.foreign};

    if (has_room && survey.n_connecting < connects_needed(request))
        return (struct route){ROUTE_CONNECT, NULL};

    /* All connections for renewals are silent, so one must make room. Replace the newest: if the
     * service is only slow, it replies first on the older ones. */
    if (lane == LANE_RENEW && survey.n_silent == survey.n_in_lane)
        return (struct route){ROUTE_REPLACE, survey.newest};
    return (struct route){ROUTE_WAIT, NULL};
}
