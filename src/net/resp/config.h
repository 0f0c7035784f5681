/* config.h: a Redis URL understood: where to dial, as whom, and under which prefix the keys stand.
 *
 *   redis://[user:password@]host[:port][,host...][/db]      rediss:// the same over TLS
 *   redis+unix:///path/to/socket[?db=N] redis+sentinel://host[:port],.../master[/db] ?prefix=TEXT
 * (pawl:)  db=N  cacert= cert= key= server-name=    sentinel: tls=yes sentinel-user=
 * sentinel-password=
 */
#ifndef PAWL_NET_RESP_CONFIG_H
#define PAWL_NET_RESP_CONFIG_H
#include "net/resp/layout.h"
#include "net/tls.h"

#define RESP_PREFIX_MAX 128
#define NAME_MAX_BYTES 512
#define RESP_KEY_SIZE (RESP_PREFIX_MAX + 3 * NAME_MAX_BYTES + 8)

struct resp_config {
    struct url_host *hosts; /* servers, or sentinels */
    size_t n_hosts;
    char *socket_path, *master; /* NULL: not a unix socket, no sentinels */
    bool tls;
    struct tls_options tls_options;
    char *user, *password, *sentinel_user, *sentinel_password;
    int db;
    char *map; /* NULL: none */
    char *prefix;
    size_t prefix_length;
};

/* FAULT: the culprit is named. resp_config_free is needed after FAULT too. */
enum op_result resp_config_parse(const struct url *url, struct resp_config *place,
                                 pawl_error *error);
void resp_config_free(struct resp_config *place);

/* Replaces an address that a sentinel named, if the map has it; host has room for 256 bytes. */
void resp_config_map_address(const struct resp_config *place, char *host, int *port);

struct resp_keys {
    char lock[RESP_KEY_SIZE], queue[RESP_KEY_SIZE];
    size_t lock_length, queue_length;
};
/* prefix name and prefix "%q:" name, where '%', '{', '}' and control characters of the name are
 * written as %XX: so no name meets a key of our own beside the locks, and none changes what a
 * prefix in braces means. */
void resp_lock_keys(const struct resp_config *place, const char *name, size_t length,
                    struct resp_keys *ret);
/* The name in a key, or false: the key is none of a lock. */
bool resp_lock_name(const struct resp_config *place, const char *key, size_t length,
                    char ret[NAME_MAX_BYTES + 1]);

/* The value of a lock: number(16) ':' owner(48) wall clock(13) about. Is it of that form? */
bool resp_value_is_lock(const char *value, size_t length);
/* The number of `digits` digits at text. */
uint64_t resp_parse_digits(const char *text, size_t digits);
#endif
