/* The oldest server versions that pawl supports. docs/installing.md lists them for users, and
 * tools/versions.sh tests them. */
#ifndef PAWL_BASE_SERVER_VERSION_H
#define PAWL_BASE_SERVER_VERSION_H
#include "pawl.h"
#include <stdbool.h>

#define MIN_REDIS "6.2"       /* Valkey reports itself as Redis 7.2. */
#define MIN_POSTGRESQL "12"   /* plan_cache_mode; also in sql/begin.sql */
#define MIN_MYSQL "8.0"       /* NOWAIT and SKIP LOCKED */
#define MIN_MARIADB "10.6"    /* SKIP LOCKED */
#define MIN_ETCD "3.4"        /* comparisons of key ranges (3.3), and watch IDs set by the client */
#define MIN_KUBERNETES "1.25" /* Each write updates the time in managedFields. */

/* Returns whether the text starts with a version, as "12beta1" and "v1.25.3-eks-4f4795d" do. */
bool server_version_is_known(const char *version);

/* Returns PAWL_EUNSUPPORTED and sets `error` if the major and minor numbers of `version` are below
 * `minimum`. Otherwise returns PAWL_OK, also if the version is NULL or unknown. */
int server_version_check(const char *node, const char *product, const char *version,
                         const char *minimum, pawl_error *error);
#endif
