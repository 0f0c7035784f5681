/* doctor.c: is this etcd good for locks? What each endpoint of the URL says of itself and of the
 * cluster: no question here needs a right beyond those of a lock. */
#include "backends/etcd/etcd.h"
#include "backends/etcd/txn.h"
#include "net/resolve.h"
#include "os/clock.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    ADVISED_TTL_S = 5,
    ANSWER_MS = 2000, /* for one endpoint: who needs longer is as good as down */
    MEMBERS_MAX = 32,
    TEXT = 200
};

struct looking {
    struct backend_conn *s;
    doctor_report_fn *find;
    void *data;
};

/* What the endpoints said, together. */
struct health {
    uint64_t members[MEMBERS_MAX]; /* that answered */
    int n_members, n_voters;       /* n_voters: of the cluster; 0: not told */
    int n_led;                     /* answers that knew a leader */
    bool mixed, learner, wakes;    /* wakes: badly */
    char cut_off[TEXT];            /* endpoints that know none */
    uint64_t cluster;              /* of the first that answered */
    char other[TEXT];              /* endpoints of another one */
    char version[32], silent[TEXT], alarms[TEXT];
    int n_silent;
    pawl_error why_silent;       /* of the last one */
    char where[MEMBERS_MAX][64]; /* the host behind each endpoint */
    uint64_t who[MEMBERS_MAX];   /* the member behind each endpoint; 0: silent */
    int64_t slowest_us;
    uint64_t first_term, last_term;
};

static void tell(const struct looking *l, const char *id, int level, const char *subject,
                 const char *seen, const char *why, const char *fix) {
    bool quiet = level == PAWL_CHECK_OK || level == PAWL_CHECK_SKIPPED;
    struct doctor_finding f = {id, level, subject, seen, quiet ? "" : why, quiet ? "" : fix};
    l->find(&f, l->data);
}

static int bad(bool is, int level) {
    return is ? level : PAWL_CHECK_OK;
}

static void append(char *to, const char *text) {
    size_t n = strlen(to);
    if (!strstr(to, text)) snprintf(to + n, TEXT - n, n ? ", %s" : "%s", text);
}

/* --- the endpoints --- */

/* true: "no leader" is among them. */
static bool note_alarms(struct health *h, const Pb__StatusResponse *status) {
    bool leaderless = false;
    for (size_t i = 0; i < status->n_errors; i++) {
        if (strstr(status->errors[i], "NOSPACE"))
            append(h->alarms, "NOSPACE");
        else if (strstr(status->errors[i], "CORRUPT"))
            append(h->alarms, "CORRUPT");
        else if (strstr(status->errors[i], "no leader"))
            leaderless = true;
        else
            append(h->alarms, "another one");
    }
    return leaderless;
}

/* etcd-io/etcd issue 15247: a leader that was stopped, or whose disk hung, ends leases that live
 * on. */
static bool wakes_badly(const char *version) {
    int major = 0, minor = 0, patch = 0;
    sscanf(version, "%d.%d.%d", &major, &minor, &patch);
    return major == 3 && (minor < 4 || (minor == 4 && patch < 31) || (minor == 5 && patch < 13));
}

static void note_status(struct health *h, const Pb__StatusResponse *status, const char *node,
                        int64_t took_us) {
    int i = 0;
    if (!h->cluster)
        h->cluster = status->header->cluster_id;
    else if (h->cluster != status->header->cluster_id)
        append(h->other, node);
    h->wakes |= wakes_badly(status->version);
    while (i < h->n_members && h->members[i] != status->header->member_id)
        i++;
    if (i == h->n_members && i < MEMBERS_MAX)
        h->members[h->n_members++] = status->header->member_id;
    if (!*h->version) snprintf(h->version, sizeof h->version, "%s", status->version);
    h->mixed |= strncmp(h->version, status->version, sizeof h->version - 1) != 0;
    h->learner |= status->is_learner;
    if (!h->first_term) h->first_term = status->header->raft_term;
    h->last_term = status->header->raft_term;
    if (took_us > h->slowest_us) h->slowest_us = took_us;
    if (note_alarms(h, status) || status->leader == 0)
        append(h->cut_off, node);
    else
        h->n_led++;
}

/* *ret_who: the member that answered. */
static enum op_result ask_status(struct backend_conn *s, struct deadline deadline, struct health *h,
                                 uint64_t *ret_who, pawl_error *error) {
    Pb__StatusRequest request = PB__STATUS_REQUEST__INIT;
    struct grpc_reply reply;
    int64_t from = clock_now_ns();
    http2_set_context(s->h, "asking for its state", NULL);
    enum op_result result =
        call(s, "/etcdserverpb.Maintenance/Status", &request.base, deadline, &reply, NULL, error);
    if (result != OP_OK) return result;
    Pb__StatusResponse *status = pb__status_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    bool fits = status && status->header;
    if (fits) {
        note_status(h, status, http2_node(s->h), (clock_now_ns() - from) / 1000);
        *ret_who = status->header->member_id;
    }
    pb__status_response__free_unpacked(status, NULL);
    return fits ? OP_OK : protocol_error(s, error);
}

static void note_address(struct health *h, size_t i, const char *host, const struct http2 *way) {
    *h->where[i] = 0;
    if (way) resolve_peer(http2_fd(way), h->where[i]);
    if (!*h->where[i]) snprintf(h->where[i], sizeof h->where[i], "%.60s", host);
}

static void ask_endpoints(const struct looking *l, struct deadline deadline, struct health *h) {
    struct backend *backend = l->s->backend;
    for (size_t i = 0; i < backend->place.n_hosts; i++) {
        struct backend_conn s = {.backend = backend};
        uint64_t ignored;
        pawl_error error = PAWL_ERROR_INIT;
        int64_t end = clock_after_ms(clock_now_ns(), ANSWER_MS);
        struct deadline soon = {.at_ns = end < deadline.at_ns ? end : deadline.at_ns,
                                .cancel_fd = deadline.cancel_fd};
        enum op_result result = connect_member(backend, i, true, soon, &s, &error);
        note_address(h, i, backend->place.hosts[i].host, result == OP_OK ? s.h : NULL);
        if (result == OP_OK)
            result = ask_status(&s, soon, h, i < MEMBERS_MAX ? &h->who[i] : &ignored, &error);
        if (result != OP_OK) {
            char node[160];
            snprintf(node, sizeof node, "%.120s:%d", backend->place.hosts[i].host,
                     backend->place.hosts[i].port);
            append(h->silent, node);
            h->n_silent++;
            h->why_silent = error;
        }
        http2_close(s.h, true);
    }
}

static void ask_members(const struct looking *l, struct deadline deadline, struct health *h,
                        pawl_error *error) {
    Pb__MemberListRequest request = PB__MEMBER_LIST_REQUEST__INIT;
    struct grpc_reply reply;
    if (call(l->s, "/etcdserverpb.Cluster/MemberList", &request.base, deadline, &reply, NULL,
             error) != OP_OK)
        return;
    Pb__MemberListResponse *list = pb__member_list_response__unpack(NULL, reply.size, reply.body);
    free(reply.body);
    for (size_t i = 0; list && i < list->n_members; i++)
        h->n_voters += !list->members[i]->is_learner;
    pb__member_list_response__free_unpacked(list, NULL);
}

/* --- what follows from it --- */

static void server(const struct looking *l, const struct health *h) {
    char seen[TEXT];
    int major = 0, minor = 0;
    sscanf(h->version, "%d.%d", &major, &minor);
    bool old = major < 3 || (major == 3 && minor < 4), wakes = h->wakes;
    snprintf(seen, sizeof seen, "etcd %s%s", h->version,
             h->mixed ? ", and another version at other endpoints" : "");
    tell(l, "E01", bad(old || wakes || h->mixed, PAWL_CHECK_WARNING), "version", seen,
         old     ? "pawl was never tried on it"
         : wakes ? "a leader that was stopped, or whose disk hung, may end live leases when it "
                   "wakes up: their holders "
                   "lose their locks, and are told"
                 : "an upgrade that stopped half way",
         wakes ? "etcd 3.4.31, 3.5.13 or newer" : "finish the upgrade");
}

/* Locks of one do not exclude those of the other. */
static void one_cluster(const struct looking *l, const struct health *h) {
    char seen[2 * TEXT];
    if (l->s->backend->place.n_hosts < 2) return;
    snprintf(seen, sizeof seen,
             *h->other ? "another one at %s" : "the same at each endpoint that answers", h->other);
    tell(l, "E13", bad(*h->other, PAWL_CHECK_UNSAFE), "cluster", seen,
         "locks of two clusters do not exclude each other: two hold the same one",
         "name the members of one cluster: etcdctl endpoint status shows who is of which");
}

static void members(const struct looking *l, struct deadline deadline, struct health *h) {
    pawl_error error = PAWL_ERROR_INIT;
    char seen[TEXT];
    ask_members(l, deadline, h, &error);
    snprintf(seen, sizeof seen, "%d voting member%s", h->n_voters, h->n_voters == 1 ? "" : "s");
    if (!h->n_voters)
        tell(l, "E02", PAWL_CHECK_SKIPPED, "members", error.message, "", "");
    else if (h->n_voters == 1)
        tell(l, "E02", PAWL_CHECK_WARNING, "members", seen,
             "when it is down no lock can be taken or kept, and its disk is the only copy",
             "three members, or five, on different machines");
    else
        tell(l, "E02", bad(h->n_voters % 2 == 0, PAWL_CHECK_WARNING), "members", seen,
             "an even number survives no more failures than one less, and has one more that can "
             "fail",
             "three members, or five");
}

static bool no_majority(const struct health *h) {
    return h->n_led == 0 || (h->n_voters && h->n_members <= h->n_voters / 2 &&
                             h->n_members + h->n_silent > h->n_voters / 2);
}

static void quorum(const struct looking *l, const struct health *h) {
    char seen[3 * TEXT];
    bool none = no_majority(h);
    size_t n = l->s->backend->place.n_hosts;
    snprintf(seen, sizeof seen, "%zu of %zu endpoints answer%s%s%s%s", n - (size_t)h->n_silent, n,
             h->n_silent ? "; silent: " : "", h->silent, *h->cut_off ? "; no leader at " : "",
             h->cut_off);
    tell(l, "E03",
         none ? PAWL_CHECK_UNSAFE : bad(h->n_silent > 0 || *h->cut_off, PAWL_CHECK_WARNING),
         "quorum", seen,
         none ? "without a majority no lock can be taken or renewed"
              : "one more, and there may be no majority",
         "bring them back, or replace them: etcdctl endpoint status");
}

static void endpoints(const struct looking *l, const struct health *h) {
    char seen[TEXT];
    int named = h->n_members + h->n_silent; /* one that is named twice is one */
    if (!h->n_voters) return;
    snprintf(seen, sizeof seen, "the URL names %d, the cluster has %d%s", named, h->n_voters,
             h->learner ? "; one of them does not vote" : "");
    tell(l, "E04", bad(named < h->n_voters || h->learner, PAWL_CHECK_WARNING), "endpoints", seen,
         h->learner
             ? "a member that does not vote serves no locks"
             : "when those that are named are down, the others are not found, and the lock is lost",
         "name every voting member: etcd://e1,e2,e3");
}

static bool one_member(const struct health *h, int i, int j) {
    return h->who[i] && h->who[i] == h->who[j];
}
static bool one_host(const struct health *h, int i, int j) {
    return one_member(h, i, j) || strcmp(h->where[i], h->where[j]) == 0;
}

/* How many endpoints, at the most, are alike; *ret_at: one of them. */
static int most_alike(const struct health *h, int n, bool (*alike)(const struct health *, int, int),
                      int *ret_at) {
    int most = 0;
    for (int i = 0; i < n; i++) {
        int same = 0;
        for (int j = 0; j < n; j++)
            same += i == j || alike(h, i, j);
        if (same > most) most = same, *ret_at = i;
    }
    return most;
}

/* Only you know about power and racks; a member that is named twice, and a host that endpoints have
 * in common, are known here. */
static void independence(const struct looking *l, const struct health *h) {
    char seen[TEXT];
    int at = 0, n = (int)l->s->backend->place.n_hosts;
    if (n > MEMBERS_MAX) n = MEMBERS_MAX;
    if (n < 2) return;
    int twice = most_alike(h, n, one_member, &at), most = most_alike(h, n, one_host, &at);
    if (twice == most && most > 1)
        snprintf(seen, sizeof seen, "%d of %d endpoints are one member", most, n);
    else if (most > 1)
        snprintf(seen, sizeof seen, "%d of %d endpoints are %s %s", most, n,
                 strcmp(h->where[at], THIS_MACHINE) == 0 ? "on" : "at", h->where[at]);
    else
        snprintf(seen, sizeof seen, "%d of %d endpoints at each address", most, n);
    tell(l, "E12", bad(most > 1, PAWL_CHECK_WARNING), "independence", seen,
         most > (n - 1) / 2 ? "one host down, and there is no majority: one member is as good"
                            : "they fail together",
         "a host of its own for each member, and each named once");
}

static void alarms(const struct looking *l, const struct health *h) {
    tell(l, "E05", bad(*h->alarms, PAWL_CHECK_UNSAFE), "alarms", *h->alarms ? h->alarms : "none",
         strstr(h->alarms, "CORRUPT") ? "a member's data differs from the others'"
                                      : "no new lock can be taken",
         strstr(h->alarms, "CORRUPT") ? "replace that member"
                                      : "compact, defragment, then etcdctl alarm disarm");
}

/* What could not be asked is no reason to keep the rest back. */
static void unseen(const struct looking *l, const char *id, const char *subject,
                   const pawl_error *error) {
    tell(l, id, PAWL_CHECK_SKIPPED, subject, error->message, "", "");
}

/* What grants may not carry renewals: a grpc-proxy does not. */
static void renewal(const struct looking *l, struct backend_lease *lease,
                    struct deadline deadline) {
    struct backend_lease *const one[] = {lease};
    enum op_result each = OP_INDETERMINATE;
    int64_t remaining_ms;
    pawl_error error = PAWL_ERROR_INIT;
    bool renewed =
        lease_renew(l->s, one, 1, deadline, &each, &remaining_ms, &error) == OP_OK && each == OP_OK;
    tell(l, "E14", bad(!renewed, PAWL_CHECK_UNSAFE), "renewal",
         renewed          ? "a lease was renewed"
         : *error.message ? error.message
                          : "a lease was gone as soon as it was made",
         "whatever is taken here is lost when its ttl is over",
         "name the members themselves; an etcd grpc-proxy carries no renewals of ours");
}

static void least_ttl(const struct looking *l, struct deadline deadline) {
    char seen[TEXT];
    int64_t remaining_ms = 0, wanted_ms = l->s->backend->ttl_ms;
    struct backend_lease lease = {.ttl_ms = 1000};
    pawl_error error = PAWL_ERROR_INIT;
    enum op_result result = lease_ensure_created(l->s, &lease, deadline, &remaining_ms, &error);
    if (result == OP_OK) renewal(l, &lease, deadline);
    if (result == OP_OK) lease_end(l->s, &lease, deadline, NULL);
    lease_free(&lease);
    if (result != OP_OK) {
        unseen(l, "E06", "ttl", &error);
        return;
    }
    bool raised = wanted_ms && wanted_ms < remaining_ms,
         brief = wanted_ms && wanted_ms < ADVISED_TTL_S * 1000;
    snprintf(seen, sizeof seen,
             "%" PRId64 " ms; this cluster keeps a lease for %" PRId64 " s at the least", wanted_ms,
             remaining_ms / 1000);
    tell(l, "E06", bad(raised || brief, PAWL_CHECK_WARNING), "ttl", seen,
         raised ? "the ttl is raised to that: a dead holder keeps the lock for longer than you said"
                : "a change of leader takes 2 to 3 s, in which nothing is renewed: the lock may be "
                  "lost",
         raised ? "a shorter --election-timeout, or a ttl that says what is true"
                : "a ttl of 5 s or more");
}

/* How often leaders changed in the past is told to nobody without the metrics of the members; what
 * is seen is a change between the first question and the last. */
static void leader(const struct looking *l, struct deadline deadline, const struct health *h) {
    char seen[TEXT];
    struct health again = {0};
    uint64_t who;
    pawl_error error = PAWL_ERROR_INIT;
    if (ask_status(l->s, deadline, &again, &who, &error) != OP_OK || !h->first_term) {
        unseen(l, "E07", "leader", &error);
        return;
    }
    if (no_majority(h) || again.n_led == 0) {
        tell(l, "E07", PAWL_CHECK_UNSAFE, "leader", "none that a majority follows",
             "nothing can be taken or renewed", "bring the members back (E03)");
        return;
    }
    uint64_t elections = again.last_term > h->first_term ? again.last_term - h->first_term : 0;
    snprintf(seen, sizeof seen, "term %" PRIu64 ", %" PRIu64 " elections while we looked",
             again.last_term, elections);
    tell(l, "E07", bad(elections > 0, PAWL_CHECK_WARNING), "leader", seen,
         "it changes often, to be seen so: in each election nothing is renewed for 1 to 3 s",
         "slow disks or a slow network: etcd_disk_wal_fsync_duration_seconds; a longer "
         "--election-timeout");
}

/* --- the way there --- */

/* Whether nothing is told to who does not log in. */
static bool wants_login(const struct looking *l, struct deadline deadline) {
    AUTO_TXN found = NULL;
    char base[PREFIX_MAX + 16];
    struct asking a;
    pawl_error error = PAWL_ERROR_INIT;
    if (l->s->backend->place.user || l->s->backend->place.tls_options.cert) return false;
    base_key(&l->s->backend->place, base);
    ask_begin(&a);
    ask_if(&a, base, NULL, 0);
    ask_range(&a, true, base, NULL, 0);
    return txn(l->s, &a.txn, deadline, &found, &error) != OP_OK && error.code == PAWL_EDENIED;
}

static void access_to(const struct looking *l, struct deadline deadline) {
    const struct etcd_config *place = &l->s->backend->place;
    const char *far = NULL;
    for (size_t i = 0; i < place->n_hosts; i++)
        if (!resolve_is_loopback(place->hosts[i].host)) far = place->hosts[i].host;
    char seen[TEXT];
    snprintf(seen, sizeof seen, "none, and the network is between: %.120s", far ? far : "");
    tell(l, "E09", bad(far && !place->tls, PAWL_CHECK_WARNING), "encryption",
         place->tls ? "TLS, the server's certificate is verified"
         : far      ? seen
                    : "none, on this machine",
         "whoever is on the way reads the password and can answer in etcd's place",
         "etcds://, and cacert=");
    if (wants_login(l, deadline)) {
        tell(l, "E10", PAWL_CHECK_UNSAFE, "login", "none, and it wants one",
             "it tells and gives nothing without",
             "etcd://user:password@host, or a client certificate");
        return;
    }
    bool idle = place->user && !*l->s->token,
         open = !place->user && !place->tls_options.cert && far;
    tell(l, "E10", bad(idle || open, PAWL_CHECK_WARNING), "login",
         *l->s->token  ? "as a user of etcd's"
         : idle        ? "a user is given, but authentication is not enabled there"
         : place->user ? "not needed"
                       : "none",
         "whoever reaches it can remove any lock",
         "etcdctl auth enable, with the role of pawl doctor --acl");
}

static void tokens(const struct looking *l) {
    bool bare = l->s->backend->place.bare;
    tell(l, "E08", bad(bare, PAWL_CHECK_WARNING), "numbers",
         bare ? "token=revision" : "revisions, raised by a base",
         "after a restored snapshot, or in a new cluster, tokens fall below those that guards have "
         "seen",
         "without token=revision; or reset the guards after a restore");
}

enum op_result look_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                           struct deadline deadline, pawl_error *error) {
    const struct looking l = {s, find, data};
    struct health h = {.why_silent = PAWL_ERROR_INIT};
    http2_set_context(s->h, "looking at the service", NULL);
    ask_endpoints(&l, deadline, &h);
    if (h.n_members == 0) { /* what nobody was asked is neither well nor not */
        quorum(&l, &h);
        error_copy(error, &h.why_silent);
        return OP_FAILED;
    }
    server(&l, &h);
    members(&l, deadline, &h);
    one_cluster(&l, &h);
    quorum(&l, &h);
    endpoints(&l, &h);
    independence(&l, &h);
    alarms(&l, &h);
    least_ttl(&l, deadline);
    leader(&l, deadline, &h);
    tokens(&l);
    access_to(&l, deadline);
    char seen[TEXT];
    int64_t ttl_ms = s->backend->ttl_ms ? s->backend->ttl_ms : 15000;
    snprintf(seen, sizeof seen, "the slowest endpoint took %" PRId64 " ms", h.slowest_us / 1000);
    tell(&l, "E11", bad(h.slowest_us / 1000 > ttl_ms / 20, PAWL_CHECK_WARNING), "latency", seen,
         "that is much of the ttl: a slow moment may lose a lock that is held",
         "a longer ttl, or members that are nearer");
    return OP_OK;
}
