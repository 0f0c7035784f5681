#include "backends/kubernetes/lease.h"
#include "base/map.h"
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

bool kube_is_valid_name(const char *text) {
    if (strlen(text) >= KUBE_NAME_SIZE) return false;

    for (;; text++) {
        size_t n = strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789-");
        if (n == 0 || text[0] == '-' || text[n - 1] == '-') return false;
        text += n;
        if (*text != '.') return !*text;
    }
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

void kube_lease_group(const char *lock_name, char ret[KUBE_GROUP_SIZE]) {
    snprintf(ret, KUBE_GROUP_SIZE, "%016" PRIx64, map_hash(lock_name, strcspn(lock_name, "#")));
}

json_t *kube_lease_new(const char *lease_name) {
    return json_pack("{ss ss s{ss}}", "apiVersion", "coordination.k8s.io/v1", "kind", "Lease",
                     "metadata", "name", lease_name);
}

/* --- decoding --- */

const char *kube_text(const json_t *object, const char *key) {
    const char *text = json_string_value(json_object_get(object, key));
    return text ? text : "";
}

static bool parse_time(const char *text, struct tm *ret) {
    return sscanf(text, "%4d-%2d-%2dT%2d:%2d:%2d", &ret->tm_year, &ret->tm_mon, &ret->tm_mday,
                  &ret->tm_hour, &ret->tm_min, &ret->tm_sec) == 6;
}

/* The server writes a zero time as null. */
static bool is_optional_time(const json_t *object, const char *key) {
    const json_t *value = json_object_get(object, key);
    return !value || json_is_null(value) || parse_time(kube_text(object, key), &(struct tm){0});
}

static bool fits_int32(json_int_t number) {
    return number >= INT32_MIN && number <= INT32_MAX;
}

static bool has_valid_writes(json_t *writes) {
    for (size_t i = 0; i < json_array_size(writes); i++) {
        const json_t *write = json_array_get(writes, i);
        if (!json_is_object(write) || !is_optional_time(write, "time")) return false;
    }
    return !writes || json_is_array(writes);
}

static bool has_only_strings(json_t *map) {
    for (void *entry = json_object_iter(map); entry; entry = json_object_iter_next(map, entry))
        if (!json_is_string(json_object_iter_value(entry))) return false;
    return !map || json_is_object(map);
}

/* In the format of json_unpack, "s:" is a required member and "s?" an optional one. */
bool kube_lease_is_valid(json_t *object) {
    const char *name, *version, *identity;
    json_t *metadata = json_object_get(object, "metadata"), *spec = json_object_get(object, "spec");
    json_t *annotations = NULL, *writes = NULL;
    json_int_t duration_s = 0, transitions = 0;

    if (json_unpack(metadata, "{s:s s:s s?o s?o}", "name", &name, "resourceVersion", &version,
                    "annotations", &annotations, "managedFields", &writes) != 0 ||
        json_unpack(spec, "{s?s s?I s?I}", "holderIdentity", &identity, "leaseDurationSeconds",
                    &duration_s, "leaseTransitions", &transitions) != 0)
        return false;

    return *version && has_only_strings(annotations) && has_valid_writes(writes) &&
           is_optional_time(metadata, "creationTimestamp") &&
           is_optional_time(spec, "acquireTime") && is_optional_time(spec, "renewTime") &&
           fits_int32(duration_s) && fits_int32(transitions);
}

/* The API server writes all times in UTC. */
static int64_t get_time(const json_t *object, const char *key) {
    struct tm date = {0};
    if (!parse_time(kube_text(object, key), &date)) return 0;

    date.tm_year -= 1900;
    date.tm_mon--;
    return timegm(&date);
}

/* Returns when the server last accepted a change of the spec, or 0 if it has no record of that. */
static int64_t get_write_time(const json_t *metadata) {
    const json_t *writes = json_object_get(metadata, "managedFields");
    int64_t latest_s = 0;

    for (size_t i = 0; i < json_array_size(writes); i++) {
        const json_t *write = json_array_get(writes, i);
        if (json_object_get(json_object_get(write, "fieldsV1"), "f:spec"))
            latest_s = max_i64(latest_s, get_time(write, "time"));
    }
    return latest_s;
}

static void decode_foreign_holder(const char *identity, struct kube_lease *lease) {
    lease->is_foreign = true;
    hash_text(identity, lease->owner);
    strcpy(lease->holder_info, "label=");
    for (const char *byte = identity; *byte; byte++)
        if (!url_escape(lease->holder_info, sizeof lease->holder_info, byte, 1, "-_.")) break;

    /* The server's time is rounded down, so a Lease could seem to expire up to a second early. The
     * durations that pawl writes already allow for that, but a foreign one needs the extra
     * second. */
    lease->duration_s++;
}

void kube_lease_decode(const json_t *object, struct kube_lease *ret) {
    const json_t *metadata = json_object_get(object, "metadata");
    const json_t *annotations = json_object_get(metadata, "annotations");
    const json_t *spec = json_object_get(object, "spec");
    const char *identity = kube_text(spec, "holderIdentity");
    const char *separator = strrchr(identity, '_');
    const char *owner = kube_text(annotations, "pawl/owner");

    *ret = (struct kube_lease){
        .name = kube_text(annotations, "pawl/name"),
        .waiter = kube_text(annotations, "pawl/waiter"),
        .created_s = get_time(metadata, "creationTimestamp"),
        .acquired_s = get_time(spec, "acquireTime"),
        .duration_s = (int32_t)json_integer_value(json_object_get(spec, "leaseDurationSeconds")),
    };
    if (!*ret->name) ret->name = kube_text(metadata, "name");
    ret->has_bad_token = json_object_get(annotations, "pawl/token") &&
                         !token_parse(kube_text(annotations, "pawl/token"), &ret->last_token);

    if (*owner && separator && strcmp(separator + 1, owner) == 0) {
        snprintf(ret->owner, sizeof ret->owner, "%s", owner);
        snprintf(ret->holder_info, sizeof ret->holder_info, "%s",
                 kube_text(annotations, "pawl/holder"));
    } else if (*identity) {
        decode_foreign_holder(identity, ret);
    }

    int64_t written_s = get_write_time(metadata);
    ret->is_recorded = written_s > 0;
    ret->expires_s = (written_s ? written_s : get_time(spec, "renewTime")) + ret->duration_s;
}

/* --- changing --- */

/* Adds the member if it is absent. Returns NULL on failure, on which merge fails. */
static json_t *member(json_t *object, const char *key) {
    if (!json_is_object(json_object_get(object, key)))
        json_object_set_new(object, key, json_object());
    return json_object_get(object, key);
}

/* Copies `fields` into the member `key`, and frees them. */
static bool merge(json_t *object, const char *key, json_t *fields) {
    bool merged = json_object_update(member(object, key), fields) == 0;
    json_decref(fields);
    return merged;
}

static json_t *encode_time(int64_t seconds, unsigned microseconds) {
    char text[32];
    struct tm date;
    strftime(text, sizeof text, "%Y-%m-%dT%H:%M:%S", gmtime_r(&(time_t){(time_t)seconds}, &date));
    return json_sprintf("%s.%06uZ", text, microseconds);
}

bool kube_lease_set_holder(json_t *object, const struct lease_record *holder, int64_t now_s) {
    json_t *metadata = member(object, "metadata");
    json_int_t transitions =
        json_integer_value(json_object_get(member(object, "spec"), "leaseTransitions"));
    char group[KUBE_GROUP_SIZE];
    kube_lease_group(holder->name, group);

    /* As with client-go, kubectl get leases shows the name of the pod. */
    const char *host = strncmp(holder->holder_info, "host=", 5) == 0 ? holder->holder_info + 5 : "";
    json_t *identity = json_sprintf("%.*s%s%s", (int)strcspn(host, "&"), host,
                                    *holder->owner ? "_" : "", holder->owner);

    return merge(object, "spec",
                 json_pack("{so so sI}", "holderIdentity", identity, "acquireTime",
                           encode_time(now_s, 0), "leaseTransitions",
                           (json_int_t)min_i64(transitions + !!*holder->owner, INT32_MAX))) &&
           merge(metadata, "labels", json_pack("{ss}", KUBE_GROUP_LABEL, group)) &&
           merge(metadata, "annotations",
                 json_pack("{ss ss ss}", "pawl/name", holder->name, "pawl/owner", holder->owner,
                           "pawl/holder", holder->holder_info)) &&
           (!holder->token ||
            merge(metadata, "annotations",
                  json_pack("{so ss}", "pawl/token", json_sprintf("%" PRIu64, holder->token),
                            "pawl/waiter", "")));
}

/* The server ignores a write that changes nothing, which two writes within a second could be. Its
 * time has whole seconds, so the microseconds of renewTime are free to count the writes. */
bool kube_lease_set_duration(json_t *object, int64_t duration_s, int64_t now_s) {
    const char *fraction = strchr(kube_text(member(object, "spec"), "renewTime"), '.');
    unsigned writes = fraction ? (unsigned)strtoul(fraction + 1, NULL, 10) : 0;

    return merge(object, "spec",
                 json_pack("{so sI}", "renewTime", encode_time(now_s, (writes + 1) % 1000000),
                           "leaseDurationSeconds", (json_int_t)min_i64(duration_s, INT32_MAX)));
}

bool kube_lease_set_annotation(json_t *object, const char *key, const char *value) {
    return merge(member(object, "metadata"), "annotations", json_pack("{ss}", key, value));
}

bool kube_lease_set_record(json_t *object, int64_t now_s) {
    return merge(object, "metadata",
                 json_pack("{s[{ss ss ss so ss s{s{s{}}}}]}", "managedFields", "manager",
                           "unrecorded", "operation", "Update", "apiVersion",
                           "coordination.k8s.io/v1", "time", encode_time(now_s, 0), "fieldsType",
                           "FieldsV1", "fieldsV1", "f:spec", "f:holderIdentity"));
}
