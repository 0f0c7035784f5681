/* Parsing of etcd URLs, and the mapping between lock names and keys.
 *
 *   etcd[s]://[user:password@]host[:port][,host...][/prefix][?parameters]
 *
 * The keys of a lock start with PREFIX + NAME + '/'. `etcdctl lock` uses the same layout, so it can
 * share locks with pawl. Names are percent-encoded, so the key ranges of two locks never overlap.
 */
#ifndef PAWL_BACKENDS_ETCD_CONFIG_H
#define PAWL_BACKENDS_ETCD_CONFIG_H
#include "net/tls.h"

#define PREFIX_MAX 256
#define NAME_BYTES 512
#define LOCK_PREFIX_SIZE (PREFIX_MAX + 3 * NAME_BYTES + 2)
#define KEY_SIZE (LOCK_PREFIX_SIZE + 64)
#define INTERNAL_KEY_SIZE (PREFIX_MAX + 16) /* PREFIX + "%token" */

/* A reader's key has this character after the lock's prefix. It sorts after the hexadecimal keys of
 * writers and of etcd's own clients. */
#define READER_MARK "~"

struct etcd_config {
    struct url_host *hosts;
    size_t n_hosts;
    bool tls;
    bool revision_tokens; /* Tokens are create revisions without a base (token=revision). */
    struct tls_options tls_options;
    char *user;
    char *password;
    struct password_source password_source;
    struct resolver *resolver;
    char prefix[PREFIX_MAX + 1];
    bool exact_prefix; /* The URL has prefix=, so other clients may share the locks. */
};

/* The caller must call etcd_config_free even if this fails. */
enum op_result etcd_config_parse(const struct url *url, struct etcd_config *config,
                                 pawl_error *error);
void etcd_config_free(struct etcd_config *config);

/* With prefix=, refuses a name that needs encoding, because etcdctl would use other keys. With an
 * empty prefix, also refuses a listing of all locks (`name` is NULL). */
int etcd_check_name(const struct etcd_config *config, const char *name, pawl_error *error);

/* Writes the prefix that all keys of the lock share. */
void etcd_lock_prefix(const struct etcd_config *config, const char *name, size_t length,
                      char ret[LOCK_PREFIX_SIZE]);

/* Writes the name of the key that stores the token base. */
void etcd_token_key(const struct etcd_config *config, char ret[INTERNAL_KEY_SIZE]);

/* Decodes the lock name in `key`. Returns false for other keys, such as %token and %once. */
bool etcd_name_from_key(const struct etcd_config *config, const unsigned char *key, size_t length,
                        char ret[NAME_BYTES + 1]);
#endif
