#include "backends/kubernetes/api.h"
#include "net/drive.h"
#include "net/http2.h"
#include "net/resolve.h"
#include "os/clock.h"
#include "os/fs.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define ACCOUNT_DIR "/var/run/secrets/kubernetes.io/serviceaccount"

enum op_result kube_out_of_memory(pawl_error *error) {
    error_set(error, PAWL_EINTERNAL, NULL, "out of memory");
    return OP_FAILED;
}

bool kube_is_valid_name(const char *text) {
    if (strlen(text) >= KUBE_NAME_SIZE) return false;

    for (;; text++) {
        size_t n = strspn(text, "abcdefghijklmnopqrstuvwxyz0123456789-");
        if (n == 0 || text[0] == '-' || text[n - 1] == '-') return false;
        text += n;
        if (*text != '.') return !*text;
    }
}

/* --- settings --- */

static int reject_url(const struct url *url, const char *reason, pawl_error *error) {
    return error_set(error, PAWL_EINVALID, NULL, "url %s: %s", url->redacted, reason);
}

static int set_namespace(const struct url *url, const char *name, struct kube_settings *settings,
                         pawl_error *error) {
    if (strlen(name) >= sizeof settings->namespace_name || strchr(name, '.') ||
        !kube_is_valid_name(name))
        return reject_url(url,
                          "the path must be a namespace, as in kubernetes:NAMESPACE or "
                          "kubernetes://HOST:PORT/NAMESPACE",
                          error);
    strcpy(settings->namespace_name, name);
    return PAWL_OK;
}

static int use_own_cluster(const struct url *url, struct kube_settings *settings,
                           pawl_error *error) {
    static const struct password_source namespace_file = {.file = ACCOUNT_DIR "/namespace"};
    static char cacert[] = ACCOUNT_DIR "/ca.crt";
    struct password_buffer buffer;
    const char *own_namespace = password_read(&namespace_file, NULL, &buffer);
    if (!own_namespace)
        return reject_url(url,
                          "cannot read " ACCOUNT_DIR "/namespace; in a pod, set "
                          "automountServiceAccountToken; elsewhere, write "
                          "kubernetes://HOST:PORT/NAMESPACE?token-file=FILE&cacert=FILE",
                          error);

    /* The caller of a set-user-ID program must not choose the server. */
    const char *host = getuid() == geteuid() ? getenv("KUBERNETES_SERVICE_HOST") : NULL;
    const char *port = host ? getenv("KUBERNETES_SERVICE_PORT") : NULL;
    snprintf(settings->host, sizeof settings->host, "%s",
             host && *host ? host : "kubernetes.default.svc");
    settings->port = port ? atoi(port) : 0;

    if (!settings->tls.cacert) settings->tls.cacert = cacert;
    if (!settings->token) strcpy(settings->token_source.file, ACCOUNT_DIR "/token");
    return set_namespace(url, *url->path ? url->path : own_namespace, settings, error);
}

static int use_host(const struct url *url, struct kube_settings *settings, pawl_error *error) {
    if (url->n_hosts != 1 || !*url->hosts[0].host)
        return reject_url(url, "give one host, or write kubernetes:NAMESPACE in a pod", error);

    snprintf(settings->host, sizeof settings->host, "%s", url->hosts[0].host);
    settings->port = url->hosts[0].port;
    return set_namespace(url, *url->path ? url->path : "default", settings, error);
}

static int use_token_file(const struct url *url, const char *file, struct kube_settings *settings,
                          pawl_error *error) {
    char path[PATH_MAX];
    if (settings->token) return reject_url(url, "give either a password or token-file", error);
    if (!fs_absolute(file, path) || strlen(path) >= sizeof settings->token_source.file)
        return reject_url(url, "the path of token-file is too long", error);

    strcpy(settings->token_source.file, path);
    return PAWL_OK;
}

static char *tls_param(const struct url *url, const char *key) {
    return (char *)(uintptr_t)url_param(url, key);
}

enum op_result kube_parse_url(const struct url *url, struct kube_settings *ret, pawl_error *error) {
    const char *token_file = url_param(url, "token-file");
    *ret = (struct kube_settings){
        .tls = {.cacert = tls_param(url, "cacert"),
                .cert = tls_param(url, "cert"),
                .key = tls_param(url, "key"),
                .server_name = tls_param(url, "server-name"),
                .alpn = "h2",
                .service = "a Kubernetes API server",
                .plaintext_hint = "the address that kubectl cluster-info shows"},
        .token_source = url->password_source,
        .token = url->password,
    };

    int code = url_reject_unknown_params(url, error);
    if (!code && url->user && *url->user)
        code = reject_url(url, "Kubernetes has no user names; use token-file or cert", error);
    if (!code && ret->tls.key && !ret->tls.cert)
        code = reject_url(url, "the key parameter requires the cert parameter", error);
    if (!code) code = (url->authority ? use_host : use_own_cluster)(url, ret, error);
    if (!code && token_file) code = use_token_file(url, token_file, ret, error);

    if (!ret->port) ret->port = 443;
    return code ? OP_FAILED : OP_OK;
}

/* --- connections --- */

/* An API server that has just started denies requests until it has loaded the Roles. That must not
 * end a wait, so denials count as an outage for a while after a connection has failed. */
static enum op_result expect_restart(struct kube_settings *settings, enum op_result result) {
    settings->starting_until_ns = clock_after_ms(clock_now_ns(), 60000);
    return result;
}

enum op_result kube_connect(struct kube_settings *settings, struct deadline deadline,
                            struct kube_api *ret, pawl_error *error) {
    char node[128];
    struct tls *tls;
    int fd;
    snprintf(node, sizeof node, strchr(settings->host, ':') ? "[%.110s]:%d" : "%.110s:%d",
             settings->host, settings->port);

    if (resolve_connect(settings->host, settings->port, deadline, &fd, error) != OP_OK)
        return expect_restart(settings, OP_FAILED);
    if (tls_connect(fd, &settings->tls, settings->host, node, deadline, &tls, error) != OP_OK) {
        close(fd);
        return OP_FAILED;
    }

    *ret = (struct kube_api){.settings = settings, .http = http2_open(fd, tls, node, true, node)};
    return ret->http ? OP_OK : kube_out_of_memory(error);
}

void kube_disconnect(struct kube_api *api, enum close_mode mode) {
    const struct linger discard = {.l_onoff = 1};
    if (mode == CLOSE_ABORT)
        setsockopt(http2_fd(api->http), SOL_SOCKET, SO_LINGER, &discard, sizeof discard);
    http2_close(api->http, mode != CLOSE_NORMAL);
}

/* --- requests --- */

struct exchange {
    struct http2 *http;
    struct http2_call call;
};

static bool step_exchange(void *data, const struct wait_set *ready, struct wait_set *next) {
    struct exchange *exchange = data;
    (void)ready;

    http2_run_io(exchange->http, NULL);
    if (exchange->call.closed || http2_flush(exchange->http, NULL) != OP_OK) return true;
    wait_set_add(next, http2_fd(exchange->http), http2_poll_events(exchange->http));
    return false;
}

/* The kubelet replaces the token file before the token expires, so each request reads it. */
static enum op_result start_request(struct kube_api *api, struct http2_call *call, const char *name,
                                    const char *body, pawl_error *error) {
    const struct kube_settings *settings = api->settings;
    AUTO_PASSWORD buffer;
    const char *token = password_read(&settings->token_source, settings->token, &buffer);
    if (!token && *settings->token_source.file) {
        error_errno(error, PAWL_EDENIED, NULL, "cannot read the token file %s",
                    settings->token_source.file);
        return OP_FAILED;
    }

    char path[128 + KUBE_NAME_SIZE];
    char bearer[sizeof "Bearer " + PASSWORD_SIZE];
    const struct http2_header headers[] = {{"content-type", "application/json"},
                                           {"authorization", bearer}};
    snprintf(path, sizeof path, "/apis/coordination.k8s.io/v1/namespaces/%s/leases%s%s",
             settings->namespace_name, *name ? "/" : "", name);
    snprintf(bearer, sizeof bearer, "Bearer %s", token ? token : "");
    bool started = http2_start(api->http, call, body ? "PUT" : "GET", path, headers, token ? 2 : 1);
    explicit_bzero(bearer, sizeof bearer);

    if (!started) {
        http2_explain_failure(api->http, error);
        return expect_restart(api->settings, OP_FAILED);
    }
    if (http2_write(api->http, call, body, body ? strlen(body) : 0, true)) return OP_OK;
    return kube_out_of_memory(error);
}

/* Parses "Sat, 26 Dec 2026 13:21:24 GMT" in any locale. Returns 0 on failure. */
static int64_t parse_date(const char *text) {
    static const char months[] = "JanFebMarAprMayJunJulAugSepOctNovDec";
    struct tm date = {0};
    char month[4];
    if (sscanf(text, "%*3s, %2d %3s %4d %2d:%2d:%2d", &date.tm_mday, month, &date.tm_year,
               &date.tm_hour, &date.tm_min, &date.tm_sec) != 6 ||
        !strstr(months, month))
        return 0;

    date.tm_mon = (int)(strstr(months, month) - months) / 3;
    date.tm_year -= 1900;
    return timegm(&date);
}

static void explain_status(struct kube_api *api, int status, const char *message,
                           pawl_error *error) {
    const char *advice = "check that this is a Kubernetes API server";
    int code = status == 401 || status == 403 || status == 422 ? PAWL_EDENIED
               : status == 400 || status == 404                ? PAWL_EINVALID
                                                               : PAWL_EUNREACHABLE;

    if (status == 403 && clock_now_ns() < api->settings->starting_until_ns)
        code = PAWL_EUNREACHABLE;

    if (status == 401) advice = "the token or certificate is missing, invalid or expired";
    if (status == 403)
        advice = "bind a Role that allows get, list, create and update on leases, such as the Role "
                 "pawl in ops/kubernetes.yml";
    if (status == 404 && *message) advice = "create the namespace, or correct the URL";
    if (status == 422) advice = "check the cluster's admission policies";
    if (status == 429) advice = "the API server is overloaded; check this account's FlowSchema";
    if (status >= 500) advice = "check the API server and its etcd";
    error_set(error, code, http2_node(api->http), "%s: HTTP %d%s%.230s; %s",
              http2_error_prefix(api->http), status, *message ? ": " : "", message, advice);
}

/* `unknown` is the result if the server may have processed the request. */
static enum op_result read_reply(struct kube_api *api, const struct http2_call *call,
                                 enum op_result unknown, json_t **ret, pawl_error *error) {
    int status = call->status;
    if (call->interrupted || status <= 0) {
        http2_explain_failure(api->http, error);
        return expect_restart(api->settings, call->refused ? OP_FAILED : unknown);
    }

    json_t *reply = json_loadb((const char *)call->in, call->in_used, 0, NULL);
    api->date_s = parse_date(call->date);
    if (status / 100 == 2 && json_object_get(reply, "metadata") && api->date_s > 0) {
        *ret = reply;
        return OP_OK;
    }

    /* A 404 from a proxy or another server must not be taken for a free lock. */
    const char *message = json_string_value(json_object_get(reply, "message"));
    const char *kind =
        json_string_value(json_object_get(json_object_get(reply, "details"), "kind"));
    bool is_absent = status == 404 && kind && strcmp(kind, "leases") == 0;

    /* The server answers 422 to a creation if the Lease exists. So do admission policies. */
    bool exists = status == 422 && message && strstr(message, "metadata.resourceVersion");
    bool is_rejected = is_absent || exists || status == 409;
    if (!is_rejected) explain_status(api, status, message ? message : "", error);
    json_decref(reply);

    if (is_rejected) return OP_REJECTED;
    return status / 100 == 4 ? OP_FAILED : unknown;
}

static enum op_result request(struct kube_api *api, const char *name, const char *body,
                              struct deadline deadline, json_t **ret, pawl_error *error) {
    struct exchange exchange = {.http = api->http};
    enum op_result unknown = body ? OP_INDETERMINATE : OP_FAILED;
    if (*name)
        http2_set_context(api->http, body ? "write the Lease" : "read the Lease", name);
    else
        http2_set_context(api->http, "list the Leases", NULL);

    enum op_result result = start_request(api, &exchange.call, name, body, error);
    int code = result == OP_OK ? drive(step_exchange, &exchange, deadline) : PAWL_OK;
    if (code) {
        error_set(error, code == PAWL_ETIMEOUT ? PAWL_EUNREACHABLE : code, http2_node(api->http),
                  "%s: %s", http2_error_prefix(api->http),
                  code == PAWL_ETIMEOUT ? "timed out waiting for a reply" : "cancelled");
        result = unknown;
    } else if (result == OP_OK) {
        result = read_reply(api, &exchange.call, unknown, ret, error);
    }

    http2_finish(api->http, &exchange.call);
    return result;
}

enum op_result kube_get(struct kube_api *api, const char *name, struct deadline deadline,
                        json_t **ret, pawl_error *error) {
    return request(api, name, NULL, deadline, ret, error);
}

enum op_result kube_put(struct kube_api *api, const char *name, const json_t *object,
                        struct deadline deadline, pawl_error *error) {
    json_t *reply = NULL;
    char *body = json_dumps(object, JSON_COMPACT);
    if (!body) return kube_out_of_memory(error);

    enum op_result result = request(api, name, body, deadline, &reply, error);
    json_decref(reply);
    free(body);
    return result;
}
