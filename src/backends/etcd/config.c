#include "backends/etcd/config.h"
#include "base/percent.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define DEFAULT_PORT 2379

static enum op_result invalid(const struct url *url, pawl_error *error, const char *what) {
    error_set(error, PAWL_EINVALID, NULL, "url %s: %s", url->redacted, what);
    return OP_FAILED;
}

static bool copy(const char *from, char **ret) {
    return !from || (*ret = strdup(from));
}

static bool has_path_separator(const struct url *url) {
    const char *after_hosts = url->authority ? strpbrk(url->rest + 2, "/?") : NULL;
    return after_hosts && *after_hosts == '/';
}

static enum op_result prefix_of(const struct url *url, struct etcd_config *place,
                                pawl_error *error) {
    const char *given = url_param(url, "prefix");
    int n = given        ? snprintf(place->prefix, sizeof place->prefix, "%s", given)
            : *url->path ? snprintf(place->prefix, sizeof place->prefix, "/%s", url->path)
                         : snprintf(place->prefix, sizeof place->prefix, "/pawl/");
    if (given && *url->path) return invalid(url, error, "a path and prefix= say the same twice");
    if (n >= (int)sizeof place->prefix - 1)
        return invalid(url, error, "the prefix is longer than 255 bytes");
    if (!given && !*url->path && has_path_separator(url))
        return invalid(url, error,
                       "the path is empty: remove the '/' for the default prefix /pawl/, or write "
                       "?prefix= to share locks with etcdctl lock NAME");
    if (!given && place->prefix[n - 1] != '/') strcat(place->prefix, "/");
    return OP_OK;
}

static bool hosts_of(const struct url *url, struct etcd_config *place) {
    place->n_hosts = url->n_hosts;
    place->hosts = calloc(place->n_hosts, sizeof *place->hosts);
    if (!place->hosts) return false;
    for (size_t i = 0; i < place->n_hosts; i++) {
        place->hosts[i].port = url->hosts[i].port ? url->hosts[i].port : DEFAULT_PORT;
        if (!(place->hosts[i].host = strdup(url->hosts[i].host))) return false;
    }
    return true;
}

enum op_result etcd_config_parse(const struct url *url, struct etcd_config *place,
                                 pawl_error *error) {
    const char *token = url_param(url, "token");
    struct tls_options *o = &place->tls_options;
    place->tls = strcmp(url->scheme, "etcds") == 0;
    if (!url->authority) return invalid(url, error, "write etcd://HOST");
    if (url->n_hosts == 0 || !*url->hosts[0].host)
        return invalid(url, error, "the host is empty; write localhost for this machine");
    if (token && strcmp(token, "revision") != 0)
        return invalid(url, error, "token can only be 'revision'");
    place->bare = token != NULL;
    if (!hosts_of(url, place) || !copy(url->user, &place->user) ||
        !copy(url->password, &place->password) || !copy(url_param(url, "cacert"), &o->cacert) ||
        !copy(url_param(url, "cert"), &o->cert) || !copy(url_param(url, "key"), &o->key) ||
        !copy(url_param(url, "server-name"), &o->server_name)) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }
    o->alpn = "h2";
    o->service = "etcd";
    o->plaintext_hint = "etcd://";
    if (!place->tls && (o->cacert || o->cert || o->key || o->server_name))
        return invalid(url, error, "cacert, cert, key and server-name need TLS: write etcds://");
    if (o->key && !o->cert) return invalid(url, error, "key needs cert");
    if (!place->user != !place->password)
        return invalid(url, error, "a user needs a password, and a password a user");
    enum op_result result = prefix_of(url, place, error);
    return result == OP_OK && url_reject_unknown_params(url, error) ? OP_FAILED : result;
}

void etcd_config_free(struct etcd_config *place) {
    struct tls_options *o = &place->tls_options;
    for (size_t i = 0; place->hosts && i < place->n_hosts; i++)
        free(place->hosts[i].host);
    free(place->hosts);
    free(o->cacert);
    free(o->cert);
    free(o->key);
    free(o->server_name);
    free(place->user);
    if (place->password) explicit_bzero(place->password, strlen(place->password));
    free(place->password);
    memset(place, 0, sizeof *place);
}

void place_lock(const struct etcd_config *place, const char *name, size_t length,
                char ret[LOCK_SIZE]) {
    char *to = ret + sprintf(ret, "%s", place->prefix);
    to += percent_encode(to, name, length, " /");
    strcpy(to, "/");
}

int place_check_name(const struct etcd_config *place, const char *name, pawl_error *error) {
    char key[LOCK_SIZE];
    if (*place->prefix) return PAWL_OK;
    if (!name)
        return error_set(
            error, PAWL_EUNSUPPORTED, NULL,
            "cannot list locks with an empty prefix, because that would read every key "
            "in etcd; use pawl who NAME");

    place_lock(place, name, strlen(name), key);
    if (!strchr(key, '%')) return PAWL_OK;
    return error_set(
        error, PAWL_EINVALID, NULL,
        "pawl encodes '/', '%%' and spaces in a name, so this is not the lock of etcdctl; "
        "move that part into the prefix: for a/b, write ?prefix=a/ and the name b");
}

bool place_name(const struct etcd_config *place, const unsigned char *key, size_t length,
                char ret[NAME_BYTES + 1]) {
    size_t skip = strlen(place->prefix), used = 0;
    if (length <= skip || memcmp(key, place->prefix, skip) != 0) return false;
    bool coded =
        percent_decode_byte((const char *)key + skip, length - skip, PERCENT_UPPER_CASE) >= 0;
    /* %guard/..., %token: pawl's own; a lock's name has %25 there */
    if (key[skip] == '%' && !coded) return false;
    for (size_t i = skip; i < length; i++) {
        if (key[i] == '/') {
            ret[used] = 0;
            /* also if nothing follows: another program's, which holds as any other does */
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
        if (ret[used - 1] == 0) return false; /* no name has a NUL */
    }
    return false;
}
