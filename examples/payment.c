/* Charges a payment once, even if the request is duplicated or a worker stalls.
 *
 *   payment LOCKS GUARD ID CENTS        payment file:/srv/locks dir:/srv/payments 4711 995
 *
 * The lock serializes the workers. A guarded record stores whether the payment was charged, and a
 * stale worker cannot overwrite it. A lock cannot undo a request to the bank, so that request also
 * carries the payment ID as an idempotency key. */
#include <pawl_guard.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static void exit_on_error(int code, const pawl_error *error, const char *context) {
    if (code == PAWL_OK) return;
    fprintf(stderr, "%s: %s\n", context, error->message);
    exit(code == PAWL_GSTALE ? 121 : 1);
}

/* Simulates a request to a bank that uses `id` as an idempotency key. */
static void charge(const char *id, long cents) {
    printf("charging %ld.%02ld for payment %s\n", cents / 100, cents % 100, id);
}

int main(int argc, char **argv) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    pawl_lock *lock;
    pawl_guard *guard;
    pawl_guard_record *record = NULL;
    pawl_guard_write write = PAWL_GUARD_WRITE_INIT;
    char name[128];

    if (argc != 5) {
        fputs("usage: payment LOCKS GUARD ID CENTS\n", stderr);
        return 2;
    }

    snprintf(name, sizeof name, "payment:%s", argv[3]);
    exit_on_error(pawl_open(argv[1], NULL, &client, &error), &error, "opening the lock service");
    exit_on_error(pawl_guard_open(argv[2], NULL, &guard, &error), &error, "opening the guard");
    exit_on_error(pawl_acquire(client, name, NULL, &lock, &error), &error, name);

    write.resource = name;
    write.lock = name;
    write.token = pawl_token(lock);

    /* Seal first, so that no earlier holder can change the record after the read. */
    exit_on_error(pawl_guard_seal(guard, &write, &error), &error, name);
    exit_on_error(pawl_guard_get(guard, name, &record, &error), &error, name);
    if (record->written && strcmp(record->data, "charged") == 0)
        puts("already charged");
    else {
        charge(argv[3], atol(argv[4]));
        exit_on_error(pawl_guard_put(guard, &write, "charged", 7, &error), &error, name);
    }

    pawl_guard_free(record);
    pawl_guard_close(guard);
    /* The guard has recorded the payment, so losing the lock is harmless now. */
    pawl_release(lock, 2000, NULL);
    pawl_close(client);
    return 0;
}
