# Tests the URL forms that providers and frameworks document, pointed at loopback. Each one works,
# or its error shows the right spelling. tests/faults/test_tls.py has the forms with TLS.
# Servers: redis etcd postgresql mysql
load helper

setup() {
    pawl_setup
    cd "$BATS_TEST_TMPDIR"
    pids=()
    redis=127.0.0.1:$PAWL_TEST_REDIS_PORT
    pg=127.0.0.1:$PAWL_TEST_POSTGRESQL_PORT
    etcd=127.0.0.1:$PAWL_TEST_ETCD_PORT
}

teardown() { [ ${#pids[@]} = 0 ] || kill "${pids[@]}"; }

# hold URL: holds the lock n through pawl's own spelling.
hold() {
    "$PAWL_BIN" hold -t 10m -u "$1" n </dev/null >/dev/null 3>&- &
    pids=($! "${pids[@]}")
    wait_until 30 pawl who -u "$1" n
}

# works SOURCE URL: the URL acquires locks, and they are the same ones as for `hold`.
works() {
    echo "$1: $2"
    run -0 pawl run -v -u "$2" other true
    [[ $output != *S3CRET* ]]
    run -123 pawl run -n -u "$2" n true
}

# refused SOURCE URL ADVICE
refused() {
    echo "$1: $2"
    run -125 pawl run -v -u "$2" n true
    assert_output_contains "$3"
    [[ $output != *S3CRET* ]]
}

# Guarantees: run-11
@test "Redis URLs of other clients work" {
    redis-cli -p "$PAWL_TEST_REDIS_PORT" ACL SETUSER app on '>S3CRET' '~*' '&*' +@all
    hold "redis://$redis/2"
    works Valkey "valkey://$redis/2"
    works "Redis Cloud" "redis://app:S3CRET@$redis/2"
    works Railway "redis://app:S3CRET@$redis/2?family=0"
    works redis-py "redis://$redis?db=2&decode_responses=True&health_check_interval=2&protocol=3"
    works go-redis "redis://$redis/2?dial_timeout=3&read_timeout=6s&max_retries=2"
    works Predis "redis://$redis?database=2&username=app&password=S3CRET"
    works "an empty variable" "redis://:@$redis/2"
    run -125 pawl run -u "redis://$redis?username=app&password=wrong" other true
    run -125 pawl run -n -u "redis+sentinel://$redis/m?sentinel_username=a&sentinel_password=b" n true
}

# Guarantees: run-11
@test "PostgreSQL URLs of other clients work" {
    db=postgres:S3CRET@$pg/postgres
    pawl init "postgresql+psycopg2://$db"
    hold "postgresql://$db"
    works Heroku "postgres://$db"
    works SQLAlchemy "postgresql+psycopg://$db"
    works asyncpg "postgresql+asyncpg://$db?ssl=prefer&prepared_statement_cache_size=0"
    works Prisma "postgresql://$db?schema=public&connection_limit=5&pool_timeout=2"
    works Supabase "postgres://$db?pgbouncer=true&connection_limit=1"
    works Rails "postgresql://$db?pool=5&encoding=unicode"
    works Symfony "postgresql://$db?serverVersion=16&charset=utf8"
    works GeoDjango "postgis://$db"
    works JDBC "jdbc:postgresql://$pg/postgres?user=postgres&password=S3CRET&currentSchema=app"
    works R2DBC "r2dbc:postgresql://$db?sslMode=PREFER&sslRootCert=/dev/null"

    # The server has no TLS, so a demand for it must fail.
    for setting in ssl=true ssl=require sslMode=VERIFY_FULL sslmode=no-verify; do
        run -120 pawl run -u "postgresql://$db?$setting" other true
    done
}

@test "etcd URLs of other clients work" {
    hold "etcd://$etcd"
    works tooz "etcd3+http://$etcd"
}

@test "MySQL URLs of other clients work" {
    at=127.0.0.1:$PAWL_TEST_MYSQL_PORT
    db=app:S3CRET@$at/test
    mariadb --no-defaults -h127.0.0.1 -P"$PAWL_TEST_MYSQL_PORT" -upawl -psecret \
        -e "CREATE USER app IDENTIFIED BY 'S3CRET'; GRANT ALL ON test.* TO app"
    pawl init "mariadb://$db"
    hold "mysql://$db"
    works SQLAlchemy "mysql+pymysql://$db?charset=utf8mb4"
    works SQLAlchemy "mariadb+mariadbconnector://$db"
    works Airflow "mysql+mysqldb://$db?ssl_mode=DISABLED"
    works Rails "mysql2://$db?encoding=utf8mb4&pool=5&reconnect=true"
    works Rails "trilogy://$db?checkout_timeout=5&prepared_statements=false&wait_timeout=30"
    works Django "mysql://$db?init_command=SET%20sql_mode%3DTRADITIONAL&conn_health_checks=true"
    works Connector "mysql+mysqlconnector://$db?auth_plugin=mysql_native_password&use_pure=true"
    works Prisma "mysql://$db?connection_limit=5&connect_timeout=10&schema=public"
    works Spring "jdbc:mysql://$db?createDatabaseIfNotExist=true&useJDBCCompliantTimezoneShift=true"
    works Symfony "mysql://$db?serverVersion=8.0.32&charset=utf8mb4"
    works Spring "jdbc:mysql://$at/test?user=app&password=S3CRET&useSSL=false&serverTimezone=UTC"
    works Spring "jdbc:mariadb://$at/test?user=app&password=S3CRET&sslMode=disable"
    refused Go "app:S3CRET@tcp($at)/test" "mysql://USER:PASSWORD@"
    refused PDO "mysql:host=127.0.0.1;dbname=test" "mysql://USER:PASSWORD@"
    refused Prisma "mysql://$db?sslidentity=client.p12" "ssl-cert=FILE"
    refused conflict "mysql://$db?ssl=true&ssl-mode=disabled" "contradict"
    refused typo "mysql://$db?ssl-mod=required" "ssl-mod"
    refused typo "jdbc:mysql://$at/test?user=app&password=S3CRET&usSSL=true" "move the password to the end"
    refused role "mysql://$db?init_command=SET%20ROLE%20app" "init_command"

    # This server has no TLS, and the other one is not MySQL.
    for query in ssl-mode=REQUIRED ssl=true; do
        run -125 pawl run -n -u "mysql://$db?$query" other true
        assert_output_contains "does not support"
    done
    run -120 pawl run -n -u "mysql://app:S3CRET@$redis/test" other true
    assert_output_contains "check that a MySQL or MariaDB server listens"
}

# Guarantees: run-11
@test "other forms are refused with the right spelling" {
    refused etcdctl "http://$etcd,http://127.0.0.2:2379" "write etcd://HOST:PORT,HOST:PORT"
    refused Kubernetes "https://$etcd" "write etcds://HOST:PORT"
    refused "etcdctl without a scheme" "$etcd" "etcd://HOST:PORT"
    refused StackExchange.Redis "localhost:6380,password=S3CRET,ssl=True" "redis://:PASSWORD@HOST"
    refused redis-cli "redis://S3CRET@$redis" ":password@"
    refused "Celery without TLS" "redis://:S3CRET@$redis?ssl_cert_reqs=none" "use rediss://"
    refused Laravel "tls://app:S3CRET@$redis?database=1" "write rediss://HOST:PORT"
    refused go-redis "redis://$redis/3?dial_timeout=3&db=1" "the database is given twice"
    refused "tooz Sentinel" "redis://$redis?sentinel=main" "redis+sentinel://HOST"
    refused "Celery Sentinel" "sentinel://:S3CRET@$redis;sentinel://$redis" "redis+sentinel://HOST"
    refused Lettuce "redis-sentinel://S3CRET@$redis/0#mymaster" "redis+sentinel://HOST"
    refused Npgsql "Host=127.0.0.1;Username=app;Password=S3CRET" "postgresql://USER:PASSWORD@"
    refused PDO "pgsql:host=127.0.0.1;dbname=app;password=S3CRET" "postgresql://USER:PASSWORD@"
    refused Ecto "ecto://postgres:S3CRET@$pg/postgres" "postgresql://USER:PASSWORD@"
}

@test "unknown and contradictory parameters stay errors" {
    refused typo "valkey://$redis?prefx=a" "no parameter 'prefx'"
    refused typo "postgresql+psycopg://$pg/postgres?schema=a&sslmod=require" "sslmod"
    refused appended "postgresql://app:S3CRET@$pg/postgres?schema=public?lease=on" "with '&'"
    refused appended "mysql://app:S3CRET@$pg/test?charset=utf8?ssl=true" "with '&'"
    refused appended "redis://$redis?db=0&prefix=a?tls=on" "with '&'"
    run -0 pawl run -u "redis://$redis?prefix=a%3Ftls=on" other true
    refused conflict "rediss://$redis?ssl=false" "requires TLS"
    refused conflict "redis://$redis?db=1&database=2" "given twice"
    refused conflict "redis://:other@$redis?password=S3CRET" "given twice"
}

@test "seals, nested runs and doctor accept the same spellings" {
    pawl run -u "valkey://$redis" --seal "valkey://$redis?protocol=3" sealed true
    run -0 pawl doctor --acl "jdbc:postgresql://$pg/postgres"
    assert_output_contains "CREATE ROLE"

    run pawl run -u "redis://$redis" nested "$PAWL_BIN" run -w 30 -u "redis://$redis" nested true
    run "-$status" pawl run -u "redis://$redis" nested \
        "$PAWL_BIN" run -w 30 -u "valkey://$redis" nested true
}
