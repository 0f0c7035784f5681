/* doctor.c: is this Redis good for locks? What INFO says (a right that locks need anyhow), and what
 * CONFIG says where it may be asked. */
#include "backends/redis/conn.h"
#include "backends/redis/redis.h"
#include "net/resolve.h"
#include "net/resp/acl.h"
#include "net/resp/errors.h"
#include "pawl.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { SENTINELS_MAX = 32 };

struct looking {
    struct backend_conn *s;
    const char *info;
    doctor_report_fn *find;
    void *data;
};

static void tell(const struct looking *l, const char *id, int level, const char *subject,
                 const char *seen, const char *why, const char *fix) {
    bool fine = level == PAWL_CHECK_OK;
    struct doctor_finding f = {id, level, subject, seen, fine ? "" : why, fine ? "" : fix};
    l->find(&f, l->data);
}

/* "key:value" of INFO; "" if it is not there. */
static const char *info(const struct looking *l, const char *key, char ret[96]) {
    size_t n = strlen(key);
    *ret = 0;
    for (const char *at = strstr(l->info, key); at; at = strstr(at + 1, key))
        if ((at == l->info || at[-1] == '\n') && at[n] == ':') {
            snprintf(ret, 96, "%.*s", (int)strcspn(at + n + 1, "\r\n"), at + n + 1);
            break;
        }
    return ret;
}

static long long number(const struct looking *l, const char *key) {
    char text[96];
    return atoll(info(l, key, text));
}

static void server(const struct looking *l) {
    char version[96], seen[160];
    snprintf(seen, sizeof seen, "Redis %.60s, primary", info(l, "redis_version", version));
    tell(l, "R01", PAWL_CHECK_OK, "server", seen, "", "");
}

static void replicas(const struct looking *l) {
    char seen[96];
    long long n = number(l, "connected_slaves");
    bool followed = l->s->backend->place.master != NULL;
    snprintf(seen, sizeof seen, "%lld replicas%s", n,
             followed ? ", followed through sentinels" : "");
    tell(l, "R02", n && !followed ? PAWL_CHECK_UNSAFE : PAWL_CHECK_OK, "replicas", seen,
         "they follow asynchronously: whoever makes one the primary grants locks again that are "
         "held",
         "redis+sentinel://, so that pawl goes along and tokens rise; and a guard, or --seal");
}

static void eviction(const struct looking *l) {
    char policy[96], seen[160];
    long long most = number(l, "maxmemory");
    bool evicts = *info(l, "maxmemory_policy", policy) && strcmp(policy, "noeviction") != 0;
    snprintf(seen, sizeof seen, "maxmemory %lld, policy %.60s", most, *policy ? policy : "unknown");
    if (!*policy)
        tell(l, "R03", PAWL_CHECK_SKIPPED, "eviction", seen, "", "");
    else
        tell(l, "R03",
             !evicts ? PAWL_CHECK_OK
             : most  ? PAWL_CHECK_UNSAFE
                     : PAWL_CHECK_WARNING,
             "eviction", seen,
             most ? "when memory is full Redis may remove locks that are held, and what counts the "
                    "tokens"
                  : "once maxmemory is set, Redis may remove locks that are held",
             "CONFIG SET maxmemory-policy noeviction, or an instance of its own");
}

static void memory(const struct looking *l) {
    char seen[96];
    long long most = number(l, "maxmemory"), used = number(l, "used_memory"),
              percent = most ? used * 100 / most : 0;
    if (most)
        snprintf(seen, sizeof seen, "%lld bytes are used, maxmemory is %lld", used, most);
    else
        snprintf(seen, sizeof seen, "no limit is set");
    tell(l, "R04", percent >= 90 ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "memory", seen,
         "a full Redis grants no new lock",
         "raise maxmemory, or give locks an instance of their own");
}

static void persistence(const struct looking *l) {
    char status[96];
    bool aof = number(l, "aof_enabled") != 0;
    tell(l, "R05", aof ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "persistence",
         aof ? "appendonly yes" : "appendonly no",
         "a restart forgets what is held, so that a lock can be granted twice within one ttl "
         "(tokens rise all the same)",
         "appendonly yes; or a guard");
    bool bad = strcmp(info(l, "rdb_last_bgsave_status", status), "err") == 0 ||
               strcmp(info(l, "aof_last_write_status", status), "err") == 0;
    tell(l, "R06", bad ? PAWL_CHECK_UNSAFE : PAWL_CHECK_OK, "last write to disk",
         bad ? "it failed" : "well", "Redis refuses every write while it cannot save (MISCONF)",
         "see its log: disk full, or no rights");
    bool loading = number(l, "loading") != 0;
    if (loading)
        tell(l, "R07", PAWL_CHECK_WARNING, "loading", "it is loading its data",
             "no lock can be taken", "wait");
}

static void clients(const struct looking *l) {
    char seen[96];
    long long now = number(l, "connected_clients"), most = number(l, "maxclients");
    if (!most) {
        tell(l, "R08", PAWL_CHECK_SKIPPED, "connections", "this version does not tell its limit",
             "", "");
        return;
    }
    snprintf(seen, sizeof seen, "%lld of %lld", now, most);
    tell(l, "R08", now * 100 / most >= 80 ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "connections", seen,
         "a client that cannot connect can neither take nor keep a lock", "raise maxclients");
}

/* One command; *ret_text: its text, the second element of a list, or "" with an error reply. */
static enum op_result ask(const struct looking *l, const char *const words[],
                          struct deadline deadline, char ret[96], bool *ret_allowed,
                          pawl_error *error) {
    AUTO_REPLY reply = NULL;
    *ret = 0;
    l->s->wire.action = "looking at";
    l->s->wire.name = words[0];
    resp_append_argv(&l->s->wire, words);
    enum op_result result = resp_flush(&l->s->wire, deadline, error);
    if (result == OP_OK) result = resp_read_reply(&l->s->wire, deadline, &reply, error);
    if (result != OP_OK) return result;
    *ret_allowed = reply->type != REDIS_REPLY_ERROR;
    const redisReply *value =
        reply->type == REDIS_REPLY_ARRAY && reply->elements > 1 ? reply->element[1] : reply;
    if (value->str) snprintf(ret, 96, "%.90s", value->str);
    return OP_OK;
}

static enum op_result settings(const struct looking *l, struct deadline deadline,
                               pawl_error *error) {
    static const struct {
        const char *id, *key, *good, *why, *fix;
    } rows[] = {
        {"R09", "timeout", "0",
         "connections that rest are closed: each wait and each renewal may have to dial again",
         "CONFIG SET timeout 0"},
        {"R10", "appendfsync", "always",
         "a crash of the machine forgets grants of the last second, or more",
         "CONFIG SET appendfsync always; or a guard"},
    };
    char value[96], seen[160];
    bool allowed, aof = number(l, "aof_enabled") != 0;
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        enum op_result result = ask(l, (const char *const[]){"CONFIG", "GET", rows[i].key, NULL},
                                    deadline, value, &allowed, error);
        if (result != OP_OK) return result;
        bool matters = i == 0 || aof, fine = strcmp(value, rows[i].good) == 0 || !matters;
        snprintf(seen, sizeof seen,
                 allowed ? "%s %s" : "CONFIG GET %s is not allowed to this user%.0s", rows[i].key,
                 value);
        tell(l, rows[i].id,
             !allowed ? PAWL_CHECK_SKIPPED
             : fine   ? PAWL_CHECK_OK
                      : PAWL_CHECK_WARNING,
             rows[i].key, seen, allowed ? rows[i].why : "", allowed ? rows[i].fix : "");
    }
    return OP_OK;
}

/* Who may not publish is not told when a lock gets free, and tells nobody. */
static enum op_result wake_ups(const struct looking *l, struct deadline deadline,
                               pawl_error *error) {
    char channel[RESP_PREFIX_MAX + 32], said[96];
    bool allowed;
    snprintf(channel, sizeof channel, "%s%%w:0000000000000000", l->s->backend->place.prefix);
    enum op_result result = ask(l, (const char *const[]){"PUBLISH", channel, "", NULL}, deadline,
                                said, &allowed, error);
    if (result != OP_OK) return result;
    tell(l, "R11", allowed ? PAWL_CHECK_OK : PAWL_CHECK_WARNING, "wake-ups",
         allowed ? "PUBLISH is allowed" : said,
         "who waits is not told when a lock gets free, and finds out within some seconds",
         "ACL SETUSER ... +publish +subscribe &pawl:*");
    return OP_OK;
}

/* Over a connection of its own, since listening ends all other talk; and whoever may not connect
 * twice is told of that elsewhere. */
static void look_at_channel(const struct looking *l, struct deadline deadline,
                            struct resp_acl_report *m) {
    struct resp_conn wire;
    struct watch watch = {.wire.fd = -1};
    char run_id[41];
    if (redis_connect_primary(l->s->backend, NULL, deadline, &wire, run_id, &watch, NULL) != OP_OK)
        return;
    resp_acl_check_channel(&l->s->backend->place, &wire, deadline, m);
    resp_close(&wire, false);
    watch_end(&watch, false);
}

/* All that are missing at once: who gives them is often somebody else. */
static enum op_result look_at_permissions(const struct looking *l, struct deadline deadline,
                                          pawl_error *error) {
    struct resp_acl_report m = {.affects_locking = false};
    char fix[440];
    enum op_result result =
        resp_acl_check(&l->s->backend->place, RESP_ACL_REDIS, &l->s->wire, deadline, &m, error);
    if (result != OP_OK) return result;
    look_at_channel(l, deadline, &m);
    snprintf(fix, sizeof fix, "ACL SETUSER ... %s", m.text);
    tell(l, "R12", resp_acl_level(&m), "rights", *m.text ? m.text : "all that locks need",
         resp_acl_reason(&m), fix);
    return OP_OK;
}

static void way_there(const struct looking *l) {
    const struct resp_config *place = &l->s->backend->place;
    bool far = false;
    for (size_t i = 0; i < place->n_hosts; i++)
        far |= !resolve_is_loopback(place->hosts[i].host);
    tell(l, "R13", far && !place->tls ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "encryption",
         place->tls ? "TLS, the server's certificate is verified"
         : far      ? "none, and the network is between"
                    : "none, on this machine",
         "whoever is on the way reads the password and can answer in Redis' place",
         "rediss://, and cacert=");
    tell(l, "R14", far && !place->password ? PAWL_CHECK_WARNING : PAWL_CHECK_OK, "login",
         place->password ? "with a password" : "none", "whoever reaches it can remove any lock",
         "a user of its own: pawl doctor --acl");
}

/* What the sentinels of the URL are, each asked by itself: whoever only looks for the primary asks
 * the first that answer. */
struct sentinels {
    char ids[SENTINELS_MAX][48]; /* of those that tell it */
    size_t n_ids, again;         /* again: named, and one that was named before by another name */
    size_t n_silent, beside;     /* beside: on the primary's host */
    char silent[200];
};

/* One that refuses to tell who it is answers, too. */
static enum op_result ask_sentinel(const struct resp_config *place, struct resp_conn *wire,
                                   struct deadline deadline, char ret[48]) {
    AUTO_REPLY auth = NULL;
    AUTO_REPLY id = NULL;
    if (place->sentinel_password)
        resp_append_auth(wire, place->sentinel_user, place->sentinel_password);
    resp_append_argv(wire, (const char *const[]){"SENTINEL", "MYID", NULL});
    enum op_result result = resp_flush(wire, deadline, NULL);
    if (result == OP_OK && place->sentinel_password)
        result = resp_read_reply(wire, deadline, &auth, NULL);
    if (result == OP_OK) result = resp_read_reply(wire, deadline, &id, NULL);
    *ret = 0;
    if (result == OP_OK && id->type == REDIS_REPLY_STRING) snprintf(ret, 48, "%.47s", id->str);
    return result;
}

static void note_id(struct sentinels *all, const char *id) {
    if (!*id) return;
    for (size_t i = 0; i < all->n_ids; i++)
        if (strcmp(all->ids[i], id) == 0) {
            all->again++;
            return;
        }
    if (all->n_ids < SENTINELS_MAX) strcpy(all->ids[all->n_ids++], id);
}

static void look_at_sentinels(const struct looking *l, struct deadline deadline,
                              struct sentinels *all) {
    const struct resp_config *place = &l->s->backend->place;
    char primary[64], where[64], id[48];
    resolve_peer(l->s->wire.fd, primary);
    for (size_t i = 0; i < place->n_hosts; i++) {
        struct resp_conn wire;
        struct deadline soon = deadline_share(deadline, 2 * (place->n_hosts - i));
        enum op_result result = connect_host(place, &place->hosts[i], soon, &wire, NULL);
        if (result == OP_OK) {
            resolve_peer(wire.fd, where);
            all->beside += *where && strcmp(where, primary) == 0;
            result = ask_sentinel(place, &wire, soon, id);
            resp_close(&wire, true);
        }
        if (result == OP_OK) {
            note_id(all, id);
            continue;
        }
        size_t used = strlen(all->silent);
        snprintf(all->silent + used, sizeof all->silent - used, "%s%.80s:%d",
                 all->n_silent++ ? ", " : "; silent: ", place->hosts[i].host, place->hosts[i].port);
    }
}

static void sentinels(const struct looking *l, struct deadline deadline) {
    char seen[400], same[64] = "";
    struct sentinels all = {.n_ids = 0};
    size_t n = l->s->backend->place.n_hosts;
    if (!l->s->backend->place.master) return;
    look_at_sentinels(l, deadline, &all);
    bool few = n - all.again < 3, all_beside = all.beside == n;
    if (all.again) snprintf(same, sizeof same, ", but only %zu by their ids", n - all.again);
    snprintf(seen, sizeof seen, "the URL names %zu%s%s%s", n, same, all.silent,
             all_beside ? "; all are on the primary's host" : "");
    tell(l, "R15",
         few || all.again || all.n_silent || all_beside ? PAWL_CHECK_WARNING : PAWL_CHECK_OK,
         "sentinels", seen,
         few ? "when those are down nobody says where the primary is; two cannot outvote one that "
               "is cut off"
         : all.again    ? "one is named twice, or two have one id and count as one"
         : all.n_silent ? "one more, and there may be none that agrees to a failover, or says "
                          "where the primary is"
                        : "when that host is down, nobody is left who makes a replica the primary",
         few || all.again || !all.n_silent
             ? "three sentinels on different machines, all of them in the URL"
             : "bring them back");
}

enum op_result redis_doctor(struct backend_conn *s, doctor_report_fn *find, void *data,
                            struct deadline deadline, pawl_error *error) {
    AUTO_REPLY reply = NULL;
    s->wire.action = "looking at";
    s->wire.name = "INFO";
    resp_append_argv(&s->wire, (const char *const[]){"INFO", NULL});
    enum op_result result = resp_flush(&s->wire, deadline, error);
    if (result == OP_OK) result = resp_read_reply(&s->wire, deadline, &reply, error);
    if (result != OP_OK) return result;
    if (reply->type == REDIS_REPLY_ERROR || !reply->str)
        return resp_map_error(&s->wire,
                              reply->str ? reply->str : "INFO does not answer with a text", error);
    const struct looking l = {s, reply->str, find, data};
    server(&l);
    replicas(&l);
    eviction(&l);
    memory(&l);
    persistence(&l);
    clients(&l);
    way_there(&l);
    sentinels(&l, deadline);
    result = settings(&l, deadline, error);
    if (result == OP_OK) result = wake_ups(&l, deadline, error);
    return result == OP_OK ? look_at_permissions(&l, deadline, error) : result;
}
