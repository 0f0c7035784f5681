#include "tests/c/system/kubernetes/fake_api.h"
#include "os/clock.h"
#include <stdlib.h>
#include <string.h>
#include <time.h>

struct fake_api api;

int64_t __wrap_clock_now_ns(void);
int64_t __wrap_clock_now_ns(void) {
    return api.now_ms * NS_PER_MS;
}

static json_t *encode_now(void) {
    char text[32];
    time_t now_s = api.now_ms / 1000;
    strftime(text, sizeof text, "%FT%TZ", gmtime(&now_s));
    return json_string(text);
}

static json_t *get_metadata(const json_t *lease, const char *key) {
    return json_object_get(json_object_get(lease, "metadata"), key);
}

/* Rejects the request if `object` is NULL. */
static enum op_result reply(struct kube_op *op, const json_t *object) {
    json_decref(op->object);
    op->object = json_deep_copy(object);
    op->sent_ns = api.now_ms * NS_PER_MS;
    op->date_s = api.now_ms / 1000;
    api.now_ms += api.reply_delay_ms;
    return object ? OP_OK : OP_REJECTED;
}

enum op_result kube_get(struct kube_op *op) {
    api.reads++;
    if (api.read_fault) return api.read_fault;
    return reply(op, json_object_get(api.leases, op->name));
}

enum op_result kube_list(struct kube_op *op, const char *group) {
    if (api.read_fault) return api.read_fault;

    json_auto_t *list = json_pack("{s[]}", "items");
    const char *name;
    json_t *lease;
    json_object_foreach(api.leases, name, lease) {
        const char *label = kube_text(get_metadata(lease, "labels"), KUBE_GROUP_LABEL);
        if (!*group || strcmp(label, group) == 0)
            json_array_append(json_object_get(list, "items"), lease);
    }
    return reply(op, list);
}

/* Like the real server, it records no writes once managedFields has been removed. */
enum op_result kube_put(struct kube_op *op, enum kube_writer writer) {
    json_int_t version =
        json_integer_value(get_metadata(json_object_get(api.leases, op->name), "resourceVersion"));
    api.writes++;
    if (api.write_fault) return api.write_fault;
    if (api.conflicts-- > 0) return reply(op, NULL);
    if (version != json_integer_value(get_metadata(op->object, "resourceVersion")))
        return reply(op, NULL);

    json_t *lease = json_deep_copy(op->object);
    json_t *metadata = json_object_get(lease, "metadata");
    json_object_set_new(metadata, "resourceVersion", json_integer(version + 1));
    if (!version) {
        json_object_set_new(metadata, "creationTimestamp", encode_now());
        json_object_set_new(metadata, "managedFields", json_array());
    }
    json_array_append_new(json_object_get(metadata, "managedFields"),
                          json_pack("{so s{s{}}}", "time", encode_now(), "fieldsV1",
                                    writer == KUBE_HOLDER ? "f:spec" : "f:metadata"));
    json_object_set_new(api.leases, op->name, lease);
    return reply(op, lease);
}

#pragma GCC diagnostic ignored "-Wunused-parameter"

enum op_result kube_check_namespace(struct kube_op *op) {
    return OP_OK;
}

enum op_result kube_open(const struct url *url, struct blocking_config **ret, pawl_error *error) {
    abort();
}

void kube_close(struct blocking_config *config) {
    abort();
}

enum op_result kube_connect(struct blocking_config *config, struct deadline deadline,
                            struct blocking_session **ret, pawl_error *error) {
    abort();
}

void kube_disconnect(struct blocking_session *session, enum close_mode mode) {
    abort();
}
