#include "net/resp/subscriber.h"
#include "base/map.h"
#include "net/drive.h"
#include "net/resp/layout.h"
#include "os/clock.h"
#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#define OWNER_SIZE 16
#define HISTORY_SIZE 1024
#define QUORUM_WAIT_MS 60
#define RESUBSCRIBE_MS 5000
#define UNPOLLED_CHECK_MS 1000

/* What the subscriber remembers about the copies of a message. */
struct copies {
    uint64_t key;       /* a hash of the message, or with a quorum, of its waiter */
    uint64_t text_hash; /* with a quorum: the waiter's latest message */
    uint32_t senders;   /* with a quorum: bit i is set if link i has received that message */
    const struct resp_link *first_link; /* without a quorum */
};

struct resp_subscriber {
    struct waker *waker;
    int quorum;
    int64_t check_at_ns; /* when to read the links that are not polled */
    size_t n_subscribed;
    size_t n_required;
    int64_t resubscribe_at_ns;           /* INT64_MAX while all links are subscribed */
    struct copies history[HISTORY_SIZE]; /* a ring buffer */
    size_t n_history;                    /* includes the entries that were overwritten */
    size_t n_links;
    struct resp_link *links[];
};

/* --- messages --- */

/* Decodes the request ID, which follows the client ID in the last word of a message. */
static bool parse_owner(const char *text, unsigned char ret[OWNER_SIZE]) {
    const char *space = strrchr(text, ' ');
    if (!space || strlen(space + 1) != RESP_OWNER_LEN) return false;

    const char *digits = space + 1 + RESP_CLIENT_ID_LEN;
    for (int i = 0; i < OWNER_SIZE; i++) {
        char pair[] = {digits[2 * i], digits[2 * i + 1], '\0'};
        if (!isxdigit((unsigned char)pair[0]) || !isxdigit((unsigned char)pair[1])) return false;

        ret[i] = (unsigned char)strtoul(pair, NULL, 16);
    }
    return true;
}

/* Searches from the newest entry, because copies follow each other closely. */
static struct copies *find_or_add_copies(struct resp_subscriber *subscriber, uint64_t key) {
    for (size_t age = 1; age <= HISTORY_SIZE && age <= subscriber->n_history; age++) {
        struct copies *copies = &subscriber->history[(subscriber->n_history - age) % HISTORY_SIZE];
        if (copies->key == key) return copies;
    }

    struct copies *copies = &subscriber->history[subscriber->n_history++ % HISTORY_SIZE];
    *copies = (struct copies){.key = key};
    return copies;
}

/* A message is a copy only if another link delivered its text first. A repetition on the first link
 * is a new message, because a script can publish the same text again. */
static bool is_forwarded_copy(struct resp_subscriber *subscriber, const struct resp_link *link,
                              const char *text) {
    if (subscriber->n_links == 1) return false;

    struct copies *copies = find_or_add_copies(subscriber, map_hash(text, strlen(text)));
    if (!copies->first_link) copies->first_link = link;
    return copies->first_link != link;
}

/* Returns how many instances have now sent this message, or 0 if the link repeats itself. */
static int count_senders(struct resp_subscriber *subscriber, const struct resp_link *link,
                         const char *text, const unsigned char owner[OWNER_SIZE]) {
    struct copies *copies = find_or_add_copies(subscriber, map_hash(owner, OWNER_SIZE));
    uint64_t text_hash = map_hash(text, strlen(text));
    if (copies->text_hash != text_hash) copies->senders = 0;
    copies->text_hash = text_hash;

    size_t index = 0;
    while (subscriber->links[index] != link)
        index++;
    if (copies->senders & (1u << index)) return 0;

    copies->senders |= 1u << index;
    return __builtin_popcount(copies->senders);
}

/* Returns when the waiter should retry, or INT64_MAX if the message changes nothing. */
static int64_t retry_time(struct resp_subscriber *subscriber, const struct resp_link *link,
                          const char *text, const unsigned char owner[OWNER_SIZE]) {
    if (subscriber->quorum && text[0] == MESSAGE_RETRY_NOW) {
        int n_senders = count_senders(subscriber, link, text, owner);
        if (n_senders == subscriber->quorum) return WAKE_NOW;
        return n_senders == 1 ? clock_after_ms(clock_now_ns(), QUORUM_WAIT_MS) : INT64_MAX;
    }

    /* With a quorum, each copy replaces the time of the previous one. */
    if (!subscriber->quorum && is_forwarded_copy(subscriber, link, text)) return INT64_MAX;
    if (text[0] == MESSAGE_RETRY_NOW) return WAKE_NOW;
    if (text[0] != MESSAGE_RETRY_AFTER) return INT64_MAX;

    /* With a longer delay, the waiter's periodic retry comes first. */
    long delay_ms = strtol(text + 1, NULL, 10);
    if (delay_ms < 0 || delay_ms >= MAX_RETRY_MS) return INT64_MAX;
    return clock_after_ms(clock_now_ns(), delay_ms + EXPIRY_MARGIN_MS);
}

static void on_message(struct resp_outcome *outcome, void *data) {
    struct resp_subscriber *subscriber = data;
    const char *text = outcome->reply->element[2]->str;
    unsigned char owner[OWNER_SIZE];
    if (!parse_owner(text, owner)) return;

    int64_t at_ns = retry_time(subscriber, outcome->link, text, owner);
    if (at_ns != INT64_MAX) subscriber->waker->wake(subscriber->waker, owner, at_ns);
}

void resp_discard_message(struct resp_outcome *outcome, void *data) {
    (void)outcome;
    (void)data;
}

/* --- links --- */

static bool is_subscribed(const struct resp_link *link) {
    return link->state != LINK_CLOSED && !resp_link_is_busy(link);
}

/* Updates n_subscribed and resubscribe_at_ns. A slow Redlock instance can still confirm. */
static void count_subscribed(struct resp_subscriber *subscriber) {
    size_t n = 0;
    for (size_t i = 0; i < subscriber->n_links; i++)
        n += is_subscribed(subscriber->links[i]);

    for (size_t i = 0; i < subscriber->n_links && n > subscriber->n_subscribed; i++)
        if (is_subscribed(subscriber->links[i])) resp_enable_keepalive(&subscriber->links[i]->resp);
    subscriber->n_subscribed = n;

    if (n == subscriber->n_links)
        subscriber->resubscribe_at_ns = INT64_MAX;
    else if (subscriber->resubscribe_at_ns == INT64_MAX)
        subscriber->resubscribe_at_ns = clock_after_ms(clock_now_ns(), RESUBSCRIBE_MS);
}

/* Copies the links, so that the subscribed ones come first and are polled. */
static void copy_links(struct resp_subscriber *subscriber, struct resp_link *const links[]) {
    size_t front = 0;
    size_t back = subscriber->n_links;
    for (size_t i = 0; i < subscriber->n_links; i++)
        subscriber->links[is_subscribed(links[i]) ? front++ : --back] = links[i];
}

struct resp_subscriber *resp_subscriber_new(struct resp_link *const links[], size_t n_links,
                                            int quorum, struct waker *waker, pawl_error *error) {
    struct resp_subscriber *subscriber = calloc(1, sizeof *subscriber + n_links * sizeof *links);
    if (!subscriber) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return NULL;
    }

    subscriber->waker = waker;
    subscriber->quorum = quorum;
    subscriber->resubscribe_at_ns = INT64_MAX;
    subscriber->n_links = n_links;
    copy_links(subscriber, links);

    for (size_t i = 0; i < n_links; i++) {
        subscriber->links[i]->on_message =
            i < SUBSCRIBER_MAX_FDS ? on_message : resp_discard_message;
        subscriber->links[i]->message_data = subscriber;
    }
    count_subscribed(subscriber);
    subscriber->n_required = quorum ? (size_t)quorum : subscriber->n_subscribed;
    return subscriber;
}

void resp_subscriber_free(struct resp_subscriber *subscriber) {
    free(subscriber);
}

void resp_subscriber_wait_set(const struct resp_subscriber *subscriber, struct wait_set *set) {
    wait_set_wake_at(set, subscriber->resubscribe_at_ns);
    if (subscriber->n_links > SUBSCRIBER_MAX_FDS) wait_set_wake_at(set, subscriber->check_at_ns);

    for (size_t i = 0; i < subscriber->n_links && i < SUBSCRIBER_MAX_FDS; i++)
        resp_link_wait_set(subscriber->links[i], set);
}

enum conn_status resp_subscriber_process(struct resp_subscriber *subscriber,
                                         const struct wait_set *ready, pawl_error *error) {
    for (size_t i = 0; i < subscriber->n_links; i++)
        resp_link_process_ready(subscriber->links[i], i < SUBSCRIBER_MAX_FDS ? ready : NULL);
    subscriber->check_at_ns = clock_after_ms(clock_now_ns(), UNPOLLED_CHECK_MS);

    count_subscribed(subscriber);
    if (subscriber->n_subscribed >= subscriber->n_required &&
        clock_now_ns() < subscriber->resubscribe_at_ns)
        return CONN_OK;

    error_set(error, PAWL_EUNREACHABLE, NULL, "notifications arrive from only %zu of %zu servers",
              subscriber->n_subscribed, subscriber->n_links);
    return CONN_BROKEN;
}
