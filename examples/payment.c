/* Charges a payment once, even if the request is duplicated or a worker stalls.
 *
 *   payment LOCKS DIRECTORY ID CENTS        payment file:/srv/locks /srv/payments 4711 995
 *
 * The lock serializes the workers. The file DIRECTORY/ID records that the payment was charged, and
 * its fence refuses a stale worker. A lock cannot undo a request to the bank, so that request also
 * carries the payment ID as an idempotency key. */
#include <pawl_fence.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void exit_on_error(int code, const pawl_error *error, const char *context) {
    if (code == PAWL_OK) return;
    fprintf(stderr, "%s: %s\n", context, error->message);
    exit(code == PAWL_ESTALE ? 121 : 1);
}

/* Simulates a request to a bank that uses `id` as an idempotency key. */
static void charge(long id, long cents) {
    printf("charging %ld.%02ld for payment %ld\n", cents / 100, cents % 100, id);
}

int main(int argc, char **argv) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    pawl_lock *lock;
    char name[64], path[4096];

    if (argc != 5) {
        fputs("usage: payment LOCKS DIRECTORY ID CENTS\n", stderr);
        return 2;
    }

    long id = atol(argv[3]);
    snprintf(name, sizeof name, "payment:%ld", id);
    snprintf(path, sizeof path, "%s/%ld", argv[2], id);
    exit_on_error(pawl_open(argv[1], NULL, &client, &error), &error, "opening the lock service");
    exit_on_error(pawl_acquire(client, name, NULL, &lock, &error), &error, name);

    pawl_backend_info backend = PAWL_BACKEND_INFO_INIT;
    pawl_guarantees(client, &backend);

    /* Seal first, so that no earlier holder can write the file after this one has looked. */
    pawl_grant grant = {sizeof grant, name, pawl_token(lock), backend.scheme};
    exit_on_error(pawl_seal_directory(argv[2], &grant, PAWL_SEAL_STRICT, NULL, &error), &error,
                  name);
    if (access(path, F_OK) == 0) {
        puts("already charged");
    } else {
        charge(id, atol(argv[4]));
        const char *record = "charged\n";
        exit_on_error(pawl_fenced_replace(record, strlen(record), path, &grant, NULL, &error),
                      &error, path);
    }

    /* The payment is recorded, so losing the lock is harmless now. */
    pawl_release(lock, 2000, NULL);
    pawl_close(client);
    return 0;
}
