#include "tests/c/contract/network.h"
#include <inttypes.h>

pawl_client *network_open(struct suite *suite, const pawl_options *options) {
    const char *url = harness_call("start_proxies '%s'", suite->fixture->url());
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client = NULL;
    if (pawl_open(url, options, &client, &error)) fail_msg("pawl_open: %s", error.message);
    return client;
}

void network_close(pawl_client *client) {
    pawl_close(client);
    harness_call("stop_proxies");
}

void network_cut(bool refuse) {
    harness_call("cut %d", refuse);
}

void network_freeze(bool on) {
    harness_call("freeze %d", on);
}

void network_delay_replies(int64_t ms) {
    harness_call("delay_replies %" PRId64, ms);
}
