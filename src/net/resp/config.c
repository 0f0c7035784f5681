#include "net/resp/config.h"
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define REDIS_PORT 6379
#define SENTINEL_PORT 26379
#define MAX_DATABASE 1000000
#define ADDRESS_SIZE 300

static enum op_result invalid_url(const struct url *url, const char *reason, pawl_error *error) {
    error_set(error, PAWL_EINVALID, NULL, "url %s: %s", url->redacted, reason);
    return OP_FAILED;
}

/* Copies an optional string. Returns false if out of memory. */
static bool copy_text(const char *text, char **ret) {
    if (text) *ret = strdup(text);
    return !text || *ret;
}

static bool copy_param(const struct url *url, const char *key, char **ret) {
    return copy_text(url_param(url, key), ret);
}

static bool parse_db(const char *text, int *ret) {
    char *end;
    long n = strtol(text, &end, 10);
    if (!isdigit((unsigned char)*text) || *end || n > MAX_DATABASE) return false;

    *ret = (int)n;
    return true;
}

static bool copy_hosts(const struct url *url, int default_port, struct resp_config *config) {
    if (url->n_hosts == 0) return true;

    config->hosts = calloc(url->n_hosts, sizeof *config->hosts);
    if (!config->hosts) return false;

    for (size_t i = 0; i < url->n_hosts; i++) {
        config->hosts[i].port = url->hosts[i].port ? url->hosts[i].port : default_port;
        config->hosts[i].host = strdup(url->hosts[i].host);
        if (!config->hosts[i].host) return false;

        config->n_hosts++;
    }
    return true;
}

/* The path is "MASTER[/DB]" for sentinels, a file name for a Unix socket, and otherwise "[DB]". */
static enum op_result parse_path(const struct url *url, struct resp_config *config,
                                 pawl_error *error) {
    const char *db = url_param(url, "db"), *path = url->path;
    if (config->socket_path) {
        path = "";
    } else if (config->master) {
        char *slash = strchr(config->master, '/');
        path = slash ? slash + 1 : "";
        if (slash) *slash = 0;
        if (!*config->master)
            return invalid_url(
                url, "the master name is missing; use redis+sentinel://HOST,HOST/mymaster", error);
    }

    if (*path && db)
        return invalid_url(url, "the database is given twice; write either /N or ?db=N", error);
    if (*path) db = path;
    if (db && !parse_db(db, &config->db))
        return invalid_url(url, "the database must be a number", error);
    return OP_OK;
}

static const char *first_nonempty(const char *first, const char *second) {
    if (first && *first) return first;
    return second && *second ? second : NULL;
}

static bool contradicts(const struct url *url, const char *key, const char *value) {
    const char *parameter = url_param(url, key);
    return parameter && value && strcmp(parameter, value) != 0;
}

static bool copy_settings(const struct url *url, struct resp_config *config, bool sentinel) {
    const char *user = first_nonempty(url->user, url_param(url, "username"));
    const char *password = first_nonempty(url->password, url_param(url, "password"));

    /* An empty password usually means that none is set, because templates produce "redis://:@host".
     * With a user name it is kept, because an ACL user without a password must still log in. */
    if (user && !password) password = url->password;
    config->password_source = url->password_source;
    config->resolver = url->resolver;

    bool ok = copy_text(user, &config->user) && copy_text(password, &config->password) &&
              copy_param(url, "cacert", &config->tls_options.cacert) &&
              copy_param(url, "cert", &config->tls_options.cert) &&
              copy_param(url, "key", &config->tls_options.key) &&
              copy_param(url, "server-name", &config->tls_options.server_name);
    if (ok && sentinel)
        ok = copy_text(url->path, &config->master) &&
             copy_param(url, "sentinel-user", &config->sentinel_user) &&
             copy_param(url, "sentinel-password", &config->sentinel_password);
    if (ok && !strstr(url->scheme, "redlock")) ok = copy_param(url, "map", &config->map);
    const char *prefix = url_param(url, "prefix");
    config->has_prefix = prefix != NULL;
    return ok && copy_text(prefix ? prefix : "pawl:", &config->prefix);
}

struct address_mapping {
    char from[ADDRESS_SIZE];
    char to_host[RESP_HOST_SIZE];
    int to_port;
};

/* Parses one "HOST:PORT>HOST:PORT" entry and advances *cursor. Returns false if it is malformed. */
static bool parse_mapping(const char **cursor, struct address_mapping *ret) {
    char text[2 * ADDRESS_SIZE];
    size_t length = strcspn(*cursor, ",");
    if (length >= sizeof text) return false;

    memcpy(text, *cursor, length);
    text[length] = 0;
    *cursor += length;
    if (**cursor == ',') ++*cursor;

    char *arrow = strchr(text, '>');
    char *colon = arrow ? strrchr(arrow, ':') : NULL;
    if (!colon || arrow == text || colon == arrow + 1) return false;
    if (arrow - text >= ADDRESS_SIZE || colon - arrow >= RESP_HOST_SIZE) return false;

    char *end;
    *arrow = *colon = 0;
    strcpy(ret->from, text);
    strcpy(ret->to_host, arrow + 1);
    long port = strtol(colon + 1, &end, 10);
    if (!isdigit((unsigned char)colon[1]) || *end || port < 1 || port > UINT16_MAX) return false;

    ret->to_port = (int)port;
    return strchr(ret->from, ':') != NULL;
}

void resp_config_map_address(const struct resp_config *config, char host[RESP_HOST_SIZE],
                             int *port) {
    char address[ADDRESS_SIZE];
    snprintf(address, sizeof address, "%.255s:%d", host, *port);

    for (const char *cursor = config->map; cursor && *cursor;) {
        struct address_mapping mapping;
        if (!parse_mapping(&cursor, &mapping) || strcmp(mapping.from, address) != 0) continue;

        strcpy(host, mapping.to_host);
        *port = mapping.to_port;
        return;
    }
}

static bool map_is_valid(const char *map) {
    struct address_mapping mapping;
    bool valid = map && *map;

    while (valid && *map)
        valid = parse_mapping(&map, &mapping);
    return valid;
}

static enum op_result validate(const struct url *url, struct resp_config *config,
                               pawl_error *error) {
    const char *tls_problem = tls_options_finish(&config->tls_options, url);
    if (!config->socket_path && (url->n_hosts == 0 || !*url->hosts[0].host))
        return invalid_url(url, "the host is empty; write localhost for this machine", error);
    if (!config->tls && tls_options_are_set(&config->tls_options))
        return invalid_url(
            url,
            "cacert, cert, key, server-name and tls-verify need TLS; use rediss://, or "
            "tls=on for sentinels",
            error);
    if (tls_problem) return invalid_url(url, tls_problem, error);
    if (contradicts(url, "username", config->user) ||
        contradicts(url, "password", config->password))
        return invalid_url(url, "the user or the password is given twice", error);
    if (config->user && !config->password)
        return invalid_url(
            url, "a user is given without a password; use user:password@ or :password@", error);
    if (config->sentinel_user && !config->sentinel_password)
        return invalid_url(url, "sentinel-user requires sentinel-password", error);
    if (config->map && !map_is_valid(config->map))
        return invalid_url(url, "map must have the form HOST:PORT>HOST:PORT,...", error);
    if (config->prefix_length > RESP_PREFIX_MAX)
        return invalid_url(url, "prefix is longer than 128 bytes", error);
    return url_reject_unknown_params(url, error) == PAWL_OK ? OP_OK : OP_FAILED;
}

static enum op_result parse_tls(const struct url *url, bool sentinel, bool redlock,
                                struct resp_config *config, pawl_error *error) {
    if (!sentinel) {
        config->tls = strcmp(url->scheme, "rediss") == 0 || strcmp(url->scheme, "redlocks") == 0;
        config->tls_options.service = "Redis";
        config->tls_options.plaintext_hint = redlock ? "redlock://" : "redis://";
        return OP_OK;
    }

    const char *tls = url_param(url, "tls");
    config->tls = tls && strcmp(tls, "on") == 0;
    config->tls_options.service = "a sentinel";
    config->tls_options.plaintext_hint = "tls=off";
    if (tls && !config->tls && strcmp(tls, "off") != 0)
        return invalid_url(url, "tls must be on or off", error);
    return OP_OK;
}

enum op_result resp_config_parse(const struct url *url, struct resp_config *config,
                                 pawl_error *error) {
    bool sentinel = strcmp(url->scheme, "redis+sentinel") == 0;
    bool unix_socket = strcmp(url->scheme, "redis+unix") == 0;
    bool redlock = strncmp(url->scheme, "redlock", strlen("redlock")) == 0;
    memset(config, 0, sizeof *config);
    config->requires_identity = redlock;

    if (!url->authority && !unix_socket)
        return invalid_url(
            url, redlock ? "expected redlock://HOST,HOST,HOST" : "expected redis://HOST", error);
    if (unix_socket && (url->n_hosts || !*url->path))
        return invalid_url(url, "expected a socket path, as in redis+unix:///run/redis/redis.sock",
                           error);
    if (parse_tls(url, sentinel, redlock, config, error) != OP_OK) return OP_FAILED;

    bool ok = copy_settings(url, config, sentinel);
    if (ok && unix_socket)
        ok = asprintf(&config->socket_path, "%s%s", url->authority ? "/" : "", url->path) > 0;
    if (ok && !unix_socket) ok = copy_hosts(url, sentinel ? SENTINEL_PORT : REDIS_PORT, config);
    if (!ok) {
        error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
        return OP_FAILED;
    }

    config->prefix_length = strlen(config->prefix);
    enum op_result result = parse_path(url, config, error);
    return result == OP_OK ? validate(url, config, error) : result;
}

static void free_secret(char *secret) {
    if (secret) explicit_bzero(secret, strlen(secret));
    free(secret);
}

void resp_config_free(struct resp_config *config) {
    for (size_t i = 0; i < config->n_hosts; i++)
        free(config->hosts[i].host);
    free(config->hosts);
    free(config->socket_path);
    free(config->master);
    free(config->tls_options.cacert);
    free(config->tls_options.cert);
    free(config->tls_options.key);
    free(config->tls_options.server_name);
    free(config->user);
    free_secret(config->password);
    free(config->sentinel_user);
    free_secret(config->sentinel_password);
    free(config->map);
    free(config->prefix);
    memset(config, 0, sizeof *config);
}

int resp_check_name(struct backend *backend, const char *name, pawl_error *error) {
    (void)backend;
    if (*name != '%') return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL,
                     "cannot use the lock name '%.200s': on Redis, a leading '%%' is reserved for "
                     "pawl's own keys; start the name with another character",
                     name);
}

size_t resp_lock_key(const struct resp_config *config, const char *name, size_t length,
                     char ret[RESP_KEY_SIZE]) {
    if (length > NAME_MAX_BYTES) length = NAME_MAX_BYTES;

    char *end = mempcpy(ret, config->prefix, config->prefix_length);
    end = mempcpy(end, name, length);
    *end = '\0';
    return (size_t)(end - ret);
}

void resp_lock_keys(const struct resp_config *config, const char *name, size_t length,
                    struct resp_keys *ret) {
    ret->lock_length = resp_lock_key(config, name, length, ret->lock);

    char *end = mempcpy(ret->queue, config->prefix, config->prefix_length);
    end = mempcpy(end, RESP_QUEUE_TAG, strlen(RESP_QUEUE_TAG));
    end = mempcpy(end, name, ret->lock_length - config->prefix_length);
    ret->queue_length = (size_t)(end - ret->queue);
}

bool resp_lock_name(const struct resp_config *config, const char *key, size_t length,
                    char ret[NAME_MAX_BYTES + 1]) {
    size_t skip = config->prefix_length;
    if (length <= skip || memcmp(key, config->prefix, skip) != 0) return false;

    const char *name = key + skip;
    length -= skip;
    if (length > NAME_MAX_BYTES || *name == '%' || memchr(name, 0, length)) return false;

    *(char *)mempcpy(ret, name, length) = '\0';
    return true;
}

static bool all_match(const char *text, size_t length, int (*matches)(int)) {
    for (size_t i = 0; i < length; i++)
        if (!matches((unsigned char)text[i])) return false;
    return true;
}

bool resp_value_is_lock(const char *value, size_t length) {
    if (!value || length < RESP_VALUE_INFO_OFFSET) return false;
    return all_match(value, RESP_TOKEN_LEN, isdigit) && value[RESP_TOKEN_LEN] == ':' &&
           all_match(value + RESP_VALUE_OWNER_OFFSET, RESP_OWNER_LEN, isxdigit) &&
           all_match(value + RESP_VALUE_TIME_OFFSET, RESP_TIME_LEN, isdigit);
}

uint64_t resp_parse_digits(const char *text, size_t digits) {
    uint64_t value = 0;
    for (; digits > 0 && *text >= '0' && *text <= '9'; digits--)
        value = value * 10 + (uint64_t)(*text++ - '0');
    return value;
}
