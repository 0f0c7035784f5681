/* A parameter that decides where or how safely to connect is translated or refused. A parameter is
 * dropped only if it is listed here. All others reach the backend, which rejects unknown ones. */
#include "base/url_alias.h"
#include <ctype.h>
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define COUNT(array) (sizeof(array) / sizeof *(array))
#define PATTERN_SIZE 64
#define REPLACEMENT_MAX 32 /* a parameter grows by at most this many bytes */

#define TRUE_VALUES "true yes on 1"
#define FALSE_VALUES "false no off 0"

bool url_matches(const char *patterns, const char *text) {
    while (*patterns) {
        char pattern[PATTERN_SIZE];
        int length = (int)strcspn(patterns, " ");

        snprintf(pattern, sizeof pattern, "%.*s", length, patterns);
        if (fnmatch(pattern, text, FNM_CASEFOLD) == 0) return true;
        patterns += length + (patterns[length] == ' ');
    }
    return false;
}

/* --- schemes --- */

const char *url_skip_api_prefix(const char *text) {
    return url_matches("jdbc:postgresql://* r2dbc:postgres://* r2dbc:postgresql://* "
                       "jdbc:mysql://* jdbc:mariadb://* r2dbc:mysql://* r2dbc:mariadb://*",
                       text)
               ? strchr(text, ':') + 1
               : text;
}

const char *url_scheme_alias(const char *text) {
    static const struct {
        const char *scheme;
        const char *aliases;
    } schemes[] = {
        {"redis", "redis:* valkey:* redis[+-]cluster:*"},
        {"rediss", "rediss:* valkeys:* rediss[+-]cluster:* redis+ssl:* redis+tls:*"},
        {"redis+unix", "unix:* redis[+-]socket:* valkey+unix:*"},
        {"redis+sentinel", "valkey+sentinel:*"},
        {"postgresql", "postgresql:* postgresql+*://* postgres+*://* postgis://* pgsql://* "
                       "psql://* pgx://* pgx5://*"},
        {"mysql", "mysql:* mariadb:* mysql+*://* mariadb+*://* mysql2://* mysqlgis://* "
                  "mysql-connector://* trilogy://*"},
        {"etcd", "etcd:* etcd3:* etcd3+http:*"},
        {"etcds", "etcds:* etcd3+https:*"},
    };

    for (size_t i = 0; i < COUNT(schemes); i++)
        if (url_matches(schemes[i].aliases, url_skip_api_prefix(text))) return schemes[i].scheme;
    return NULL;
}

/* --- forms that pawl refuses --- */

int url_reject_foreign_form(const char *text, pawl_error *error) {
    static const struct {
        const char *patterns;
        const char *advice;
    } forms[] = {
        {"http://*", "for etcd, write etcd://HOST:PORT,HOST:PORT"},
        {"https://*", "for etcd, write etcds://HOST:PORT,HOST:PORT"},
        {"redis://*[,;]redis://*", "name the scheme once, as in redis://HOST:PORT,HOST:PORT"},
        {"rediss://*[,;]rediss://*", "name the scheme once, as in rediss://HOST:PORT,HOST:PORT"},
        {"tcp://*", "for Redis, write redis://HOST:PORT"},
        {"tls://*", "for Redis, write rediss://HOST:PORT"},
        {"sentinel://* redis-sentinel://*", "write redis+sentinel://HOST,HOST/MASTER/DB"},
        {"rediss[+-]sentinel://*", "write redis+sentinel://HOST,HOST/MASTER/DB?tls=on"},
        {"jdbc:mysql:[!/]* jdbc:mariadb:[!/]* *@tcp(*)/* *@unix(*)/* mysql:host=* mysqlx://*",
         "for MySQL, write mysql://USER:PASSWORD@HOST:PORT/DATABASE"},
        {"ecto://* pgsql:[!/]* host=*;* server=*;* user?id=*;* jdbc:postgresql:[!/]*",
         "for PostgreSQL, write postgresql://USER:PASSWORD@HOST:PORT/DATABASE"},
    };

    for (size_t i = 0; i < COUNT(forms); i++)
        if (url_matches(forms[i].patterns, text))
            return error_set(error, PAWL_EINVALID, NULL, "invalid URL: %s", forms[i].advice);

    /* "HOST:PORT" or, in .NET, "HOST:PORT,password=...". */
    if (url_matches("*://* file:* mem:* dir:* postgres:*=* postgresql:*", text) ||
        !url_matches("*:[0-9]* *,*=*", text))
        return PAWL_OK;
    return error_set(
        error, PAWL_EINVALID, NULL,
        "the URL has no scheme: write redis://:PASSWORD@HOST:PORT (rediss:// for TLS), "
        "postgresql://HOST:PORT/DATABASE or etcd://HOST:PORT");
}

/* --- parameters --- */

enum action {
    DROP,
    RENAME,         /* `text` is the new key */
    RENAME_ENUM,    /* likewise, and a value such as VERIFY_CA becomes verify-ca */
    RENAME_MS,      /* likewise, and the value is in milliseconds */
    IMPLY,          /* `text` is "key=value", which applies unless the URL has that key */
    REFUSE,         /* `text` is the advice */
    REQUIRE_TLS,    /* the parameter is dropped, and the connection uses TLS */
    REQUIRE_VERIFY, /* likewise, and tls-verify=off is refused */
    REQUIRE_PLAIN   /* the parameter is dropped, unless the URL asks for TLS */
};

/* The first rule that matches the key and the value applies. */
struct rule {
    const char *keys;
    const char *values;
    enum action action;
    const char *text;
};

/* The switches of Lettuce, the Node.js clients and Symfony. The one in ioredis's sentinelTLS must
 * not match, because it leaves the primary verified. */
#define VERIFY_KEYS                                                                                \
    "verifyPeer rejectUnauthorized tls?rejectUnauthorized* socket?rejectUnauthorized* "            \
    "ssl?verify_peer]"

/* Those of the Go clients and of command-line tools. */
#define SKIP_VERIFY_KEYS "skip_verify insecure insecure*skip*verify tls*insecure*skip*verify"

static const struct rule redis_rules[] = {
    {"ssl tls", TRUE_VALUES, REQUIRE_TLS, NULL},
    {"ssl tls", FALSE_VALUES, REQUIRE_PLAIN, NULL},
    {"ssl_ca_certs", "*", RENAME, "cacert"},
    {"ssl_certfile", "*", RENAME, "cert"},
    {"ssl_keyfile", "*", RENAME, "key"},
    {"ssl_cert_reqs", "required cert_required optional cert_optional", REQUIRE_VERIFY, NULL},
    {"ssl_cert_reqs", "none cert_none ssl.cert_none 0", IMPLY, "tls-verify=off"},
    {"ssl_check_hostname " VERIFY_KEYS, "full " TRUE_VALUES, REQUIRE_VERIFY, NULL},
    {VERIFY_KEYS, "none " FALSE_VALUES, IMPLY, "tls-verify=off"},
    {"ssl_check_hostname ssl?verify_peer_name] verifyPeer", "ca " FALSE_VALUES, IMPLY,
     "tls-verify-name=off"},
    {SKIP_VERIFY_KEYS, TRUE_VALUES, IMPLY, "tls-verify=off"},
    {SKIP_VERIFY_KEYS, FALSE_VALUES, DROP, NULL},
    {"ssl_cert_reqs ssl_check_hostname " VERIFY_KEYS " " SKIP_VERIFY_KEYS, "*", REFUSE,
     "its value is unknown; remove it to verify the server, or write tls-verify=off to accept any "
     "server"},
    {"database virtual_host dbindex", "*", RENAME, "db"},
    {"sentinel_username", "*", RENAME, "sentinel-user"},
    {"sentinel_password", "*", RENAME, "sentinel-password"},
    {"socket_connect_timeout dial_timeout", "*", RENAME, "connect_timeout"},
    {"connectTimeout", "*", RENAME_MS, "connect_timeout"},
    {"addr", "*", REFUSE, "list the servers as in redis://HOST:PORT,HOST:PORT"},
    {"master_name sentinel sentinelMasterId redis_sentinel", "*", REFUSE,
     "write redis+sentinel://HOST,HOST/MASTER/DB"},

    /* pawl tries the addresses of both families. The others tune a client or its pool. */
    {"family protocol client_name clientName client_class encoding decode_responses "
     "health_check_interval socket_timeout socket_keepalive "
     "read_timeout write_timeout retry_on_timeout max_retries max_connections pool_size "
     "pool_timeout min_idle_conns max_idle_conns",
     "*", DROP, NULL},
    {0},
};

static const struct rule postgresql_rules[] = {
    /* libpq itself would read ssl=true as "require", but JDBC and node-postgres verify. */
    {"ssl", TRUE_VALUES, IMPLY, "sslmode=verify-full"},
    {"ssl", FALSE_VALUES, IMPLY, "sslmode=disable"},
    {"ssl sslMode", "disable allow prefer require verify[_-]ca verify[_-]full", RENAME_ENUM,
     "sslmode"},
    {"sslRootCert", "*", RENAME, "sslrootcert"},
    {"sslCert", "*", RENAME, "sslcert"},
    {"sslKey", "*", RENAME, "sslkey"},
    {"sslPassword", "*", RENAME, "sslpassword"},
    {"sslmode", "no-verify", IMPLY, "sslmode=require"},
    {"sslaccept sslfactory", "*", REFUSE,
     "write sslmode=verify-full&sslrootcert=FILE, or sslmode=require to skip the verification"},
    {"channelBinding", "*", RENAME, "channel_binding"},
    {"pgbouncer", TRUE_VALUES, IMPLY, "pooler=transaction"},
    {"pgbouncer", FALSE_VALUES, DROP, NULL},
    {"targetServerType", "primary master", IMPLY, "target_session_attrs=primary"},
    {"ApplicationName", "*", RENAME, "application_name"},
    {"connectTimeout", "*", RENAME, "connect_timeout"},

    /* pawl has its own schema. The others tune a client or its pool. */
    {"schema currentSchema search_path connection_limit pool pool_size pool_timeout "
     "pool_max_conns pool_min_conns conn_max_age socket_timeout socketTimeout tcpKeepAlive "
     "reconnect statement_cache_size prepared_statement_cache_size prepared_statements "
     "prepareThreshold reWriteBatchedInserts default_query_exec_mode serverVersion charset "
     "encoding TimeZone uselibpqcompat supa",
     "*", DROP, NULL},
    {0},
};

static const struct rule mysql_rules[] = {
    {"ssl tls useSSL requireSSL", TRUE_VALUES " {*rejectUnauthorized?:true}", IMPLY, "ssl=true"},
    {"ssl tls useSSL", FALSE_VALUES, IMPLY, "ssl=false"},
    {"ssl_disabled", TRUE_VALUES, IMPLY, "ssl=false"},
    {"requireSSL ssl_disabled", FALSE_VALUES, DROP, NULL},
    {"ssl tls sslaccept", "skip-verify accept_invalid_certs {*rejectUnauthorized?:false}", IMPLY,
     "ssl-mode=required"},
    {"tls", "preferred", IMPLY, "ssl-mode=preferred"},
    {"sslaccept verifyServerCertificate ssl_verify_cert ssl_verify_identity ssl_check_hostname",
     "strict " TRUE_VALUES, IMPLY, "ssl-verify-server-cert=true"},
    {"verifyServerCertificate ssl_verify_cert", FALSE_VALUES, IMPLY,
     "ssl-verify-server-cert=false"},
    {"trustServerCertificate", TRUE_VALUES, IMPLY, "ssl-verify-server-cert=false"},
    {"ssl_verify_identity ssl_check_hostname", FALSE_VALUES, IMPLY, "ssl-mode=verify-ca"},
    {"sslMode ssl_mode", "*", RENAME, "ssl-mode"},
    {"ssl_ca sslca serverSslCert", "*", RENAME, "ssl-ca"},
    {"ssl_cert", "*", RENAME, "ssl-cert"},
    {"ssl_key sslkey", "*", RENAME, "ssl-key"},
    {"sslidentity *KeyStore* trustStore*", "*", REFUSE,
     "convert the file to PEM, and write ssl-ca=FILE, or ssl-cert=FILE&ssl-key=FILE"},
    {"unix_socket socketPath localSocket", "*", RENAME, "socket"},

    /* The Go driver's timeout has a unit. The clients disagree about the unit of a plain number. */
    {"connect_timeout connection_timeout", "*", RENAME, "connect_timeout"},
    {"connectTimeout", "*", RENAME_MS, "connect_timeout"},
    {"timeout", "*[smh]", RENAME, "connect_timeout"},
    {"timeout *connect*timeout *login*timeout *dial*timeout", "*", REFUSE,
     "write the timeout as in connect_timeout=30s"},

    /* pawl's statements do not depend on these. The others tune a client or its pool. */
    {"init_command sessionVariables", "SET?sql_mode* SET?NAMES?* sql_mode=*", DROP, NULL},
    {"auth_plugin", "mysql_native_password caching_sha2_password", DROP, NULL},
    {"charset character* encoding collation connectionCollation useUnicode use_unicode *timezone* "
     "loc parseTime useLegacyDatetimeCode zeroDateTimeBehavior dateStrings tinyInt1isBit "
     "autocommit sql_mode strict isolation_level serverVersion schema allowPublicKeyRetrieval "
     "allowMultiQueries multipleStatements multiStatements interpolateParams "
     "rewriteBatchedStatements *PrepStmt* prepared_statements useAffectedRows useCursorFetch "
     "nullCatalogMeansCurrent createDatabaseIfNotExist permitMysqlScheme advisory_locks "
     "atomic_requests *reconnect* failOverReadOnly connection_limit connectionLimit pool pool_size "
     "pool_recycle reaping_frequency conn_max_age conn_health_checks max_*_lifetime *timeout "
     "tcpKeepAlive statement_cache_size binary_prefix local_infile use_pure",
     "*", DROP, NULL},
    {0},
};

static const struct rule etcd_rules[] = {
    {"ca_cert", "*", RENAME, "cacert"},
    {"cert_cert", "*", RENAME, "cert"},
    {"cert_key", "*", RENAME, "key"},
    {"dial_timeout dial-timeout", "*", RENAME, "connect_timeout"},
    {0},
};

struct translation {
    const struct url *url;
    char *query;
    char *end;
    bool changed;
    bool tls;
    bool verify;
    bool plain;
};

static const struct rule *find_rule(const struct rule *rule, const struct url_param *param) {
    for (; rule && rule->keys; rule++)
        if (url_matches(rule->keys, param->key) && url_matches(rule->values, param->value))
            return rule;
    return NULL;
}

static bool is_overridden(const struct url *url, const struct url_param *param, const char *pair) {
    for (const struct url_param *other = url->params; other < url->params + url->n_params;
         other++) {
        size_t length = strlen(other->key);
        if (other != param && strncmp(pair, other->key, length) == 0 && pair[length] == '=')
            return true;
    }
    return false;
}

/* Appends `head` and the start of `raw`, up to the next parameter. */
static void append(struct translation *translation, const char *head, const char *raw) {
    char separator = translation->end == translation->query ? '?' : '&';
    translation->end +=
        sprintf(translation->end, "%c%s%.*s", separator, head, (int)strcspn(raw, "&"), raw);
}

static void append_renamed(struct translation *translation, const struct rule *rule,
                           const char *raw) {
    char *start = translation->end;
    append(translation, rule->text, raw + strcspn(raw, "=&"));
    if (rule->action == RENAME_MS) translation->end = stpcpy(translation->end, "ms");
    if (rule->action != RENAME_ENUM) return;

    for (char *c = start; *c; c++)
        *c = (char)(*c == '_' ? '-' : tolower((unsigned char)*c));
}

static int translate_query(struct translation *translation, const struct rule *rules,
                           pawl_error *error) {
    const struct url *url = translation->url;
    const char *raw = strchr(url->rest, '?');

    for (size_t i = 0; i < url->n_params; i++, raw = strchr(raw, '&')) {
        const struct url_param *param = &url->params[i];
        const struct rule *rule = find_rule(rules, param);
        raw++;
        if (!rule) {
            append(translation, "", raw);
            continue;
        }

        translation->changed = true;
        translation->tls |= rule->action == REQUIRE_TLS;
        translation->verify |= rule->action == REQUIRE_VERIFY;
        translation->plain |= rule->action == REQUIRE_PLAIN;
        if (rule->action == RENAME || rule->action == RENAME_ENUM || rule->action == RENAME_MS)
            append_renamed(translation, rule, raw);
        if (rule->action == IMPLY && !is_overridden(url, param, rule->text) &&
            !strstr(translation->query, rule->text))
            append(translation, rule->text, "");
        if (rule->action == REFUSE)
            return error_set(error, PAWL_EINVALID, NULL, "url %.250s: cannot apply %s: %s",
                             url->redacted, param->key, rule->text);
    }
    return PAWL_OK;
}

static int apply_tls(struct translation *translation, const char **scheme, pawl_error *error) {
    bool tls = translation->tls || translation->verify || url_matches("rediss redlocks", *scheme);
    if (!tls) return PAWL_OK;
    if (translation->plain || strcmp(*scheme, "redis+unix") == 0)
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: one setting requires TLS and another excludes it; remove one",
                         translation->url->redacted);
    if (translation->verify && url_matches("*[?&]tls-verify=off*", translation->query))
        return error_set(
            error, PAWL_EINVALID, NULL,
            "url %s: one setting requires verification and another turns it off; remove one",
            translation->url->redacted);

    if (strcmp(*scheme, "redis") == 0) *scheme = "rediss";
    if (strcmp(*scheme, "redlock") == 0) *scheme = "redlocks";
    if (strcmp(*scheme, "redis+sentinel") == 0) append(translation, "tls=on", "");
    return PAWL_OK;
}

int url_translate(const struct url *url, char **ret, pawl_error *error) {
    const char *scheme = url_scheme_alias(url->redacted);
    const struct rule *rules = NULL;

    if (!scheme) scheme = url->scheme;
    if (url_matches("redis* redlock*", scheme)) rules = redis_rules;
    if (url_matches("postgres*", scheme)) rules = postgresql_rules;
    if (url_matches("mysql", scheme)) rules = mysql_rules;
    if (url_matches("etcd*", scheme)) rules = etcd_rules;

    size_t size = strlen(url->rest) + (url->n_params + 1) * REPLACEMENT_MAX;
    char *query = calloc(1, size);
    if (!query) return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    struct translation translation = {.url = url, .query = query, .end = query};
    int code = translate_query(&translation, rules, error);
    if (code == PAWL_OK) code = apply_tls(&translation, &scheme, error);

    *ret = NULL;
    if (code == PAWL_OK && (translation.changed || strcmp(scheme, url->scheme) != 0) &&
        asprintf(ret, "%s:%.*s%s", scheme, (int)strcspn(url->rest, "?"), url->rest, query) < 0)
        code = error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    explicit_bzero(query, size);
    free(query);
    return code;
}
