#include "backends/kubernetes/lease.h"
#include "base/sha256.h"
#include "base/token.h"
#include "os/clock.h"
#include "os/random.h"
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static void hash_text(const char *text, char ret[65]) {
    unsigned char digest[32];
    sha256(text, strlen(text), digest);
    hex_encode(digest, sizeof digest, ret);
}

void kube_lease_name(const char *lock_name, char ret[KUBE_NAME_SIZE]) {
    /* Leases are never deleted, so the random names of pawl doctor share one. */
    if (strncmp(lock_name, DOCTOR_LOCK_NAME "-", sizeof DOCTOR_LOCK_NAME) == 0)
        lock_name = DOCTOR_LOCK_NAME;

    if (kube_is_valid_name(lock_name))
        strcpy(ret, lock_name);
    else
        hash_text(lock_name, stpcpy(ret, "pawl-"));
}

json_t *kube_lease_new(const char *lease_name) {
    return json_pack("{ss ss s{ss}}", "apiVersion", "coordination.k8s.io/v1", "kind", "Lease",
                     "metadata", "name", lease_name);
}

/* --- decoding --- */

static const char *get_text(const json_t *object, const char *key) {
    const char *text = json_string_value(json_object_get(object, key));
    return text ? text : "";
}

/* The API server writes all times in UTC. */
static int64_t get_time(const json_t *object, const char *key) {
    struct tm date = {0};
    if (sscanf(get_text(object, key), "%4d-%2d-%2dT%2d:%2d:%2d", &date.tm_year, &date.tm_mon,
               &date.tm_mday, &date.tm_hour, &date.tm_min, &date.tm_sec) != 6)
        return 0;

    date.tm_year -= 1900;
    date.tm_mon--;
    return timegm(&date);
}

static void decode_foreign_holder(const json_t *metadata, const char *identity,
                                  struct kube_lease *lease) {
    lease->is_foreign = true;
    hash_text(identity, lease->owner);
    strcpy(lease->holder_info, "label=");
    for (const char *byte = identity; *byte; byte++)
        if (!url_escape(lease->holder_info, sizeof lease->holder_info, byte, 1, "-_.")) break;

    /* The holder's clock may be behind. The server usually records when each field was written. */
    const json_t *writes = json_object_get(metadata, "managedFields");
    for (size_t i = 0; i < json_array_size(writes); i++)
        lease->renewed_s = max_i64(lease->renewed_s, get_time(json_array_get(writes, i), "time"));
}

void kube_lease_decode(json_t *object, struct kube_lease *ret) {
    const json_t *metadata = json_object_get(object, "metadata");
    const json_t *annotations = json_object_get(metadata, "annotations");
    const json_t *spec = json_object_get(object, "spec");
    const char *identity = get_text(spec, "holderIdentity");
    const char *separator = strrchr(identity, '_');
    const char *owner = get_text(annotations, "pawl/owner");

    *ret = (struct kube_lease){
        .object = object,
        .name = get_text(annotations, "pawl/name"),
        .acquired_s = get_time(spec, "acquireTime"),
        .renewed_s = get_time(spec, "renewTime"),
        .duration_s = (int32_t)json_integer_value(json_object_get(spec, "leaseDurationSeconds")),
    };
    if (!*ret->name) ret->name = get_text(metadata, "name");
    token_parse(get_text(annotations, "pawl/token"), &ret->last_token);

    if (*owner && separator && strcmp(separator + 1, owner) == 0) {
        snprintf(ret->owner, sizeof ret->owner, "%s", owner);
        snprintf(ret->holder_info, sizeof ret->holder_info, "%s",
                 get_text(annotations, "pawl/holder"));
        ret->is_ending = *get_text(annotations, "pawl/ending");
    } else if (*identity) {
        decode_foreign_holder(metadata, identity, ret);
    }
}

/* --- changing --- */

/* Adds the member if it is absent. Returns NULL on failure, on which the setters below fail. */
static json_t *member(json_t *object, const char *key) {
    if (!json_is_object(json_object_get(object, key)))
        json_object_set_new(object, key, json_object());
    return json_object_get(object, key);
}

static json_t *annotations_of(struct kube_lease *lease) {
    return member(member(lease->object, "metadata"), "annotations");
}

static bool set_text(json_t *object, const char *key, const char *text) {
    return json_object_set_new(object, key, json_string(text)) == 0;
}

static bool set_integer(json_t *object, const char *key, int64_t value) {
    return json_object_set_new(object, key, json_integer(min_i64(value, INT32_MAX))) == 0;
}

static bool set_time(json_t *object, const char *key, int64_t seconds, unsigned microseconds) {
    char text[48];
    struct tm date;
    gmtime_r(&(time_t){(time_t)seconds}, &date);
    size_t n = strftime(text, sizeof text, "%Y-%m-%dT%H:%M:%S", &date);
    snprintf(text + n, sizeof text - n, ".%06uZ", microseconds);
    return set_text(object, key, text);
}

bool kube_lease_set_holder(struct kube_lease *lease, const struct lease_record *holder,
                           int64_t now_s) {
    json_t *annotations = annotations_of(lease);
    json_t *spec = member(lease->object, "spec");
    json_t *transitions = json_object_get(spec, "leaseTransitions");
    char token[24];
    snprintf(token, sizeof token, "%" PRIu64, holder->token);

    /* As with client-go, kubectl get leases shows the name of the pod. */
    const char *host = strncmp(holder->holder_info, "host=", 5) == 0 ? holder->holder_info + 5 : "";
    char identity[HOLDER_INFO_SIZE + LEASE_OWNER_SIZE];
    snprintf(identity, sizeof identity, "%.*s_%s", (int)strcspn(host, "&"), host, holder->owner);

    return set_text(spec, "holderIdentity", identity) && set_time(spec, "acquireTime", now_s, 0) &&
           set_integer(spec, "leaseTransitions",
                       transitions ? json_integer_value(transitions) + 1 : 0) &&
           set_text(annotations, "pawl/name", holder->name) &&
           set_text(annotations, "pawl/owner", holder->owner) &&
           set_text(annotations, "pawl/holder", holder->holder_info) &&
           (!holder->token || set_text(annotations, "pawl/token", token));
}

bool kube_lease_clear_holder(struct kube_lease *lease) {
    json_object_del(annotations_of(lease), "pawl/owner");
    json_object_del(annotations_of(lease), "pawl/holder");
    return set_text(member(lease->object, "spec"), "holderIdentity", "");
}

/* The server's time has whole seconds, so the microseconds of renewTime can count the writes. */
bool kube_lease_set_duration(struct kube_lease *lease, int64_t duration_s, bool is_ending,
                             int64_t now_s) {
    json_t *spec = member(lease->object, "spec");
    const char *fraction = strchr(get_text(spec, "renewTime"), '.');
    unsigned writes = fraction ? (unsigned)strtoul(fraction + 1, NULL, 10) : 0;

    json_object_del(annotations_of(lease), "pawl/ending");
    return set_time(spec, "renewTime", now_s, (writes + 1) % 1000000) &&
           set_integer(spec, "leaseDurationSeconds", duration_s) &&
           (!is_ending || set_text(annotations_of(lease), "pawl/ending", "true"));
}
