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

/* The limit of 3 s is counted in steps, so that a pause of the process uses up only one of them. */
enum { WAIT_STEPS = 30, STEP_NS = 100000000, NS_PER_S = 1000000000 };

struct password {
    uint64_t asked, taken, answered;
    bool closed;
    char text[pawl_Native_MAX_PASSWORD_BYTES + 1];
};
static_assert(sizeof(struct password) <= pawl_Native_PASSWORD_STATE_BYTES, "the buffer's size");

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;

static bool step_timed_out(void) {
    struct timespec deadline;
    clock_gettime(CLOCK_REALTIME, &deadline);
    deadline.tv_sec += (deadline.tv_nsec + STEP_NS) / NS_PER_S;
    deadline.tv_nsec = (deadline.tv_nsec + STEP_NS) % NS_PER_S;
    return pthread_cond_timedwait(&changed, &mutex, &deadline) != 0;
}

int password_ask(char *buffer, size_t size, void *data) {
    struct password *password = data;

    pthread_mutex_lock(&mutex);
    uint64_t request = ++password->asked;
    pthread_cond_broadcast(&changed);
    for (int steps = 0; steps < WAIT_STEPS && password->answered < request && !password->closed;)
        steps += step_timed_out();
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
