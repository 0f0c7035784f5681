#include "backends/etcd/config.h"
#include "base/percent.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define DEFAULT_PORT 2379

static enum op_result reject_url(const struct url *url, pawl_error *error, const char *reason) {
    error_set(error, PAWL_EINVALID, NULL, "url %s: %s", url->redacted, reason);
    return OP_FAILED;
}

static bool copy_optional(const char *from, char **ret) {
    return !from || (*ret = strdup(from));
}

static bool has_path_separator(const struct url *url) {
    const char *after_hosts = url->authority ? strpbrk(url->rest + 2, "/?") : NULL;
    return after_hosts && *after_hosts == '/';
}

static enum op_result parse_prefix(const struct url *url, struct etcd_config *config,
                                   pawl_error *error) {
    const char *parameter = url_param(url, "prefix");
    const char *path = *url->path ? url->path : "pawl/";
    int n = parameter ? snprintf(config->prefix, sizeof config->prefix, "%s", parameter)
                      : snprintf(config->prefix, sizeof config->prefix, "/%s", path);

    config->exact_prefix = parameter != NULL;
    if (parameter && *url->path)
        return reject_url(url, error,
                          "both the path and prefix= set the key prefix; remove one of them");
    if (n >= (int)sizeof config->prefix - 1)
        return reject_url(url, error, "the prefix is longer than 255 bytes");
    if (!parameter && !*url->path && has_path_separator(url))
        return reject_url(url, error,
                          "the path is empty: remove the '/' for the default prefix /pawl/, or "
                          "write ?prefix= to share locks with etcdctl lock NAME");
    if (!parameter && config->prefix[n - 1] != '/') strcat(config->prefix, "/");
    return OP_OK;
}

static bool copy_hosts(const struct url *url, struct etcd_config *config) {
    config->n_hosts = url->n_hosts;
    config->hosts = calloc(config->n_hosts, sizeof *config->hosts);
    if (!config->hosts) return false;
    for (size_t i = 0; i < config->n_hosts; i++) {
        config->hosts[i].port = url->hosts[i].port ? url->hosts[i].port : DEFAULT_PORT;
        if (!(config->hosts[i].host = strdup(url->hosts[i].host))) return false;
    }
    return true;
}

enum op_result etcd_config_parse(const struct url *url, struct etcd_config *config,
                                 pawl_error *error) {
    const char *token = url_param(url, "token");
    struct tls_options *tls = &config->tls_options;

    config->tls = strcmp(url->scheme, "etcds") == 0;
    if (!url->authority) return reject_url(url, error, "write etcd://HOST");
    if (url->n_hosts == 0 || !*url->hosts[0].host)
        return reject_url(url, error, "the host is empty; write localhost for this machine");
    if (token && strcmp(token, "revision") != 0)
        return reject_url(url, error, "token can only be 'revision'");

    config->password_source = url->password_source;
    config->resolver = url->resolver;
    config->revision_tokens = token != NULL;
    if (!copy_hosts(url, config) || !copy_optional(url->user, &config->user) ||
        !copy_optional(url->password, &config->password) ||
        !copy_optional(url_param(url, "cacert"), &tls->cacert) ||
        !copy_optional(url_param(url, "cert"), &tls->cert) ||
        !copy_optional(url_param(url, "key"), &tls->key) ||
        !copy_optional(url_param(url, "server-name"), &tls->server_name)) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    tls->alpn = "h2";
    tls->service = "etcd";
    tls->plaintext_hint = "etcd://";
    const char *tls_problem = tls_options_finish(tls, url);
    if (!config->tls && tls_options_are_set(tls))
        return reject_url(url, error,
                          "cacert, cert, key, server-name and tls-verify need TLS: write etcds://");
    if (tls_problem) return reject_url(url, error, tls_problem);
    if (!config->user != !config->password)
        return reject_url(url, error, "a user name and a password must be given together");

    enum op_result result = parse_prefix(url, config, error);
    return result == OP_OK && url_reject_unknown_params(url, error) ? OP_FAILED : result;
}

void etcd_config_free(struct etcd_config *config) {
    struct tls_options *tls = &config->tls_options;
    for (size_t i = 0; config->hosts && i < config->n_hosts; i++)
        free(config->hosts[i].host);
    free(config->hosts);
    free(tls->cacert);
    free(tls->cert);
    free(tls->key);
    free(tls->server_name);
    free(config->user);
    if (config->password) explicit_bzero(config->password, strlen(config->password));
    free(config->password);
    memset(config, 0, sizeof *config);
}

void etcd_lock_prefix(const struct etcd_config *config, const char *name, size_t length,
                      char ret[LOCK_PREFIX_SIZE]) {
    char *end = ret + sprintf(ret, "%s", config->prefix);
    end += percent_encode(end, name, length, " /");
    strcpy(end, "/");
}

void etcd_token_key(const struct etcd_config *config, char ret[INTERNAL_KEY_SIZE]) {
    sprintf(ret, "%s%%token", config->prefix);
}

int etcd_check_name(const struct etcd_config *config, const char *name, pawl_error *error) {
    char key[LOCK_PREFIX_SIZE];
    if (!name && !*config->prefix)
        return error_set(error, PAWL_EUNSUPPORTED, NULL,
                         "cannot list locks with an empty prefix, because that would read every "
                         "key in etcd; use pawl who NAME");
    if (!name || !config->exact_prefix) return PAWL_OK;

    etcd_lock_prefix(config, name, strlen(name), key);
    if (!strchr(key + strlen(config->prefix), '%')) return PAWL_OK;
    return error_set(
        error, PAWL_EINVALID, NULL,
        "pawl encodes '/', '%%' and spaces in a name, so etcdctl would use a different lock; move "
        "that part into the prefix: for a/b, write ?prefix=a/ and the name b. If no other program "
        "shares the locks, write the prefix as the path of the URL");
}

bool etcd_name_from_key(const struct etcd_config *config, const unsigned char *key, size_t length,
                        char ret[NAME_BYTES + 1]) {
    size_t prefix_length = strlen(config->prefix);
    size_t used = 0;

    if (length <= prefix_length || memcmp(key, config->prefix, prefix_length) != 0) return false;
    bool starts_with_escape = percent_decode_byte((const char *)key + prefix_length,
                                                  length - prefix_length, PERCENT_UPPER_CASE) >= 0;

    /* Skip the internal keys %once and %token. In a lock name, '%' is encoded as %25. */
    if (key[prefix_length] == '%' && !starts_with_escape) return false;

    for (size_t i = prefix_length; i < length; i++) {
        if (key[i] == '/') {
            ret[used] = 0;
            /* Another program may write a key that ends here. That key also holds the lock. */
            return used > 0;
        }
        if (used == NAME_BYTES) return false;
        int escaped = percent_decode_byte((const char *)key + i, length - i, PERCENT_UPPER_CASE);
        if (escaped >= 0) {
            ret[used++] = (char)escaped;
            i += 2;
        } else {
            ret[used++] = (char)key[i];
        }
        if (ret[used - 1] == 0) return false; /* Names cannot contain NUL. */
    }

    return false;
}
