/* Shows the basic calls with two clients. The second can acquire the lock only after the first
 * has released it, and receives a higher token.
 *
 *   twice URL [NAME [HOLD-MS]]
 *
 *   twice etcd://127.0.0.1:2379
 *   twice redlock://127.0.0.1:6379,127.0.0.1:6380,127.0.0.1:6381
 *   twice postgresql://postgres@127.0.0.1/postgres?advisory-key=int8 12345 */
#include <pawl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

static void exit_on_error(int code, const pawl_error *error, const char *context) {
    if (code == PAWL_OK) return;
    fprintf(stderr, "%s: %s\n", context, error->message);
    exit(1);
}

int main(int argc, char **argv) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_acquire_options no_wait = PAWL_ACQUIRE_INIT;
    pawl_client *first, *second;
    pawl_lock *first_lock, *second_lock;

    if (argc < 2) {
        fputs("usage: twice URL [NAME [HOLD-MS]]\n", stderr);
        return 2;
    }
    const char *name = argc > 2 ? argv[2] : "example";
    int hold_ms = argc > 3 ? atoi(argv[3]) : 2000;

    options.ttl_ms = 5000; /* The library renews the lease in the background. */
    no_wait.wait_ms = 0;
    exit_on_error(pawl_open(argv[1], &options, &first, &error), &error, "opening the lock service");
    exit_on_error(pawl_open(argv[1], &options, &second, &error), &error,
                  "opening the lock service");

    exit_on_error(pawl_acquire(first, name, NULL, &first_lock, &error), &error, name);
    printf("client 1 acquired '%s'\n", name);

    /* The lock can be lost right after this check. To protect data, use pawl_fence.h. */
    exit_on_error(pawl_verify(first_lock, 2000, &error), &error, "verify");
    puts("the service confirmed the lock");

    int code = pawl_acquire(second, name, &no_wait, &second_lock, &error);
    if (code != PAWL_EBUSY) {
        fprintf(stderr, "client 2 expected PAWL_EBUSY, got %d\n", code);
        return 1;
    }
    puts("client 2 found the lock busy");

    poll(NULL, 0, hold_ms); /* Simulate the work. */
    int64_t first_token = pawl_token(first_lock);
    exit_on_error(pawl_release(first_lock, 2000, &error), &error, "release");

    exit_on_error(pawl_acquire(second, name, NULL, &second_lock, &error), &error, name);
    if (pawl_token(second_lock) <= first_token) {
        fputs("the token did not increase\n", stderr);
        return 1;
    }
    puts("client 2 acquired the lock with a higher token");
    exit_on_error(pawl_release(second_lock, 2000, &error), &error, "release");

    pawl_close(first);
    pawl_close(second);
    return 0;
}
