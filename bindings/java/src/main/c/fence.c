/* The native methods for fences in the application's own stores. */
#include "convert.h"
#include <pawl_fence.h>

static pawl_seal_mode seal_mode(jlong seal_id) {
    return seal_id ? PAWL_SEAL_STRICT : PAWL_SEAL_REPEATABLE;
}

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
                    jbyteArray backend, jlong seal_id) {
    name_buffer lock_buffer, backend_buffer;
    pawl_grant grant = {sizeof grant, read_name(env, lock, lock_buffer), token,
                        read_name(env, backend, backend_buffer)};
    const char *text = take_text(env, dialect_or_script);
    if (!text) return NULL;

    char **strings;
    pawl_error error = PAWL_ERROR_INIT;
    int code;
    if (kind == pawl_Native_FENCE_SQL)
        code = pawl_fence_sql(text, &grant, &strings, &error);
    else if (kind == pawl_Native_SEAL_SQL)
        code = pawl_seal_sql(text, &grant, seal_mode(seal_id), &strings, &error);
    else if (kind == pawl_Native_FENCE_LUA)
        code = pawl_fence_lua(text, &grant, &strings, &error);
    else
        code = pawl_seal_lua(&grant, seal_mode(seal_id), &strings, &error);
    drop_text(env, dialect_or_script, text);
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

jlong JNICALL Java_pawl_Native_newSealId(JNIEnv *env, jclass native) {
    return pawl_new_seal_id();
}

void NATIVE(sealDirectory, jbyteArray path, jbyteArray lock, jlong token, jbyteArray backend,
            jlong seal_id) {
    name_buffer lock_buffer, backend_buffer;
    pawl_grant grant = {sizeof grant, read_name(env, lock, lock_buffer), token,
                        read_name(env, backend, backend_buffer)};
    pawl_fence_options options = PAWL_FENCE_OPTIONS_INIT;
    options.seal_id = seal_id;

    const char *directory = take_text(env, path);
    if (!directory) return;

    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_seal_directory(directory, &grant, seal_mode(seal_id), &options, &error);
    drop_text(env, path, directory);
    check(env, code, grant.lock, &error);
}

jlong NATIVE(openDraft, jbyteArray path, jbyteArray lock, jlong token, jbyteArray backend,
             jboolean single_use) {
    name_buffer lock_buffer, backend_buffer;
    pawl_grant grant = {sizeof grant, read_name(env, lock, lock_buffer), token,
                        read_name(env, backend, backend_buffer)};
    pawl_fence_options options = PAWL_FENCE_OPTIONS_INIT;
    options.single_use = single_use;

    const char *file = take_text(env, path);
    if (!file) return 0;

    pawl_draft *draft = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_draft_open(file, &grant, &options, &draft, &error);
    drop_text(env, path, file);
    check(env, code, grant.lock, &error);
    return to_handle(draft);
}

void NATIVE(writeDraft, jlong draft, jbyteArray lock, jbyteArray content) {
    jsize size = (*env)->GetArrayLength(env, content);
    jbyte *bytes = (*env)->GetByteArrayElements(env, content, NULL);
    if (!bytes) return;

    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_draft_write(to_pointer(draft), bytes, (size_t)size, &error);
    (*env)->ReleaseByteArrayElements(env, content, bytes, JNI_ABORT);

    name_buffer buffer;
    check(env, code, read_name(env, lock, buffer), &error);
}

void NATIVE(publishDraft, jlong draft, jbyteArray lock) {
    name_buffer buffer;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_draft_publish(to_pointer(draft), &error);
    check(env, code, read_name(env, lock, buffer), &error);
}

void NATIVE(closeDraft, jlong draft) {
    pawl_draft_close(to_pointer(draft));
}
