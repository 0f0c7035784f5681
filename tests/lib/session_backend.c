#include "tests/lib/session_backend.h"
#include "os/clock.h"
#include "os/random.h"
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define LOCKS 256

struct bk {
    int nothing;
};
struct bk_session {
    int fd, server; /* the two ends; -1: closed */
    atomic_int users;
    bool unusable;
    int64_t owed_ns; /* when the answer comes that nobody waited for; 0: none */
    int owed;        /* what that question took; -1: nothing */
    struct bk_session *next;
};
static struct lock {
    char name[32];
    struct bk_session *holder; /* NULL: free */
    bool shared;
} locks[LOCKS];

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct bk_session *sessions;
static atomic_uint late_odds, cut_odds;
static atomic_int misuses;
static uint64_t last_token = 1000;

void bound_odds(unsigned late, unsigned cut) {
    late_odds = late;
    cut_odds = cut;
}
int bound_misuses(void) { return misuses; }

int bound_held(void) {
    int n = 0;
    pthread_mutex_lock(&mutex);
    for (int i = 0; i < LOCKS; i++) n += locks[i].holder != NULL;
    pthread_mutex_unlock(&mutex);
    return n;
}

/* --- the server --- */

static void end_locked(struct bk_session *s) {
    for (int i = 0; i < LOCKS; i++)
        if (locks[i].holder == s) locks[i].holder = NULL;
    if (s->server >= 0) close(s->server);
    s->server = -1;
}

void bound_cut_all(void) {
    pthread_mutex_lock(&mutex);
    for (struct bk_session *s = sessions; s; s = s->next) end_locked(s);
    pthread_mutex_unlock(&mutex);
}

/* -1: busy. */
static int lock_locked(struct bk_session *s, const struct bk_claim *claim) {
    int found = -1;
    for (int i = 0; i < LOCKS; i++) {
        if (!locks[i].holder) found = i;
        else if (strcmp(locks[i].name, claim->name) == 0 && locks[i].holder != s && !(locks[i].shared && claim->shared))
            return -1;
    }
    if (found < 0) abort();
    strcpy(locks[found].name, claim->name);
    locks[found].holder = s;
    locks[found].shared = claim->shared;
    return found;
}

static bool unlock_locked(const struct bk_session *s, const struct bk_claim *claim) {
    for (int i = 0; i < LOCKS; i++)
        if (locks[i].holder == s && locks[i].shared == claim->shared && strcmp(locks[i].name, claim->name) == 0) {
            locks[i].holder = NULL;
            return true;
        }
    return false;
}

/* --- questions --- */

static void nap_until(int64_t at_ns, struct bk_until until) {
    struct pollfd cancel = {.fd = until.cancel_fd, .events = POLLIN};
    if (until.at_ns < at_ns) at_ns = until.at_ns;
    for (int64_t now; (now = clock_now_ns()) < at_ns && !cancel.revents;) poll(&cancel, 1, clock_poll_ms(now, at_ns));
}

static enum bk_says trouble(enum bk_says says, const char *why, pawl_error *error) {
    error_set(error, PAWL_EUNREACHABLE, "bound", "%s", why);
    return says;
}

/* As libpq: whoever finds the end of the connection closes the descriptor. */
static bool ended(struct bk_session *s) {
    pthread_mutex_lock(&mutex);
    bool over = s->server < 0;
    pthread_mutex_unlock(&mutex);
    if (over && s->fd >= 0) close(s->fd);
    if (over) s->fd = -1;
    return over;
}

/* The answer that nobody waited for is taken in, and what it took is given back. */
static void settle(struct bk_session *s) {
    pthread_mutex_lock(&mutex);
    if (s->owed >= 0 && locks[s->owed].holder == s) locks[s->owed].holder = NULL;
    pthread_mutex_unlock(&mutex);
    s->owed = -1;
    s->owed_ns = 0;
    s->unusable = false;
}

static enum bk_says begin(struct bk_session *s, struct bk_until until, pawl_error *error) {
    if (atomic_fetch_add(&s->users, 1)) atomic_fetch_add(&misuses, 1);
    if ((unsigned)random_between(0, 999) < cut_odds) {
        pthread_mutex_lock(&mutex);
        end_locked(s);
        pthread_mutex_unlock(&mutex);
    }
    if (ended(s)) return trouble(BK_FAULT, "the session had ended", error);
    if (!s->owed_ns) return BK_YES;
    nap_until(s->owed_ns, until);
    if (clock_now_ns() < s->owed_ns) return trouble(BK_FAULT, "an answer is still to come", error);
    settle(s);
    return BK_YES;
}

static enum bk_says finish(struct bk_session *s, enum bk_says says) {
    atomic_fetch_sub(&s->users, 1);
    return says;
}

/* The effect is there. Whether its answer is, too. */
static enum bk_says reply(struct bk_session *s, int took, enum bk_says says, struct bk_until until, pawl_error *error) {
    if ((unsigned)random_between(0, 999) >= late_odds) return says;
    s->owed_ns = clock_after_ms(clock_now_ns(), random_between(1, 400));
    s->owed = took;
    nap_until(s->owed_ns, until);
    if (clock_now_ns() < s->owed_ns) {
        s->unusable = true;
        return trouble(BK_UNKNOWN, "no answer in time", error);
    }
    s->owed = -1;
    s->owed_ns = 0;
    return says;
}

/* --- the table --- */

static enum bk_says bound_open(const struct url *url, struct bk **ret, pawl_error *error) {
    (void)url, (void)error;
    *ret = calloc(1, sizeof **ret);
    return *ret ? BK_YES : BK_FAULT;
}
static void bound_close(struct bk *bk, bool forked) {
    (void)forked;
    free(bk);
}

static enum bk_says bound_connect(struct bk *bk, struct bk_until until, struct bk_session **ret, pawl_error *error) {
    (void)bk, (void)until;
    int pair[2];
    if ((unsigned)random_between(0, 999) < cut_odds) return trouble(BK_FAULT, "refused", error);
    struct bk_session *s = calloc(1, sizeof *s);
    if (!s || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair)) abort();
    s->fd = pair[0];
    s->server = pair[1];
    s->owed = -1;
    pthread_mutex_lock(&mutex);
    s->next = sessions;
    sessions = s;
    pthread_mutex_unlock(&mutex);
    *ret = s;
    return BK_YES;
}

static void bound_drop(struct bk_session *s, bool forked) {
    (void)forked;
    pthread_mutex_lock(&mutex);
    end_locked(s);
    struct bk_session **at = &sessions;
    while (*at != s) at = &(*at)->next;
    *at = s->next;
    pthread_mutex_unlock(&mutex);
    if (s->fd >= 0) close(s->fd);
    if (s->users) atomic_fetch_add(&misuses, 1);
    free(s);
}

static enum bk_says bound_beat(struct bk_session *s, pawl_error *error) {
    if (s->users) atomic_fetch_add(&misuses, 1);
    if (ended(s)) return trouble(BK_UNKNOWN, "ended", error);
    if (s->owed_ns && clock_now_ns() < s->owed_ns) return BK_NO;
    settle(s);
    return BK_YES;
}

static int bound_fds(struct bk_session *s, const struct bk_grant *grant, int *ret, int max) {
    (void)grant;
    if (!s || s->fd < 0 || max < 1) return 0;
    *ret = s->fd;
    return 1;
}

static void stop_waiting(struct bk_claim *claim) {
    free(claim->of);
    claim->of = NULL;
    claim->pin = NULL;
}

static enum bk_says bound_take(struct bk_session *s, struct bk_claim *claim, bool queue, struct bk_until until,
                               struct bk_grant *ret, struct bk_busy *ret_busy, pawl_error *error) {
    if (claim->of && claim->pin != s) stop_waiting(claim);
    if (s->unusable) atomic_fetch_add(&misuses, 1);
    enum bk_says says = begin(s, until, error);
    int took = -1;
    uint64_t token = 0;
    if (says == BK_YES) {
        pthread_mutex_lock(&mutex);
        took = lock_locked(s, claim);
        token = ++last_token;
        pthread_mutex_unlock(&mutex);
        says = reply(s, took, took < 0 ? BK_NO : BK_YES, until, error);
    }
    if (says == BK_YES) *ret = (struct bk_grant){.claim = claim, .token = token, .left_ms = -1, .pin = s};
    if (says == BK_NO) *ret_busy = (struct bk_busy){.ask_again_ms = 5, .wake_fd = queue ? s->fd : -1, .queued = queue};
    if (says == BK_NO && queue) {
        if (!claim->of) claim->of = malloc(1);
        claim->pin = s;
    } else {
        stop_waiting(claim);
    }
    return finish(s, says);
}

/* What a question without an answer took is given back by the session, or goes with it. */
static enum bk_says bound_forget(struct bk_session *s, struct bk_claim *claim, struct bk_until until,
                                 pawl_error *error) {
    (void)until, (void)error;
    if (atomic_fetch_add(&s->users, 1)) atomic_fetch_add(&misuses, 1);
    stop_waiting(claim);
    return finish(s, BK_NO);
}

static enum bk_says bound_release(struct bk_session *s, struct bk_grant *const grants[], int n, struct bk_until until,
                                  enum bk_says ret[], pawl_error *error) {
    static char sent;
    if (n != 1) abort();
    enum bk_says says = begin(s, until, error);
    ret[0] = BK_UNKNOWN;
    if (says == BK_YES && grants[0]->of == &sent) {
        ret[0] = BK_YES;
    } else if (says == BK_YES) {
        pthread_mutex_lock(&mutex);
        bool was = unlock_locked(s, grants[0]->claim);
        pthread_mutex_unlock(&mutex);
        if (!was && s->server >= 0) atomic_fetch_add(&misuses, 1);
        ret[0] = says = reply(s, -1, was ? BK_YES : BK_NO, until, error);
        if (says == BK_UNKNOWN) grants[0]->of = &sent;
        if (says <= BK_NO) says = BK_YES;
    }
    return finish(s, says);
}

static enum bk_says bound_prove(struct bk_session *s, const struct bk_grant *grant, struct bk_until until,
                                pawl_error *error) {
    enum bk_says says = begin(s, until, error);
    if (says == BK_YES) {
        pthread_mutex_lock(&mutex);
        says = BK_NO;
        for (int i = 0; i < LOCKS; i++)
            if (locks[i].holder == s && strcmp(locks[i].name, grant->claim->name) == 0) says = BK_YES;
        pthread_mutex_unlock(&mutex);
        says = reply(s, -1, says, until, error);
    }
    return finish(s, says);
}

static void bound_end(struct bk_grant *grant, bool forked) { (void)grant, (void)forked; }

const struct backend *bound_backend(void) {
    static const struct backend table = {
        .caps = {.scheme = "bound", .session_bound = true, .shared = true, .per_session = 4},
        .open = bound_open,
        .close = bound_close,
        .connect = bound_connect,
        .drop = bound_drop,
        .beat = bound_beat,
        .fds = bound_fds,
        .take = bound_take,
        .forget = bound_forget,
        .release = bound_release,
        .prove = bound_prove,
        .end = bound_end,
    };
    return &table;
}
