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
    if (options->key && !options->cert) return "the key parameter requires the cert parameter";
    return NULL;
}

bool tls_options_are_set(const struct tls_options *options) {
    return options->cacert || options->cert || options->key || options->server_name ||
           options->skips_verification || options->skips_name;
}
