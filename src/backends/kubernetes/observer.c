#include "backends/kubernetes/observer.h"
#include "base/map.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

#define KEEP_MS 60000 /* after the last read; another Lease can then reuse the entry */

struct watched_lease {
    struct watched_lease *next;
    uint64_t name_hash;
    uint64_t content_hash;
    int64_t last_sent_ns;
    struct kube_observation seen;
};

/* Returns the entry of a name, or else an unused one. Returns NULL if memory is exhausted. */
static struct watched_lease *find(struct kube_observer *observer, uint64_t name_hash, int64_t now) {
    struct watched_lease *unused = NULL;
    for (struct watched_lease *entry = observer->first; entry; entry = entry->next) {
        if (entry->name_hash == name_hash) return entry;
        if (clock_after_ms(entry->last_sent_ns, KEEP_MS) < now) unused = entry;
    }
    if (!unused && (unused = calloc(1, sizeof *unused))) {
        unused->next = observer->first;
        observer->first = unused;
    }
    return unused;
}

struct kube_observation kube_observe(struct kube_observer *observer, const char *name,
                                     const json_t *object, int64_t sent_ns) {
    int64_t now = clock_now_ns();
    struct kube_observation seen = {.unchanged_since_ns = now, .changed_after_ns = INT64_MIN};

    /* The resourceVersion alone can repeat after etcd has been restored. */
    char *content = json_dumps(object, JSON_COMPACT | JSON_SORT_KEYS);
    if (!content) return seen;
    uint64_t name_hash = map_hash(name, strlen(name));
    uint64_t content_hash = map_hash(content, strlen(content));
    free(content);

    pthread_mutex_lock(&observer->mutex);
    struct watched_lease *entry = find(observer, name_hash, now);
    if (entry && entry->content_hash == content_hash)
        seen = entry->seen;
    else if (entry && entry->name_hash == name_hash)
        seen.changed_after_ns = entry->last_sent_ns;
    if (entry) *entry = (struct watched_lease){entry->next, name_hash, content_hash, sent_ns, seen};
    pthread_mutex_unlock(&observer->mutex);
    return seen;
}

void kube_observer_free(struct kube_observer *observer) {
    for (struct watched_lease *entry; (entry = observer->first); free(entry))
        observer->first = entry->next;
}
