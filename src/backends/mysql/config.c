/* Reads a mysql: URL. The parameters have the names of the mysql and mariadb commands' options. */
#include "backends/mysql/sql.h"
#include "base/url_alias.h"

#define DEFAULT_PORT 3306

static bool is_true(const char *value) {
    return value && strcmp(value, "true") == 0;
}

static bool is_false(const char *value) {
    return value && strcmp(value, "false") == 0;
}

/* Returns the problem, or NULL. A URL that asks for TLS without a mode gets the strictest one.
 *
 * No mode checks the authority without the name, because libmariadb has one switch for both. With
 * that switch off, it logs in without TLS if the server offers none, and some versions ignore the
 * authority. */
static const char *parse_ssl_mode(const struct url *url, struct blocking_config *config) {
    static const char *const modes[] = {"disable disabled", "prefer preferred",
                                        "require required trust", "verify-ca verify-identity"};
    const char *mode = url_param(url, "ssl-mode");
    const char *ssl = url_param(url, "ssl");
    const char *verify = url_param(url, "ssl-verify-server-cert");
    bool has_files = config->ssl_ca || config->ssl_cert;
    bool wants_tls = is_true(ssl) || is_true(verify) || has_files;

    if ((ssl && !is_true(ssl) && !is_false(ssl)) ||
        (verify && !is_true(verify) && !is_false(verify)))
        return "ssl and ssl-verify-server-cert must be true or false";
    if (config->ssl_key && !config->ssl_cert) return "ssl-key requires ssl-cert";

    if (mode) {
        while (!url_matches(modes[config->ssl_mode], mode))
            if (config->ssl_mode++ == SSL_VERIFY_IDENTITY)
                return "ssl-mode must be disabled, preferred, required, verify-ca or "
                       "verify-identity";
    } else if (wants_tls) {
        config->ssl_mode = is_false(verify) ? SSL_REQUIRED : SSL_VERIFY_IDENTITY;
    } else {
        config->ssl_mode = is_false(ssl) || config->socket ? SSL_DISABLED : SSL_PREFERRED;
    }

    if ((is_false(ssl) && config->ssl_mode != SSL_DISABLED) ||
        (wants_tls && config->ssl_mode < SSL_REQUIRED) ||
        (is_true(verify) && config->ssl_mode != SSL_VERIFY_IDENTITY) ||
        (is_false(verify) && (config->ssl_mode == SSL_VERIFY_IDENTITY || config->ssl_ca)))
        return "the TLS settings contradict each other; keep only ssl-mode and the files";

    if (config->ssl_ca) config->ssl_mode = SSL_VERIFY_IDENTITY;
    return NULL;
}

static const char *param_or(const struct url *url, const char *key, const char *fallback) {
    const char *value = url_param(url, key);
    return value ? value : fallback;
}

int sql_parse_url(const struct url *url, struct blocking_config *config, pawl_error *error) {
    const char *host = url->n_hosts && *url->hosts[0].host ? url->hosts[0].host : "localhost";
    const char *key = url_param(url, "ssl-key");

    *config = (struct blocking_config){
        .url = url,
        .host = host,
        .port = url->n_hosts && url->hosts[0].port ? url->hosts[0].port : DEFAULT_PORT,
        .socket = param_or(url, "socket", *host == '/' ? host : NULL),
        .user = param_or(url, "user", url->user),
        .password = param_or(url, "password", url->password ? url->password : ""),
        /* sslcert is the client's certificate in Rails, but the server's in Prisma. A client's
         * certificate needs a key, so the presence of a key decides. */
        .ssl_ca = param_or(url, "ssl-ca", key ? NULL : url_param(url, "sslcert")),
        .ssl_cert = param_or(url, "ssl-cert", key ? url_param(url, "sslcert") : NULL),
        .ssl_key = key,
    };
    if (config->socket)
        snprintf(config->node, sizeof config->node, "%s", config->socket);
    else
        snprintf(config->node, sizeof config->node, strchr(host, ':') ? "[%s]:%d" : "%s:%d", host,
                 config->port);

    const char *problem = parse_ssl_mode(url, config);
    if (!url->authority || !*url->path)
        problem = "name a database, as in mysql://USER:PASSWORD@HOST/DATABASE";
    if ((url->user && url_param(url, "user")) || (url->password && url_param(url, "password")))
        problem = "the user or the password is given twice";
    if (url_param(url, "sslcert") && url_param(url, key ? "ssl-cert" : "ssl-ca"))
        problem = "a certificate is given twice; remove sslcert";
    if (*host == '/' && url_param(url, "socket")) problem = "the socket is given twice";
    if (url->n_hosts > 1) problem = "name one host, which always leads to the primary";
    if (problem) return error_set(error, PAWL_EINVALID, NULL, "url %s: %s", url->redacted, problem);
    return url_reject_unknown_params(url, error);
}
