/* The native methods for guards. */
#include "convert.h"
#include <assert.h>
#include <pawl_guard.h>

static_assert(pawl_Native_RULE_GE == PAWL_RULE_GE && pawl_Native_RULE_GT == PAWL_RULE_GT, "rule");

jlong NATIVE(openGuard, jbyteArray url, jlong wait_ms, jbyteArray writer, jbyteArray password) {
    name_buffer buffer;
    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = wait_ms;
    options.writer = read_name(env, writer, buffer);
    options.first_password = take_text(env, password);
    const char *text = take_text(env, url);

    pawl_guard *guard = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    int code = text ? pawl_guard_open(text, &options, &guard, &error) : PAWL_EINTERNAL;
    drop_text(env, password, options.first_password);
    drop_text(env, url, text);
    if (!text) return 0;
    check(env, code, NULL, &error);
    return to_handle(guard);
}

void NATIVE(setGuardPassword, jlong guard, jbyteArray password) {
    pawl_error error = PAWL_ERROR_INIT;
    const char *text = take_text(env, password);
    int code = pawl_guard_set_password(to_pointer(guard), text, &error);
    drop_text(env, password, text);
    check(env, code, NULL, &error);
}

void NATIVE(freeGuard, jlong guard) {
    pawl_guard_close(to_pointer(guard));
}

void NATIVE(write, jlong guard, jint kind, jbyteArray resource, jbyteArray lock, jlong token,
            jbyteArray service, jint rule, jbyteArray data) {
    name_buffer buffers[3];
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    write.resource = read_name(env, resource, buffers[0]);
    write.lock = read_name(env, lock, buffers[1]);
    write.service = read_name(env, service, buffers[2]);
    write.token = token;
    write.rule = rule;

    pawl_error error = PAWL_ERROR_INIT;
    int code;
    if (kind == pawl_Native_SEAL) {
        code = pawl_guard_seal(to_pointer(guard), &write, &error);
    } else if (kind == pawl_Native_ENTER) {
        code = pawl_guard_enter(to_pointer(guard), &write, &error);
    } else {
        size_t length = (size_t)(*env)->GetArrayLength(env, data);
        jbyte *bytes = (*env)->GetByteArrayElements(env, data, NULL);
        if (!bytes) return;

        code = pawl_guard_put(to_pointer(guard), &write, bytes, length, &error);
        (*env)->ReleaseByteArrayElements(env, data, bytes, JNI_ABORT);
    }
    check(env, code, write.lock, &error);
}

void NATIVE(leave, jlong guard) {
    pawl_guard_leave(to_pointer(guard));
}

jbyteArray NATIVE(get, jlong guard, jbyteArray resource) {
    name_buffer buffer;
    pawl_guard_record *record;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_guard_get(to_pointer(guard), read_name(env, resource, buffer), &record, &error);
    if (code == PAWL_GNORECORD || !check(env, code, NULL, &error)) return NULL;

    jbyteArray data = record->written ? new_bytes(env, record->data, record->length) : NULL;
    pawl_guard_free(record);
    return data;
}
