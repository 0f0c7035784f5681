/* Starts a Kubernetes API server and its etcd. */
#include "lab/harness/server.h"
#include <stdio.h>
#include <stdlib.h>

/* The API server creates the namespace shortly after it has reported that it is ready. */
static bool has_namespace(const struct server *server) {
    char command[512];
    snprintf(command, sizeof command,
             "for path in readyz api/v1/namespaces/default; do "
             "curl -fs -m 5 -o /dev/null --noproxy '*' --cacert '%s/ca.crt' --oauth2-bearer secret "
             "https://127.0.0.1:%d/$path || { sleep 0.2; exit 1; }; done",
             server->dir, server->port);
    return server_is_listening(server) && system(command) == 0;
}

void server_start_kubernetes(struct server *server) {
    static const char script[] =
        "[ -e ca.crt ] || { printf secret >token && "
        "echo secret,admin,1,system:masters >tokens.csv && "
        "openssl ecparam -name prime256v1 -genkey -noout -out key && "
        "openssl req -x509 -key key -out ca.crt -subj /CN=test "
        "-addext subjectAltName=IP:127.0.0.1,IP:::1; } && "
        "exec kube-apiserver --bind-address=127.0.0.1 --advertise-address=127.0.0.1 "
        "--endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 "
        "--tls-cert-file=ca.crt --tls-private-key-file=key --token-auth-file=tokens.csv "
        "--authorization-mode=RBAC --service-account-issuer=https://127.0.0.1 "
        "--service-account-key-file=key --service-account-signing-key-file=key \"$@\"";

    server->storage = calloc(1, sizeof *server->storage);
    if (!server->storage) abort();
    server_start_etcd(server->storage, NULL);

    server_make_dir(server, "kube");
    server->port = server_free_port();
    server->ready = has_namespace;
    snprintf(server->url, sizeof server->url,
             "kubernetes://127.0.0.1:%d/default?token-file=%s/token&cacert=%s/ca.crt", server->port,
             server->dir, server->dir);

    server_arg(server, "sh");
    server_arg(server, "-c");
    server_arg(server, "%s", script);
    server_arg(server, "sh");
    server_arg(server, "--secure-port=%d", server->port);
    server_arg(server, "--etcd-servers=http://127.0.0.1:%d", server->storage->port);
    server_run(server);
}
