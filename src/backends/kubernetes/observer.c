#include "backends/kubernetes/observer.h"
#include "base/sha256.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>

#define KEEP_MS 10000

static uint64_t hash_text(const char *text) {
    unsigned char digest[32];
    uint64_t hash;
    sha256(text, strlen(text), digest);
    memcpy(&hash, digest, sizeof hash);
    return hash;
}

static struct kube_observation *find(struct kube_observer *observer, uint64_t name_hash) {
    for (size_t i = 0; i < observer->n; i++)
        if (observer->entries[i].name_hash == name_hash) return &observer->entries[i];
    return NULL;
}

static struct kube_observation *make_room(struct kube_observer *observer, int64_t now_ns) {
    struct kube_observation *oldest = observer->entries;
    if (observer->n < sizeof observer->entries / sizeof *oldest)
        return &observer->entries[observer->n++];

    for (size_t i = 0; i < observer->n; i++)
        if (observer->entries[i].keep_until_ns < oldest->keep_until_ns)
            oldest = &observer->entries[i];
    return oldest->keep_until_ns <= now_ns ? oldest : NULL;
}

struct kube_observation kube_observe(struct kube_observer *observer, const char *name,
                                     const json_t *object, int64_t sent_ns, bool keep) {
    int64_t now = clock_now_ns();
    struct kube_observation seen = {
        .name_hash = hash_text(name),
        .unchanged_since_ns = now,
        .changed_after_ns = INT64_MIN,
        .last_sent_ns = sent_ns,
        .keep_until_ns = clock_after_ms(now, keep ? KEEP_MS : 0),
    };

    /* The resourceVersion alone can repeat after etcd has been restored. */
    char *content = json_dumps(object, JSON_COMPACT | JSON_SORT_KEYS);
    if (!content) return seen;
    seen.content_hash = hash_text(content);
    free(content);

    pthread_mutex_lock(&observer->mutex);
    struct kube_observation *entry = find(observer, seen.name_hash);
    if (!entry) {
        entry = make_room(observer, now);
    } else if (entry->content_hash != seen.content_hash) {
        seen.changed_after_ns = entry->last_sent_ns;
    } else {
        seen.unchanged_since_ns = entry->unchanged_since_ns;
        seen.changed_after_ns = entry->changed_after_ns;
    }
    if (entry) *entry = seen;
    pthread_mutex_unlock(&observer->mutex);
    return seen;
}

void kube_forget(struct kube_observer *observer, const char *name) {
    uint64_t name_hash = hash_text(name);

    pthread_mutex_lock(&observer->mutex);
    struct kube_observation *entry = find(observer, name_hash);
    if (entry) *entry = observer->entries[--observer->n];
    pthread_mutex_unlock(&observer->mutex);
}
