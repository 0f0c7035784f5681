/* The native methods for guards. */
#include "convert.h"
#include <pawl_guard.h>

struct write_names {
    name_buffer resource;
    name_buffer lock;
    name_buffer service;
};

static pawl_guard_write describe_write(JNIEnv *env, jbyteArray resource, jbyteArray lock,
                                       jlong token, jbyteArray service, struct write_names *names) {
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = read_name(env, resource, names->resource);
    write.lock = read_name(env, lock, names->lock);
    write.token = token;
    write.service = read_name(env, service, names->service);
    return write;
}

jlong NATIVE(openGuard, jbyteArray url, jlong wait_ms) {
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = wait_ms;

    jbyte *text = (*env)->GetByteArrayElements(env, url, NULL);
    if (!text) return 0;

    pawl_guard *guard = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_guard_open((const char *)text, &options, &guard, &error);
    (*env)->ReleaseByteArrayElements(env, url, text, JNI_ABORT);
    check(env, code, error.message);
    return to_handle(guard);
}

void NATIVE(freeGuard, jlong guard) {
    pawl_guard_close(to_pointer(guard));
}

void NATIVE(put, jlong guard, jbyteArray resource, jbyteArray lock, jlong token, jbyteArray service,
            jbyteArray data) {
    struct write_names names;
    pawl_guard_write write = describe_write(env, resource, lock, token, service, &names);

    size_t length = (size_t)(*env)->GetArrayLength(env, data);
    jbyte *bytes = (*env)->GetByteArrayElements(env, data, NULL);
    if (!bytes) return;

    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_guard_put(to_pointer(guard), &write, bytes, length, &error);
    (*env)->ReleaseByteArrayElements(env, data, bytes, JNI_ABORT);
    check(env, code, error.message);
}

void NATIVE(seal, jlong guard, jbyteArray resource, jbyteArray lock, jlong token,
            jbyteArray service) {
    struct write_names names;
    pawl_guard_write write = describe_write(env, resource, lock, token, service, &names);
    pawl_error error = PAWL_ERROR_INIT;
    check(env, pawl_guard_seal(to_pointer(guard), &write, &error), error.message);
}

void NATIVE(enter, jlong guard, jbyteArray resource, jbyteArray lock, jlong token,
            jbyteArray service) {
    struct write_names names;
    pawl_guard_write write = describe_write(env, resource, lock, token, service, &names);
    pawl_error error = PAWL_ERROR_INIT;
    check(env, pawl_guard_enter(to_pointer(guard), &write, &error), error.message);
}

void NATIVE(leave, jlong guard) {
    pawl_guard_leave(to_pointer(guard));
}

jbyteArray NATIVE(get, jlong guard, jbyteArray resource) {
    name_buffer buffer;
    pawl_guard_record *record;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_guard_get(to_pointer(guard), read_name(env, resource, buffer), &record, &error);
    if (code == PAWL_GNORECORD || !check(env, code, error.message)) return NULL;

    jbyteArray data = record->written ? new_bytes(env, record->data, record->length) : NULL;
    pawl_guard_free(record);
    return data;
}
