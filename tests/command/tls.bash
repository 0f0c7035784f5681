# tls.bash: a Redis server that requires TLS and a client certificate.

# Enters the test's directory. tls_teardown stops the processes in $pids.
tls_setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR" || return
    pids=()
}

tls_teardown() { [ ${#pids[@]} = 0 ] || kill "${pids[@]}"; }

# make_certificate NAME: creates the self-signed NAME.crt and NAME.key for 127.0.0.1.
make_certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj "/CN=$1" \
        -addext subjectAltName=IP:127.0.0.1 -keyout "$1.key" -out "$1.crt" 2>/dev/null
}

# start_tls_redis NAME [OPTION...]: sets $tls_port. The server also listens on ./redis.sock.
start_tls_redis() {
    tls_port=$(free_port)
    redis-server --port 0 --bind 127.0.0.1 --save '' --unixsocket redis.sock \
        --tls-port "$tls_port" --tls-cert-file "$1.crt" --tls-key-file "$1.key" \
        --tls-ca-cert-file "$1.crt" "${@:2}" >redis.log 3>&- &
    pids+=($!)
    wait_until 30 redis-cli -s redis.sock PING
}
