/* Hands libpawl's requests for a password to a Java thread.
 *
 * libpawl's threads never enter the JVM. A thread that does so while the JVM exits blocks forever,
 * and the exit handler would then wait for it. They instead count their requests in a buffer that
 * Java owns, and wait a limited time for the answer. Without one, they use the previous answer. */
#include "convert.h"
#include <assert.h>
#include <pthread.h>
#include <stdio.h>
#include <time.h>

#define WAIT_SECONDS 3

struct password {
    uint64_t asked, taken, answered;
    bool closed;
    char text[pawl_Native_MAX_PASSWORD_BYTES + 1];
};
static_assert(sizeof(struct password) <= pawl_Native_PASSWORD_STATE_BYTES, "the buffer's size");

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;

int password_ask(char *buffer, size_t size, void *data) {
    struct password *password = data;
    struct timespec deadline;
    clock_gettime(CLOCK_REALTIME, &deadline);
    deadline.tv_sec += WAIT_SECONDS;

    pthread_mutex_lock(&mutex);
    uint64_t request = ++password->asked;
    pthread_cond_broadcast(&changed);
    while (password->answered < request && !password->closed)
        if (pthread_cond_timedwait(&changed, &mutex, &deadline)) break;
    snprintf(buffer, size, "%s", password->text);
    pthread_mutex_unlock(&mutex);
    return PAWL_OK;
}

jlong NATIVE(address, jobject buffer) {
    return to_handle((*env)->GetDirectBufferAddress(env, buffer));
}

jboolean NATIVE(answerPassword, jlong state, jbyteArray text) {
    struct password *password = to_pointer(state);
    char copy[sizeof password->text];
    (*env)->GetByteArrayRegion(env, text, 0, (*env)->GetArrayLength(env, text), (jbyte *)copy);

    pthread_mutex_lock(&mutex);
    snprintf(password->text, sizeof password->text, "%s", copy);
    password->answered = password->taken;
    pthread_cond_broadcast(&changed);
    while (password->asked == password->answered && !password->closed)
        pthread_cond_wait(&changed, &mutex);
    password->taken = password->asked;
    bool is_asked = !password->closed;
    pthread_mutex_unlock(&mutex);
    return is_asked;
}

void NATIVE(closePassword, jlong state) {
    pthread_mutex_lock(&mutex);
    ((struct password *)to_pointer(state))->closed = true;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&mutex);
}
