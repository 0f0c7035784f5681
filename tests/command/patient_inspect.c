/* `pawl run` omits the holder from a message if the lookup is slow. Tests of those messages use a
 * copy of the command that is linked with this file, so that they survive a stall. */
#include <pawl.h>

enum { TIMEOUT_MS = 60000 };

__typeof__(pawl_inspect) __real_pawl_inspect, __wrap_pawl_inspect;

int __wrap_pawl_inspect(pawl_client *client, const char *name, int64_t wait_ms, pawl_entry_fn *fn,
                        void *data, pawl_error *error) {
    (void)wait_ms;
    return __real_pawl_inspect(client, name, TIMEOUT_MS, fn, data, error);
}
