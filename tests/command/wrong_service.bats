# Error messages for a URL that points to the wrong kind of server, or has the wrong TLS setting.
# The cases of each test run in parallel, because some of them wait for a timeout.
# Servers: redis etcd postgresql
load helper
setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    for server in REDIS POSTGRESQL ETCD; do
        at=PAWL_TEST_$server
        [ -n "${!at-}" ] || skip "the $server server is not available"
    done
    redis=127.0.0.1:$PAWL_TEST_REDIS_PORT postgresql=127.0.0.1:$PAWL_TEST_POSTGRESQL_PORT etcd=127.0.0.1:$PAWL_TEST_ETCD_PORT
    pids=() n=0
}

teardown() { for pid in "${pids[@]}"; do kill "$pid" && wait "$pid" || true; done; }
create_certificate() {
    {
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.crt -subj /CN=authority -days 2
        openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout server.key -out server.csr -subj /CN=it
        printf 'subjectAltName=IP:127.0.0.1' >server.ext
        openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out server.crt -days 2 -extfile server.ext
    } 2>/dev/null
}

is_listening() { (exec 9<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
start_tls_redis() { # Sets $tls_server to the server's address.
    local port
    port=$(free_port)
    redis-server --port 0 --bind 127.0.0.1 --tls-port "$port" --tls-cert-file server.crt --tls-key-file server.key --tls-ca-cert-file ca.crt \
        --tls-auth-clients no --save '' >/dev/null 2>&1 3>&- &
    pids+=($!) tls_server=127.0.0.1:$port
    wait_until 30 is_listening "$port"
}

start_tls_etcd() { # Sets $tls_server to the server's address.
    local port peer
    port=$(free_port) peer=$(free_port)
    etcd --data-dir etcd --listen-client-urls "https://127.0.0.1:$port" --advertise-client-urls "https://127.0.0.1:$port" \
        --listen-peer-urls "http://127.0.0.1:$peer" --initial-advertise-peer-urls "http://127.0.0.1:$peer" \
        --initial-cluster "default=http://127.0.0.1:$peer" --cert-file server.crt --key-file server.key >/dev/null 2>&1 3>&- &
    pids+=($!) tls_server=127.0.0.1:$port
    wait_until 30 is_listening "$port"
}

start_http() { # Starts an HTTP/1 server and sets $http_server to its address.
    local port
    port=$(free_port)
    python3 -c '
import socket, sys
s = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    c, _ = s.accept()
    if c.recv(4096): c.sendall(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
    c.close()' "$port" 3>&- &
    pids+=($!) http_server=127.0.0.1:$port
    wait_until 30 is_listening "$port"
}

# expect_error URL TEXT...: starts pawl in the background. check_errors verifies the results.
expect_error() {
    local url=$1
    shift
    n=$((n + 1))
    printf '%s\n' "$url" "$@" >"expected$n"
    { pawl run -w 0 -u "$url" n -- touch ran >"output$n" 2>&1 3>&- && echo 0 >"exit$n" || echo $? >"exit$n"; } &
    clients[n]=$!
}

check_errors() {
    local i text url
    wait "${clients[@]}"
    for ((i = 1; i <= n; i++)); do
        { read -r url && while read -r text; do
            [[ $(<"output$i") == *"$text"* && $(<"exit$i") = 120 ]] ||
                { echo "$url: expected $text, got $(<"exit$i"): $(<"output$i")" && return 1; }
        done; } <"expected$i"
    done
    [ "$n" -gt 2 ] && [ ! -e ran ]
}

@test "etcd:// explains the error when the port has another service or TLS setting" {
    create_certificate
    start_tls_etcd
    start_http
    expect_error "etcd://$redis" "$redis: cannot create a lease: the server appears to be Redis; use redis://"
    expect_error "etcd://$postgresql" "$postgresql: cannot create a lease: the server closed the connection without replying; check that it is etcd"
    expect_error "etcd://$http_server" "does not use HTTP/2; check the port"
    expect_error "etcd://$tls_server" "the server closed the connection without replying" "use etcds:// if it requires TLS"
    check_errors
}

@test "etcds:// explains the error when the port has another service or TLS setting" {
    create_certificate
    start_tls_redis
    start_http
    expect_error "etcds://$etcd?cacert=ca.crt" "the TLS handshake failed: the server closed the connection; check that the server is etcd" "or use etcd://"
    expect_error "etcds://$redis?cacert=ca.crt" "the TLS handshake timed out; check that the server is etcd" "or use etcd://"
    expect_error "etcds://$postgresql?cacert=ca.crt" "the TLS handshake failed: the server closed the connection; check that the server is etcd with TLS enabled,"
    expect_error "etcds://$http_server?cacert=ca.crt" "the TLS handshake failed: the reply is not TLS; check that the server is etcd"
    expect_error "etcds://$tls_server?cacert=ca.crt" "the server appears to be Redis; use redis://"
    check_errors
}

@test "redis:// explains the error when the port has another service or TLS setting" {
    create_certificate
    start_tls_redis
    start_http
    expect_error "redis://$etcd" "before the first reply (check that the server is Redis and does not require TLS)"
    expect_error "redis://$postgresql" "before the first reply (check that the server is Redis and does not require TLS)"
    expect_error "redis://$http_server" "the server speaks HTTP, not the Redis protocol; for etcd, use etcd:// or etcds://"
    expect_error "redis://$tls_server" "before the first reply (check that the server is Redis and does not require TLS)"
    pawl version | grep -qw redlock &&
        expect_error "redlock://$tls_server,$postgresql,$http_server" "$tls_server" "before the first reply (check that the server is Redis" "$http_server: the server speaks HTTP"
    check_errors
}

@test "rediss:// explains the error when the port has another service or TLS setting" {
    create_certificate
    start_tls_etcd
    expect_error "rediss://$etcd?cacert=ca.crt" "the TLS handshake failed: the server closed the connection; check that the server is Redis" "or use redis://"
    expect_error "rediss://$postgresql?cacert=ca.crt" "the TLS handshake failed: the server closed the connection; check that the server is Redis"
    expect_error "rediss://$redis?cacert=ca.crt" "the TLS handshake timed out; check that the server is Redis with TLS enabled, or use redis://"
    expect_error "rediss://$tls_server?cacert=ca.crt" "the server speaks HTTP, not the Redis protocol; for etcd, use etcd:// or etcds://"
    check_errors
}

@test "postgresql:// explains the error when the port has another service or TLS setting" {
    create_certificate
    start_tls_etcd
    expect_error "postgresql://u@$redis/d" "cannot connect to PostgreSQL at $redis" "check that this is a PostgreSQL server"
    expect_error "postgresql://u@$etcd/d" "check that this is a PostgreSQL server"
    expect_error "postgresql://u@$tls_server/d" "closed the connection" "check that this is a PostgreSQL server"
    start_tls_redis
    expect_error "postgresql://u@$tls_server/d" "closed the connection" "check that this is a PostgreSQL server"
    check_errors
}
