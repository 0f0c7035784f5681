/* A parameter that decides where or how safely to connect is translated or refused. A parameter is
 * dropped only if it is listed here. All others reach the backend, which rejects unknown ones. */
#include "base/url_alias.h"
#include "os/compat.h"
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define COUNT(array) (sizeof(array) / sizeof *(array))
#define PATTERN_SIZE 64
#define REPLACEMENT_MAX 64 /* a parameter grows by at most this many bytes */
#define SETTINGS_MAX 3     /* in the text of one rule */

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

/* Each parameter stands for some of pawl's settings. A URL is refused if it gives one setting two
 * values, so the order of its parameters never matters. */
enum action {
    DROP,
    RENAME,      /* `text` is the new key */
    RENAME_ENUM, /* likewise, and a value such as VERIFY_CA becomes verify-ca */
    RENAME_MS,   /* likewise, and the value is in milliseconds */
    IMPLY,       /* `text` lists settings as "key=value key=value", which replace the parameter */
    ASSUME,      /* likewise, but no parameter is needed to apply them */
    DEFAULT,     /* `text` is one setting, which applies unless the URL gives it another value */
    REFUSE       /* `text` is the advice */
};

/* The first rule that matches the key and the value applies. */
struct rule {
    const char *keys;
    const char *values;
    enum action action;
    const char *text;
};

/* The switches of Lettuce and the Node.js clients. The one in ioredis's sentinelTLS must not match,
 * because it leaves the primary verified. */
#define VERIFY_KEYS                                                                                \
    "verifyPeer rejectUnauthorized tls?rejectUnauthorized* socket?rejectUnauthorized*"

/* Those of redis-py and Symfony, which check the chain and the name separately. */
#define CHAIN_KEYS "ssl_cert_reqs ssl?verify_peer]"
#define NAME_KEYS "ssl_check_hostname ssl?verify_peer_name]"

/* Those of the Go clients and of command-line tools. */
#define SKIP_VERIFY_KEYS "skip_verify insecure insecure*skip*verify tls*insecure*skip*verify"

static const struct rule redis_rules[] = {
    {"ssl tls", TRUE_VALUES, ASSUME, "tls=on"}, /* see apply_redis_tls */
    {"ssl tls", FALSE_VALUES, ASSUME, "tls=off"},
    {"ssl_ca_certs", "*", RENAME, "cacert"},
    {"ssl_certfile", "*", RENAME, "cert"},
    {"ssl_keyfile", "*", RENAME, "key"},
    {CHAIN_KEYS, "required cert_required optional cert_optional " TRUE_VALUES, ASSUME,
     "tls=on tls-verify=on"},
    {CHAIN_KEYS " " VERIFY_KEYS, "none cert_none ssl.cert_none " FALSE_VALUES, IMPLY,
     "tls-verify=off"},
    {NAME_KEYS " " VERIFY_KEYS, "full " TRUE_VALUES, ASSUME,
     "tls=on tls-verify=on tls-verify-name=on"},
    {NAME_KEYS, FALSE_VALUES, IMPLY, "tls-verify-name=off"},
    {"verifyPeer", "ca", IMPLY, "tls-verify=on tls-verify-name=off"},
    {SKIP_VERIFY_KEYS, TRUE_VALUES, IMPLY, "tls-verify=off"},
    {SKIP_VERIFY_KEYS, FALSE_VALUES, ASSUME, "tls-verify=on tls-verify-name=on"},
    {CHAIN_KEYS " " NAME_KEYS " " VERIFY_KEYS " " SKIP_VERIFY_KEYS, "*", REFUSE,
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
    {"ssl", TRUE_VALUES, DEFAULT, "sslmode=verify-full"},
    {"ssl", FALSE_VALUES, IMPLY, "sslmode=disable"},
    {"ssl sslMode", "disable allow prefer require verify[_-]ca verify[_-]full", RENAME_ENUM,
     "sslmode"},
    {"sslRootCert", "*", RENAME, "sslrootcert"},
    {"sslCert", "*", RENAME, "sslcert"},
    {"sslKey", "*", RENAME, "sslkey"},
    {"sslPassword", "*", RENAME, "sslpassword"},
    {"sslmode", "no-verify", IMPLY, "sslmode=require"},
    {"requiressl", "*", REFUSE, "it is obsolete, and would replace sslmode; write sslmode instead"},
    {"sslaccept sslfactory", "*", REFUSE,
     "write sslmode=verify-full&sslrootcert=FILE, or sslmode=require to skip the verification"},
    {"channelBinding", "*", RENAME, "channel_binding"},
    {"pgbouncer", TRUE_VALUES, DEFAULT, "pooler=transaction"},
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
    {"ssl tls useSSL requireSSL", TRUE_VALUES, IMPLY, "ssl=true"},
    {"ssl", "{*rejectUnauthorized?:true}", IMPLY, "ssl-verify-server-cert=true"},
    {"ssl tls useSSL", FALSE_VALUES, IMPLY, "ssl=false"},
    {"ssl_disabled", TRUE_VALUES, IMPLY, "ssl=false"},
    {"ssl_disabled", FALSE_VALUES, ASSUME, "ssl=true"},
    {"requireSSL", FALSE_VALUES, DROP, NULL},
    {"ssl tls sslaccept", "skip-verify accept_invalid_certs {*rejectUnauthorized?:false}", IMPLY,
     "ssl=true ssl-verify-server-cert=false"},
    {"tls", "preferred", IMPLY, "ssl-mode=preferred"},
    {"sslaccept verifyServerCertificate ssl_verify_cert", "strict " TRUE_VALUES, IMPLY,
     "ssl-verify-server-cert=true"},
    {"verifyServerCertificate ssl_verify_cert", FALSE_VALUES, IMPLY,
     "ssl-verify-server-cert=false"},
    {"trustServerCertificate", TRUE_VALUES, IMPLY, "ssl-verify-server-cert=false"},
    {"ssl_verify_identity ssl_check_hostname", TRUE_VALUES, IMPLY, "ssl-mode=verify-identity"},
    {"ssl_verify_identity ssl_check_hostname", FALSE_VALUES, IMPLY, "ssl-mode=verify-ca"},
    {"ssl-mode sslMode ssl_mode", "disable disabled", IMPLY, "ssl-mode=disabled ssl=false"},
    {"ssl-mode sslMode ssl_mode", "verify[_-]full", IMPLY, "ssl-mode=verify-identity"},
    {"ssl-mode sslMode ssl_mode", "*", RENAME_ENUM, "ssl-mode"},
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

struct setting {
    char key[PATTERN_SIZE];
    char value[PATTERN_SIZE]; /* a longer one is cut, but then equals no value of a rule */
    const char *source;       /* the key of the parameter that gave it */
    bool is_written;          /* the new query has it */
};

struct translation {
    const struct url *url;
    char *query;
    char *end;
    struct setting *settings;
    size_t n_settings;
    bool changed;
};

static const struct rule *find_rule(const struct rule *rule, const struct url_param *param) {
    for (; rule && rule->keys; rule++)
        if (url_matches(rule->keys, param->key) && url_matches(rule->values, param->value))
            return rule;
    return NULL;
}

static struct setting *find_setting(const struct translation *translation, const char *key) {
    for (size_t i = 0; i < translation->n_settings; i++)
        if (strcmp(translation->settings[i].key, key) == 0) return &translation->settings[i];
    return NULL;
}

/* Appends `head` and the start of `raw`, up to the next parameter. */
static void append(struct translation *translation, const char *head, const char *raw) {
    char separator = translation->end == translation->query ? '?' : '&';
    translation->end +=
        sprintf(translation->end, "%c%s%.*s", separator, head, (int)strcspn(raw, "&"), raw);
}

static void normalize_enum(char *text) {
    for (; *text; text++)
        *text = (char)(*text == '_' ? '-' : tolower((unsigned char)*text));
}

/* `rule` renames the parameter, or is NULL. The parser refuses a key that results twice. */
static void copy_param(struct translation *translation, const struct url_param *param,
                       const struct rule *rule, const char *raw) {
    struct setting *setting = &translation->settings[translation->n_settings++];
    char *start = translation->end;

    *setting = (struct setting){.source = param->key, .is_written = true};
    snprintf(setting->key, sizeof setting->key, "%s", rule ? rule->text : param->key);
    snprintf(setting->value, sizeof setting->value, "%s", param->value);

    append(translation, rule ? rule->text : "", rule ? raw + strcspn(raw, "=&") : raw);
    if (rule && rule->action == RENAME_MS) translation->end = stpcpy(translation->end, "ms");
    if (rule && rule->action == RENAME_ENUM) {
        normalize_enum(start);
        normalize_enum(setting->value);
    }
}

static int add_settings(struct translation *translation, const struct url_param *param,
                        const struct rule *rule, pawl_error *error) {
    struct setting added = {.source = param->key};
    int length;

    for (const char *text = rule->text;
         sscanf(text, " %63[^=]=%63s%n", added.key, added.value, &length) == 2; text += length) {
        struct setting *setting = find_setting(translation, added.key);
        if (setting && rule->action == DEFAULT) continue;
        if (setting && strcmp(setting->value, added.value) != 0)
            return error_set(error, PAWL_EINVALID, NULL,
                             "url %.250s: %s and %s contradict each other; remove one",
                             translation->url->redacted, setting->source, param->key);
        if (!setting) *(setting = &translation->settings[translation->n_settings++]) = added;

        /* No parameter can say tls-verify=on, which is the default. */
        if (setting->is_written || rule->action == ASSUME || strcmp(added.value, "on") == 0)
            continue;
        append(translation, added.key, "");
        translation->end += sprintf(translation->end, "=%s", added.value);
        setting->is_written = true;
    }
    return PAWL_OK;
}

/* Copies the parameters that keep their values, and refuses those that pawl cannot apply. */
static int copy_params(struct translation *translation, const struct rule *rules,
                       pawl_error *error) {
    const struct url *url = translation->url;
    const char *raw = strchr(url->rest, '?');

    for (size_t i = 0; i < url->n_params; i++, raw = strchr(raw, '&')) {
        const struct url_param *param = &url->params[i];
        const struct rule *rule = find_rule(rules, param);
        const char *problem = rule && rule->action == REFUSE ? rule->text : NULL;

        if (rule && rule->action == DROP && url_matches("*ssl*=* *tls*=* *verify*=*", param->value))
            problem = "its value contains a TLS setting; join parameters with an unescaped '&'";
        if (problem)
            return error_set(error, PAWL_EINVALID, NULL, "url %.250s: cannot apply %s: %s",
                             url->redacted, param->key, problem);

        raw++;
        translation->changed |= rule != NULL;
        if (!rule || (rule->action >= RENAME && rule->action <= RENAME_MS))
            copy_param(translation, param, rule, raw);
    }
    return PAWL_OK;
}

static int translate_query(struct translation *translation, const struct rule *rules,
                           pawl_error *error) {
    const struct url *url = translation->url;
    int code = copy_params(translation, rules, error);

    /* Defaults come last, when all other settings are known. */
    for (enum action action = IMPLY; action <= DEFAULT; action++) {
        for (size_t i = 0; i < url->n_params && code == PAWL_OK; i++) {
            const struct rule *rule = find_rule(rules, &url->params[i]);
            if (rule && rule->action == action)
                code = add_settings(translation, &url->params[i], rule, error);
        }
    }
    return code;
}

/* Only a URL of sentinels has the parameter tls. The others select TLS with their scheme. */
static int apply_redis_tls(struct translation *translation, const char **scheme,
                           pawl_error *error) {
    const struct setting *tls = find_setting(translation, "tls");
    if (!tls || tls->is_written) return PAWL_OK; /* the backend refuses an unknown value */

    bool is_on = strcmp(tls->value, "on") == 0;
    if (url_matches(is_on ? "redis+unix" : "rediss redlocks", *scheme))
        return error_set(error, PAWL_EINVALID, NULL,
                         "url %s: one setting requires TLS and another excludes it; remove one",
                         translation->url->redacted);
    if (!is_on) return PAWL_OK;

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
    struct setting *settings = calloc(url->n_params * SETTINGS_MAX + 1, sizeof *settings);
    if (!query || !settings) {
        free(query);
        free(settings);
        return error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    }

    struct translation translation = {url, query, query, settings};
    int code = translate_query(&translation, rules, error);
    if (code == PAWL_OK) code = apply_redis_tls(&translation, &scheme, error);

    *ret = NULL;
    if (code == PAWL_OK && (translation.changed || strcmp(scheme, url->scheme) != 0) &&
        asprintf(ret, "%s:%.*s%s", scheme, (int)strcspn(url->rest, "?"), url->rest, query) < 0)
        code = error_set(error, PAWL_EINTERNAL, NULL, "out of memory");

    explicit_bzero(query, size);
    explicit_bzero(settings, translation.n_settings * sizeof *settings);
    free(query);
    free(settings);
    return code;
}
