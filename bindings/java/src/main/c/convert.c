#include "convert.h"
#include <assert.h>
#include <string.h>

const char *read_name(JNIEnv *env, jbyteArray bytes, name_buffer buffer) {
    if (!bytes) return NULL;

    jsize length = (*env)->GetArrayLength(env, bytes);
    assert((size_t)length <= sizeof(name_buffer));
    (*env)->GetByteArrayRegion(env, bytes, 0, length, (jbyte *)buffer);
    return buffer;
}

jbyteArray new_bytes(JNIEnv *env, const void *data, size_t length) {
    if ((*env)->ExceptionCheck(env)) return NULL;
    if (length > INT32_MAX) {
        throw_internal(env, "the data is too large for a Java array");
        return NULL;
    }

    jbyteArray bytes = (*env)->NewByteArray(env, (jsize)length);
    if (bytes) (*env)->SetByteArrayRegion(env, bytes, 0, (jsize)length, data);
    return bytes;
}

jobject new_object(JNIEnv *env, const char *class_name, const char *signature, ...) {
    if ((*env)->ExceptionCheck(env)) return NULL;

    jclass type = (*env)->FindClass(env, class_name);
    jmethodID constructor = type ? (*env)->GetMethodID(env, type, "<init>", signature) : NULL;
    if (!constructor) return NULL;

    va_list arguments;
    va_start(arguments, signature);
    jobject object = (*env)->NewObjectV(env, type, constructor, arguments);
    va_end(arguments);
    (*env)->DeleteLocalRef(env, type);
    return object;
}

jstring new_string(JNIEnv *env, const char *text) {
    if ((*env)->ExceptionCheck(env)) return NULL;
    if (!text || !*text) return (*env)->NewStringUTF(env, "");

    jstring charset = (*env)->NewStringUTF(env, "UTF-8");
    jbyteArray bytes = new_bytes(env, text, strlen(text));
    jstring string = new_object(env, "java/lang/String", "([B" STRING ")V", bytes, charset);
    (*env)->DeleteLocalRef(env, bytes);
    (*env)->DeleteLocalRef(env, charset);
    return string;
}

static void throw_error(JNIEnv *env, int code, const char *name, const char *message,
                        const char *holder, int reason) {
    jstring text = new_string(env, message);
    jstring lock = new_string(env, name), who = new_string(env, holder);
    if ((*env)->ExceptionCheck(env)) return;

    const char *signature = "(I" STRING STRING STRING "I)V";
    jclass type = (*env)->FindClass(env, "pawl/Native");
    jmethodID fail = type ? (*env)->GetStaticMethodID(env, type, "fail", signature) : NULL;
    if (fail) (*env)->CallStaticVoidMethod(env, type, fail, code, lock, text, who, reason);
}

void throw_internal(JNIEnv *env, const char *message) {
    throw_error(env, PAWL_EINTERNAL, NULL, message, NULL, -1);
}

bool check(JNIEnv *env, int code, const char *name, const pawl_error *error) {
    if (code != PAWL_OK && code != PAWL_EPENDING)
        throw_error(env, code, name, error->message, error->holder, error->reason);
    return code == PAWL_OK;
}
