/* A blocking client for the Leases of one namespace. */
#ifndef PAWL_BACKENDS_KUBERNETES_API_H
#define PAWL_BACKENDS_KUBERNETES_API_H
#include "net/tls.h"
#include <jansson.h>

#define KUBE_NAME_SIZE 254

struct kube_settings {
    char host[256];
    int port;
    char namespace_name[64];
    struct tls_options tls;
    struct password_source token_source;
    const char *token;                 /* used if the source has none; NULL if the URL gives none */
    _Atomic int64_t starting_until_ns; /* the server may be restarting until this time */
};

struct kube_api {
    struct kube_settings *settings;
    struct http2 *http;
    int64_t date_s; /* the server's clock in the last reply, as Unix time */
};

/* The settings point into the URL. They need not be freed. */
enum op_result kube_parse_url(const struct url *, struct kube_settings *ret, pawl_error *);

enum op_result kube_connect(struct kube_settings *, struct deadline, struct kube_api *ret,
                            pawl_error *);
void kube_disconnect(struct kube_api *, enum close_mode);

/* Reads the Lease `name`, or the list of all Leases if that is "". The caller frees *ret. Returns
 * OP_REJECTED if the Lease does not exist. */
enum op_result kube_get(struct kube_api *, const char *name, struct deadline, json_t **ret,
                        pawl_error *);

/* Replaces the Lease if its uid and resourceVersion still match, or creates it if `object` has
 * neither. Otherwise returns OP_REJECTED. */
enum op_result kube_put(struct kube_api *, const char *name, const json_t *object, struct deadline,
                        pawl_error *);

/* Returns whether `text` is a DNS subdomain, which Kubernetes requires of a Lease's name. */
bool kube_is_valid_name(const char *text);

/* Sets the error and returns OP_FAILED. */
enum op_result kube_out_of_memory(pawl_error *);
#endif
