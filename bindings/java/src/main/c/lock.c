/* The native methods for locks. */
#include "convert.h"
#include <assert.h>
#include <stdlib.h>

static_assert(pawl_Native_MAX_NAMES == PAWL_MAX_NAMES, "the size of a set");

static bool check_lock(JNIEnv *env, jlong lock, int code, const pawl_error *error) {
    return code == PAWL_OK || check(env, code, pawl_name(to_pointer(lock)), error);
}

jboolean NATIVE(acquire, jlong client, jobjectArray encoded_names, jlong wait_ms, jlong ttl_ms,
                jlong max_hold_ms, jboolean shared, jint slots, jboolean fixed, jbyteArray label,
                jbyteArray ticket, jlong enclosing, jlong id, jlong budget_ms,
                jlongArray ret_lock) {
    const char *names[PAWL_MAX_NAMES];
    jsize count = (*env)->GetArrayLength(env, encoded_names);
    assert(count >= 1 && count <= PAWL_MAX_NAMES);

    name_buffer *buffers = malloc((size_t)count * sizeof *buffers); /* too large for the stack */
    if (!buffers) {
        throw_internal(env, "out of memory");
        return false;
    }
    for (jsize i = 0; i < count; i++) {
        jbyteArray name = (*env)->GetObjectArrayElement(env, encoded_names, i);
        names[i] = read_name(env, name, buffers[i]);
        (*env)->DeleteLocalRef(env, name);
    }

    name_buffer label_buffer, ticket_buffer;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.wait_ms = wait_ms;
    options.ttl_ms = ttl_ms;
    options.max_hold_ms = max_hold_ms;
    options.shared = shared;
    options.slots = slots;
    options.fixed = fixed;
    options.label = read_name(env, label, label_buffer);
    options.ticket = read_name(env, ticket, ticket_buffer);
    options.also = count > 1 ? names + 1 : NULL;
    options.n_also = (size_t)count - 1;
    options.enclosing = to_pointer(enclosing);

    pawl_lock *lock = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    void *user = to_pointer(id);
    int code;
    if (budget_ms > 0)
        code = pawl_acquire_begin(to_pointer(client), names[0], &options, user, budget_ms, &lock,
                                  &error);
    else
        code = pawl_acquire_async(to_pointer(client), names[0], &options, user, &lock, &error);

    jlong handle = to_handle(lock);
    (*env)->SetLongArrayRegion(env, ret_lock, 0, 1, &handle);
    bool is_done = check(env, code, names[0], &error) && budget_ms > 0;
    free(buffers);
    return is_done;
}

jboolean NATIVE(release, jlong lock, jlong budget_ms) {
    if (budget_ms == 0 && pawl_release_async(to_pointer(lock), NULL) == PAWL_OK) return false;

    pawl_error error = PAWL_ERROR_INIT;
    return check_lock(env, lock, pawl_release_begin(to_pointer(lock), budget_ms, &error), &error);
}

void NATIVE(freeLock, jlong lock) {
    pawl_lock_unref(to_pointer(lock));
}

jlong NATIVE(token, jlong lock, jint index) {
    return pawl_token_at(to_pointer(lock), (size_t)index);
}

jstring NATIVE(name, jlong lock, jint index) {
    return new_string(env, pawl_name_at(to_pointer(lock), (size_t)index));
}

jint NATIVE(slot, jlong lock) {
    return pawl_slot(to_pointer(lock));
}

jboolean NATIVE(isHeld, jlong lock) {
    return pawl_check(to_pointer(lock)) == PAWL_OK;
}

void NATIVE(explain, jlong lock) {
    pawl_error error = PAWL_ERROR_INIT;
    check_lock(env, lock, pawl_explain(to_pointer(lock), &error), &error);
}

jlong NATIVE(remaining, jlong lock) {
    return pawl_remaining_ms(to_pointer(lock));
}

void NATIVE(verify, jlong lock) {
    pawl_error error = PAWL_ERROR_INIT;
    check_lock(env, lock, pawl_verify(to_pointer(lock), DEFAULT_WAIT, &error), &error);
}

void NATIVE(extend, jlong lock, jlong ttl_ms) {
    pawl_error error = PAWL_ERROR_INIT;
    check_lock(env, lock, pawl_extend(to_pointer(lock), ttl_ms, DEFAULT_WAIT, &error), &error);
}

void NATIVE(releaseAfter, jlong lock, jlong delay_ms) {
    pawl_error error = PAWL_ERROR_INIT;
    check_lock(env, lock, pawl_release_after(to_pointer(lock), delay_ms, DEFAULT_WAIT, &error),
               &error);
}

jstring NATIVE(detach, jlong lock, jlong ttl_ms) {
    char ticket[PAWL_TICKET_SIZE];
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_detach(to_pointer(lock), ttl_ms, DEFAULT_WAIT, ticket, &error);
    return check_lock(env, lock, code, &error) ? new_string(env, ticket) : NULL;
}

/* Java keeps a pawl_period as opaque bytes. */
static pawl_period read_period(JNIEnv *env, jbyteArray bytes) {
    pawl_period period;
    (*env)->GetByteArrayRegion(env, bytes, 0, sizeof period, (jbyte *)&period);
    return period;
}

jbyteArray NATIVE(period, jlong client, jbyteArray name, jlong period_ms, jlong offset_ms) {
    name_buffer buffer;
    pawl_period period = PAWL_PERIOD_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    int code = pawl_once_period(to_pointer(client), period_ms, offset_ms, &period, &error);
    check(env, code, read_name(env, name, buffer), &error);
    return new_bytes(env, &period, sizeof period);
}

jstring NATIVE(periodId, jbyteArray bytes) {
    pawl_period period = read_period(env, bytes);
    return new_string(env, period.id);
}

jboolean NATIVE(isPeriodDone, jlong lock, jbyteArray bytes) {
    pawl_period period = read_period(env, bytes);
    pawl_error error = PAWL_ERROR_INIT;
    int done = 0;
    check_lock(env, lock, pawl_once_check(to_pointer(lock), &period, DEFAULT_WAIT, &done, &error),
               &error);
    return done != 0;
}

void NATIVE(commitPeriod, jlong lock, jbyteArray bytes) {
    pawl_period period = read_period(env, bytes);
    pawl_error error = PAWL_ERROR_INIT;
    check_lock(env, lock, pawl_once_commit(to_pointer(lock), &period, DEFAULT_WAIT, &error),
               &error);
}
