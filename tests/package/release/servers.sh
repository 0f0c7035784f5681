# Starts every service on loopback, with and without TLS. This file is sourced.
# shellcheck shell=bash disable=SC2034,SC2154

server_pids=()

# Sets $urls, which name the CA file in the root, and $system_ca_urls, which rely on the system's.
# $mysql_urls also need libmariadb.
start_servers() {
    local redis redlock postgresql mysql etcd etcd_tls kubernetes port tls_ports=()
    make_certificates 2>"$work/log" || return

    for _ in 1 2 3; do
        tls_ports+=("$(free_port)")
        start_server redis redis --tls-port "${tls_ports[-1]}" --tls-auth-clients no \
            --tls-cert-file "$work/server.crt" --tls-key-file "$work/server.key" || return
        redlock+=${redlock:+,}127.0.0.1:$redis
    done
    start_server etcd etcd || return
    start_server etcd_tls etcd "--cert-file=$work/server.crt" "--key-file=$work/server.key" || return

    printf '%s\n' 'hostssl all app all scram-sha-256' 'host all postgres all trust' >"$work/hba.conf"
    start_server postgresql postgresql ssl=on "hba_file=$work/hba.conf" \
        "ssl_cert_file=$work/server.crt" "ssl_key_file=$work/server.key" || return
    port=$postgresql postgresql="postgresql://postgres@127.0.0.1:$port/postgres?sslmode=disable"
    psql -qX "$postgresql" -c "CREATE USER app SUPERUSER PASSWORD 'secret'" &&
        "$build_dir/cli/pawl" init "$postgresql" &&
        "$build_dir/cli/pawl" init "redlock://$redlock" || return

    start_server mysql mysql "--ssl-cert=$work/server.crt" "--ssl-key=$work/server.key" || return
    mysql_urls=("mysql://pawl:secret@server.test:$mysql/test"{,"?ssl-mode=VERIFY_IDENTITY&ssl-ca=/ca.crt"})
    "$build_dir/cli/pawl" init "mysql://pawl:secret@127.0.0.1:$mysql/test" || return

    kubernetes=$(conda_packages kubernetes kubernetes-server=1.34) || {
        say "check: cannot install kube-apiserver from conda-forge; is micromamba in PATH?"
        return 1
    }
    PATH=$kubernetes/bin:$PATH start_server kubernetes kubernetes || return
    mkdir "$work/kubernetes"
    cp "$(dirname "${server_url##*cacert=}")"/{token,ca.crt} "$work/kubernetes"
    chmod a+r "$work"/kubernetes/*

    local rediss=rediss://server.test:${tls_ports[0]} etcds=etcds://server.test:$etcd_tls
    local redlocks=redlocks://127.0.0.1:${tls_ports[0]},127.0.0.1:${tls_ports[1]},127.0.0.1:${tls_ports[2]}
    local verified="postgresql://app:secret@server.test:$port/postgres?sslmode=verify-full"
    urls=(file:/tmp "redis://127.0.0.1:$redis" "redlock://$redlock" "$postgresql" "etcd://127.0.0.1:$etcd"
        {"$rediss","$redlocks","$etcds"}"?cacert=/ca.crt"
        "kubernetes://127.0.0.1:$kubernetes/default?password-file=/kubernetes/token&cacert=/kubernetes/ca.crt"
        "$verified&channel_binding=require&sslrootcert=/ca.crt")
    system_ca_urls=("$rediss" "$etcds" "$verified&sslrootcert=system")
}

stop_servers() {
    [ "${#server_pids[@]}" = 0 ] || kill "${server_pids[@]}"
    wait
}

# VARIABLE SERVICE [OPTION...]: stores the port, and sets $server_url. The server runs until its
# placeholder command ends.
start_server() {
    local pid specification
    printf -v specification '%s,' "${@:2}"
    # shellcheck disable=SC2016 # the inner shell expands it
    read -r pid server_url "${1?}" < <(exec tests/harness/with-servers "${specification%,}" -- \
        sh -c 'echo $$ $(printenv "$0" "$0_PORT") && exec tail --pid "$1" -f /dev/null >/dev/null' \
        "PAWL_TEST_${2^^}" $$) && server_pids+=("$pid")
}

free_port() {
    python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'
}

# The CA has an RSA key and the server an EC key, so that a handshake needs both.
make_certificates() (
    cd "$work" && chmod 755 . &&
        openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=ca -keyout ca.key -out ca.crt &&
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=server \
            -addext subjectAltName=DNS:server.test,IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
            -CA ca.crt -CAkey ca.key -keyout server.key -out server.crt || exit
    [ "$(id -u)" != 0 ] || chown postgres server.key
)
