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
        check(env, PAWL_EINTERNAL, "the data is too large for a Java array");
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

static void throw_error(JNIEnv *env, int code, const char *message) {
    jstring text = new_string(env, message);
    jclass type = text ? (*env)->FindClass(env, "pawl/Native") : NULL;
    jmethodID fail = type ? (*env)->GetStaticMethodID(env, type, "fail", "(I" STRING ")V") : NULL;
    if (fail) (*env)->CallStaticVoidMethod(env, type, fail, code, text);
}

bool check(JNIEnv *env, int code, const char *message) {
    if (code != PAWL_OK && code != PAWL_EPENDING) throw_error(env, code, message);
    return code == PAWL_OK;
}
