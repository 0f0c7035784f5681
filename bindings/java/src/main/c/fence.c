/* The native methods for fences in the application's own stores. */
#include "convert.h"
#include <pawl_fence.h>

typedef int generate_fn(const char *text, const pawl_grant *grant, char ***ret, pawl_error *error);

/* Frees `strings`. */
static jobjectArray to_array(JNIEnv *env, char **strings) {
    jsize n = 0;
    while (strings[n])
        n++;

    jclass type = (*env)->FindClass(env, "java/lang/String");
    jobjectArray array = type ? (*env)->NewObjectArray(env, n, type, NULL) : NULL;
    for (jsize i = 0; array && i < n; i++) {
        jstring string = new_string(env, strings[i]);
        if (!string) break;

        (*env)->SetObjectArrayElement(env, array, i, string);
        (*env)->DeleteLocalRef(env, string);
    }
    pawl_fence_free(strings);
    return array;
}

jobjectArray NATIVE(generate, jint kind, jbyteArray dialect_or_script, jbyteArray lock, jlong token,
                    jbyteArray service) {
    static generate_fn *const functions[] = {
        [pawl_Native_FENCE_SQL] = pawl_fence_sql,
        [pawl_Native_SEAL_SQL] = pawl_seal_sql,
        [pawl_Native_FENCE_LUA] = pawl_fence_lua,
    };

    name_buffer lock_buffer, service_buffer;
    pawl_grant grant = PAWL_GRANT_INIT;
    grant.lock = read_name(env, lock, lock_buffer);
    grant.token = token;
    grant.service = read_name(env, service, service_buffer);

    jbyte *text = (*env)->GetByteArrayElements(env, dialect_or_script, NULL);
    if (!text) return NULL;

    char **strings;
    pawl_error error = PAWL_ERROR_INIT;
    int code = functions[kind]((const char *)text, &grant, &strings, &error);
    (*env)->ReleaseByteArrayElements(env, dialect_or_script, text, JNI_ABORT);
    return check(env, code, grant.lock, &error) ? to_array(env, strings) : NULL;
}

jobjectArray NATIVE(installSql, jbyteArray dialect) {
    name_buffer buffer;
    char **strings;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_install_sql(read_name(env, dialect, buffer), &strings, &error);
    return check(env, code, NULL, &error) ? to_array(env, strings) : NULL;
}

void NATIVE(classify, jbyteArray messages, jbyteArray lock) {
    jbyte *text = (*env)->GetByteArrayElements(env, messages, NULL);
    if (!text) return;

    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_fence_classify((const char *)text, &error);
    (*env)->ReleaseByteArrayElements(env, messages, text, JNI_ABORT);

    name_buffer buffer;
    check(env, code, read_name(env, lock, buffer), &error);
}

void NATIVE(fenceDirectory, jbyteArray draft, jbyteArray path, jbyteArray lock, jlong token,
            jbyteArray service, jboolean strict) {
    name_buffer lock_buffer, service_buffer;
    pawl_grant grant = {sizeof grant, read_name(env, lock, lock_buffer), token,
                        read_name(env, service, service_buffer)};
    pawl_fence_options options = PAWL_FENCE_OPTIONS_INIT;
    options.strict = strict;

    const char *from = take_text(env, draft);
    const char *to = take_text(env, path);
    pawl_error error = PAWL_ERROR_INIT;
    int code = !to    ? PAWL_OK /* an exception is pending */
               : from ? pawl_fenced_replace(from, to, &grant, &options, &error)
                      : pawl_seal_directory(to, &grant, &options, &error);
    drop_text(env, draft, from);
    drop_text(env, path, to);
    check(env, code, grant.lock, &error);
}
