/* Usage: smoke LIBRARY URL...
 *
 * Stands in for a JVM where none is available. It loads the jar's native library, and acquires a
 * lock at each URL through the JNI functions. A byte array is a C string here. */
#include "pawl_Native.h"
#include <dlfcn.h>
#include <err.h>
#include <string.h>

#define WAIT_MS 60000
#define CALL(name, ...)                                                                            \
    ((__typeof__(Java_pawl_Native_##name) *)dlsym(library, "Java_pawl_Native_" #name))(            \
        &env, NULL, __VA_ARGS__)

static char *names[] = {"smoke"};

static jsize length(JNIEnv *env, jarray array) {
    return array == (jarray)names ? 1 : (jsize)strlen((char *)array) + 1;
}

static jobject first(JNIEnv *env, jobjectArray array, jsize index) {
    return *(jobject *)array;
}

static void delete_reference(JNIEnv *env, jobject object) {
}

static jbyte *bytes(JNIEnv *env, jbyteArray array, jboolean *is_copy) {
    return (jbyte *)array;
}

static void release_bytes(JNIEnv *env, jbyteArray array, jbyte *bytes, jint mode) {
}

static void get_bytes(JNIEnv *env, jbyteArray array, jsize start, jsize count, jbyte *ret) {
    memcpy(ret, array, (size_t)count);
}

static void set_long(JNIEnv *env, jlongArray array, jsize start, jsize count, const jlong *value) {
    *(jlong *)array = *value;
}

/* The library calls the next four functions only to create the message of an exception. */

static jboolean no_exception(JNIEnv *env) {
    return JNI_FALSE;
}

static jstring new_string(JNIEnv *env, const char *text) {
    return (jstring)text;
}

static jbyteArray new_bytes(JNIEnv *env, jsize count) {
    return (jbyteArray)env;
}

static void fail(JNIEnv *env, jbyteArray array, jsize start, jsize count, const jbyte *message) {
    errx(1, "%.*s", count, (const char *)message);
}

int main(int argc, char **argv) {
    void *library = dlopen(argv[1], RTLD_NOW);
    if (!library) errx(1, "%s", dlerror());
    jint (*on_load)(JavaVM *, void *) = dlsym(library, "JNI_OnLoad");
    if (on_load(NULL, NULL) == JNI_ERR) errx(1, "JNI_OnLoad failed");

    JNIEnv env = &(struct JNINativeInterface_){
        .GetArrayLength = length,
        .GetObjectArrayElement = first,
        .DeleteLocalRef = delete_reference,
        .GetByteArrayElements = bytes,
        .ReleaseByteArrayElements = release_bytes,
        .GetByteArrayRegion = get_bytes,
        .SetLongArrayRegion = set_long,
        .ExceptionCheck = no_exception,
        .NewStringUTF = new_string,
        .NewByteArray = new_bytes,
        .SetByteArrayRegion = fail,
    };

    for (int i = 2; i < argc; i++) {
        jlong client = CALL(open, (jbyteArray)argv[i], 0, 0, 0, NULL, 0, 0, 0), lock;
        CALL(connect, client);
        if (!CALL(acquire, client, (jobjectArray)names, WAIT_MS, 0, 0, 0, 0, 0, NULL, NULL, 0, 1,
                  WAIT_MS, (jlongArray)&lock) ||
            CALL(token, lock, 0) <= 0 || !CALL(release, lock, WAIT_MS))
            errx(1, "cannot lock at %s", argv[i]);
    }
    return 0;
}
