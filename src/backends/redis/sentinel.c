/* sentinel.c: where the primary is. Sentinels decide nothing but the address: tokens do not depend
 * on them.
 *
 * The sentinel that leads a failover shows the old address with the new epoch for some seconds
 * (SENTINEL MASTER), therefore an epoch counts only if GET-MASTER-ADDR-BY-NAME says the same before
 * and after it. An old primary stays writable for some ten seconds after a promotion, therefore a
 * sentinel is asked again and again while locks are held.
 */
#include "backends/redis/conn.h"
#include "net/resp/errors.h"
#include "os/clock.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define ANSWERS 2 /* so many sentinels are heard before one is believed, if so many answer */
#define ASK_NS (500 * NS_PER_MS)      /* not asked again sooner */
#define AFRESH_NS (4 * NS_PER_S)      /* and so much later if it did not answer */
#define PATIENCE_NS (200 * NS_PER_MS) /* a sentinel that does not answer must not cost the lock */

static void add_address(const struct resp_config *p, struct resp_conn *w) {
    resp_append_argv(w,
                     (const char *const[]){"SENTINEL", "GET-MASTER-ADDR-BY-NAME", p->master, NULL});
}

static bool same(const redisReply *a, const redisReply *b) {
    return a->type == REDIS_REPLY_ARRAY && b->type == REDIS_REPLY_ARRAY && a->elements == 2 &&
           b->elements == 2 && a->element[0]->str && a->element[1]->str && b->element[0]->str &&
           b->element[1]->str && strcmp(a->element[0]->str, b->element[0]->str) == 0 &&
           strcmp(a->element[1]->str, b->element[1]->str) == 0;
}

static long long epoch_of(const redisReply *master) {
    for (size_t i = 0; master->type == REDIS_REPLY_ARRAY && i + 1 < master->elements; i += 2)
        if (master->element[i]->str && master->element[i + 1]->str &&
            strcmp(master->element[i]->str, "config-epoch") == 0)
            return atoll(master->element[i + 1]->str);
    return -1;
}

static enum op_result hear(const struct resp_config *p, struct watch *w, struct deadline deadline,
                           long long *ret_epoch, pawl_error *error) {
    AUTO_REPLY auth = NULL;
    AUTO_REPLY before = NULL;
    AUTO_REPLY master = NULL;
    AUTO_REPLY after = NULL;
    struct resp_conn *wire = &w->wire;
    wire->action = "asking for";
    wire->name = p->master;
    if (p->sentinel_password) resp_append_auth(wire, p->sentinel_user, p->sentinel_password);
    add_address(p, wire);
    resp_append_argv(wire, (const char *const[]){"SENTINEL", "MASTER", p->master, NULL});
    add_address(p, wire);
    enum op_result result = resp_flush(wire, deadline, error);
    if (result == OP_OK && p->sentinel_password)
        result = resp_read_sentinel_auth(p, wire, deadline, &auth, error);
    if (result == OP_OK)
        result =
            resp_handshake_read(wire, deadline, &before, PAWL_EINVALID, "is it a sentinel?", error);
    if (result == OP_OK && before->type == REDIS_REPLY_NIL) {
        error_set(error, PAWL_EINVALID, wire->node, "sentinel %s knows no master '%s'", wire->node,
                  p->master);
        return OP_FAILED;
    }
    if (result == OP_OK)
        result =
            resp_handshake_read(wire, deadline, &master, PAWL_EINVALID, "is it a sentinel?", error);
    if (result == OP_OK)
        result =
            resp_handshake_read(wire, deadline, &after, PAWL_EINVALID, "is it a sentinel?", error);
    if (result != OP_OK) return OP_FAILED;
    if (!same(before, after)) {
        error_set(error, PAWL_EUNREACHABLE, wire->node,
                  "sentinel %s is just changing the primary of '%s'", wire->node, p->master);
        return OP_FAILED;
    }
    *ret_epoch = epoch_of(master);
    w->port = atoi(after->element[1]->str);
    snprintf(w->address, sizeof w->address, "%s", after->element[0]->str);
    return OP_OK;
}

static enum op_result ask_one(const struct resp_config *p, size_t i, struct deadline deadline,
                              struct watch *ret, long long *ret_epoch, pawl_error *error) {
    enum op_result result = connect_host(p, &p->hosts[i], deadline, &ret->wire, error);
    if (result != OP_OK) return result;
    ret->sentinel = i;
    ret->asked_ns = clock_now_ns();
    result = hear(p, ret, deadline, ret_epoch, error);
    if (result != OP_OK) watch_end(ret, true);
    return result;
}

enum op_result sentinel_find(const struct resp_config *p, struct deadline deadline,
                             struct watch *ret, pawl_error *error) {
    long long best = -2;
    int answers = 0;
    for (size_t i = 0; i < p->n_hosts && answers < ANSWERS; i++) {
        struct watch one = {.wire.fd = -1};
        long long epoch = -1;
        pawl_error own = PAWL_ERROR_INIT;
        /* half of what is left is kept for the primary itself */
        if (ask_one(p, i, deadline_share(deadline, 2 * (p->n_hosts - i)), &one, &epoch, &own) !=
            OP_OK) {
            if (answers == 0) error_all_failed(error, &own, i + 1, "sentinels");
            if (own.code == PAWL_ECANCELLED) break;
            continue;
        }
        answers++;
        if (epoch > best) {
            if (best > -2) watch_end(ret, false);
            *ret = one;
            best = epoch;
        } else {
            watch_end(&one, false);
        }
    }
    return answers ? OP_OK : OP_FAILED;
}

/* The kept sentinel, or the next one of the URL if that does not answer. */
static enum op_result ask_again(const struct resp_config *p, struct watch *w,
                                struct deadline deadline, redisReply **ret) {
    enum op_result result = OP_OK;
    if (w->wire.fd < 0) {
        w->sentinel = (w->sentinel + 1) % p->n_hosts;
        result = connect_host(p, &p->hosts[w->sentinel], deadline, &w->wire, NULL);
        if (result == OP_OK && p->sentinel_password) {
            AUTO_REPLY auth = NULL;
            resp_append_auth(&w->wire, p->sentinel_user, p->sentinel_password);
            result = resp_flush(&w->wire, deadline, NULL);
            if (result == OP_OK)
                result = resp_handshake_read(&w->wire, deadline, &auth, PAWL_EDENIED, "", NULL);
        }
    }
    if (result == OP_OK) {
        add_address(p, &w->wire);
        result = resp_flush(&w->wire, deadline, NULL);
        if (result == OP_OK) result = resp_read_reply(&w->wire, deadline, ret, NULL);
    }
    if (result != OP_OK) watch_end(w, true);
    return result;
}

enum op_result watch_ask(const struct resp_config *p, struct watch *w, struct deadline deadline,
                         pawl_error *error) {
    AUTO_REPLY reply = NULL;
    int64_t now = clock_now_ns();
    if (now - w->asked_ns < ASK_NS) return OP_OK;
    w->asked_ns = now;
    if (deadline.at_ns > now + PATIENCE_NS) deadline.at_ns = now + PATIENCE_NS;
    if (ask_again(p, w, deadline, &reply) != OP_OK || !same(reply, reply)) {
        w->asked_ns = now + AFRESH_NS;
        return OP_OK;
    }
    const char *host = reply->element[0]->str, *port = reply->element[1]->str;
    if (strcmp(host, w->address) == 0 && atoi(port) == w->port) return OP_OK;
    error_set(error, PAWL_EUNREACHABLE, w->wire.node,
              "the primary of '%s' was %s:%d and is now %s:%s, says sentinel %s", p->master,
              w->address, w->port, host, port, w->wire.node);
    return OP_FAILED;
}

void watch_end(struct watch *w, bool quiet) {
    if (w->wire.fd >= 0) resp_close(&w->wire, quiet);
}
