/* Parses Redis URLs (see pawl-url(7)) and maps lock names to keys. */
#ifndef PAWL_NET_RESP_CONFIG_H
#define PAWL_NET_RESP_CONFIG_H
#include "net/resp/layout.h"
#include "net/tls.h"

#define RESP_PREFIX_MAX 128
#define RESP_HOST_SIZE 256
#define NAME_MAX_BYTES 512
#define RESP_KEY_SIZE (RESP_PREFIX_MAX + NAME_MAX_BYTES + 8)

/* Strings that the URL does not set are NULL, except for the prefix. */
struct resp_config {
    struct url_host *hosts; /* The servers, or the sentinels if `master` is set. */
    size_t n_hosts;
    char *socket_path;
    char *master; /* The name under which the sentinels monitor the primary. */
    bool tls;
    struct tls_options tls_options;
    char *user;
    char *password;
    struct password_source password_source;
    struct resolver *resolver;
    char *sentinel_user;
    char *sentinel_password;
    bool requires_identity; /* The handshake fails unless INFO reports a run ID. */
    int db;
    char *map; /* "HOST:PORT>HOST:PORT,..." */
    char *prefix;
    size_t prefix_length;
    bool has_prefix; /* The URL sets the prefix. */
};

/* Call resp_config_free() afterwards, even on failure. */
enum op_result resp_config_parse(const struct url *url, struct resp_config *config,
                                 pawl_error *error);
void resp_config_free(struct resp_config *config);

/* Translates an address from a sentinel or cluster in place, if the map has an entry for it. */
void resp_config_map_address(const struct resp_config *config, char host[RESP_HOST_SIZE],
                             int *port);

/* The keys are not NUL-terminated. */
struct resp_keys {
    char lock[RESP_KEY_SIZE];
    char queue[RESP_KEY_SIZE];
    size_t lock_length;
    size_t queue_length;
};

/* Implements lock_ops.check_name. Names are not encoded, so that other clients use the same key.
 * The internal keys start with PREFIX "%", so a name must not start with '%'. */
int resp_check_name(struct backend *backend, const char *name, pawl_error *error);

/* Builds PREFIX NAME and PREFIX "%q:" NAME. */
void resp_lock_keys(const struct resp_config *config, const char *name, size_t length,
                    struct resp_keys *ret);

/* Builds only the lock key, with a terminator, and returns its length. */
size_t resp_lock_key(const struct resp_config *config, const char *name, size_t length,
                     char ret[RESP_KEY_SIZE]);

/* Extracts the name from a lock key. Returns false for any other key. */
bool resp_lock_name(const struct resp_config *config, const char *key, size_t length,
                    char ret[NAME_MAX_BYTES + 1]);

/* Returns whether pawl wrote this value of a Redis key: it starts with a token, an owner and a
 * time. `value` may be NULL. */
bool resp_value_is_lock(const char *value, size_t length);

/* Parses a decimal field that is `digits` characters wide. */
uint64_t resp_parse_digits(const char *text, size_t digits);
#endif
