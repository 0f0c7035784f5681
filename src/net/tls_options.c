#include "net/resolve.h"
#include "net/tls.h"
#include <string.h>

static bool parse_off(const struct url *url, const char *key, bool *ret) {
    const char *value = url_param(url, key);
    *ret = value != NULL;
    return !value || strcmp(value, "off") == 0;
}

const char *tls_options_finish(struct tls_options *options, const struct url *url) {
    if (!parse_off(url, "tls-verify", &options->skips_verification) ||
        !parse_off(url, "tls-verify-name", &options->skips_name))
        return "tls-verify and tls-verify-name can only be 'off'";
    if (options->skips_verification && options->cacert)
        return "cacert has no effect if verification is turned off; remove one of the two";
    if (options->server_name && !*options->server_name) return "server-name is empty";
    if (options->key && !options->cert) return "the key parameter requires the cert parameter";
    return NULL;
}

bool tls_options_are_set(const struct tls_options *options) {
    return options->cacert || options->cert || options->key || options->server_name ||
           options->skips_verification || options->skips_name;
}

struct transport tls_options_transport(const struct tls_options *options) {
    struct transport transport = {
        .security = TRANSPORT_VERIFIED,
        .fix = "verify the server with cacert=FILE, which may be its own certificate, and with "
               "server-name=NAME if that has another name",
    };
    if (options->skips_name) transport.security = TRANSPORT_ANY_NAME;
    if (options->skips_verification) transport.security = TRANSPORT_ANY_SERVER;
    return transport;
}

struct transport tls_plain_transport(const struct url_host *hosts, size_t n_hosts, const char *fix,
                                     struct deadline deadline) {
    struct transport transport = {.security = TRANSPORT_PLAIN, .is_local = true, .fix = fix};
    for (size_t i = 0; i < n_hosts && transport.is_local; i++)
        transport.is_local = resolve_is_loopback(hosts[i].host, deadline);
    return transport;
}
