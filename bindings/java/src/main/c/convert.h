/* Conversions between Java and C values. Text crosses as UTF-8 bytes, because JNI's own string
 * functions use a different encoding. */
#ifndef PAWL_JAVA_CONVERT_H
#define PAWL_JAVA_CONVERT_H
#include "pawl_Native.h"
#include <pawl_binding.h>
#include <stdbool.h>

/* Defines a method of pawl.Native. The generated header checks its signature. */
#define NATIVE(name, ...) JNICALL Java_pawl_Native_##name(JNIEnv *env, jclass native, __VA_ARGS__)

#define STRING "Ljava/lang/String;"
#define DEFAULT_WAIT 0

typedef char name_buffer[pawl_Native_MAX_NAME_BYTES + 1];

static inline void *to_pointer(jlong handle) {
    return (void *)(intptr_t)handle;
}
static inline jlong to_handle(const void *pointer) {
    return (jlong)(intptr_t)pointer;
}

/* Copies the result of Native.encodeName into `buffer`. Returns NULL if `bytes` is null. */
const char *read_name(JNIEnv *env, jbyteArray bytes, name_buffer buffer);

/* Returns the bytes of a result of Native.encode, or NULL if `bytes` is null or an exception is
 * pending. Pass the result to drop_text. */
static inline const char *take_text(JNIEnv *env, jbyteArray bytes) {
    if (!bytes || (*env)->ExceptionCheck(env)) return NULL;
    return (const char *)(*env)->GetByteArrayElements(env, bytes, NULL);
}
static inline void drop_text(JNIEnv *env, jbyteArray bytes, const char *text) {
    if (text) (*env)->ReleaseByteArrayElements(env, bytes, (jbyte *)text, JNI_ABORT);
}

/* These return NULL if an exception is pending, so their calls can be nested. */
jbyteArray new_bytes(JNIEnv *env, const void *data, size_t length);
jstring new_string(JNIEnv *env, const char *text); /* NULL becomes "" */
jobject new_object(JNIEnv *env, const char *class_name, const char *signature, ...);

/* Returns true for PAWL_OK. Otherwise throws an exception about the lock `name`, which may be NULL.
 * PAWL_EPENDING throws nothing. */
bool check(JNIEnv *env, int code, const char *name, const pawl_error *error);
void throw_internal(JNIEnv *env, const char *message);

#endif
