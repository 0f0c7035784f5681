/* Tests for TLS, client certificates, passwords and expiring authentication tokens. */
#include "pawl_private.h"
#include "tests/c/system/etcd/common.h"
#include <poll.h>
#include <stdatomic.h>

/* The password is "p@:/#%+= é". */
#define APP_CREDENTIALS "app:p%%40%%3A%%2F%%23%%25%%2B%%3D%%20%%C3%%A9"

#define HOLDER_TTL_MS 8000
static char dir[64];

#define NEW_KEY "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"

static void issue_certificate(const char *name, const char *extension) {
    shell("cd %s && exec 2>/dev/null && name=%s && printf '%s' >$name.ext && "
          "openssl req " NEW_KEY " -keyout $name.key -out $name.csr -subj /CN=$name && "
          "openssl x509 -req -in $name.csr -CA ca.crt -CAkey ca.key -CAcreateserial "
          "-out $name.crt -days 2 -extfile $name.ext",
          dir, name, extension);
}

static int create_certificates(void **state) {
    (void)state;
    struct server dir_owner = {0};
    server_make_dir(&dir_owner, "etcd-tls");
    snprintf(dir, sizeof dir, "%s", dir_owner.dir);

    shell("cd %s && openssl req -x509 " NEW_KEY " -keyout ca.key -out ca.crt "
          "-subj /CN=authority -days 2 2>/dev/null",
          dir);
    issue_certificate("server", "subjectAltName=IP:127.0.0.1,DNS:localhost");
    issue_certificate("other", "subjectAltName=DNS:lock.test");
    issue_certificate("client", "extendedKeyUsage=clientAuth");
    return 0;
}

static int clean_up(void **state) {
    stop_members(state);
    if (*dir) shell("rm -rf '%s'", dir);
    *dir = 0;
    return 0;
}

static void start_tls(struct server *server, const char *name, bool mutual) {
    char options[4][160];
    const char *all[5] = {options[0], options[1], mutual ? options[2] : NULL, options[3], NULL};
    snprintf(options[0], sizeof options[0], "--cert-file=%s/%s.crt", dir, name);
    snprintf(options[1], sizeof options[1], "--key-file=%s/%s.key", dir, name);
    snprintf(options[2], sizeof options[2], "--trusted-ca-file=%s/ca.crt", dir);
    snprintf(options[3], sizeof options[3], "--client-cert-auth");
    server_start_etcd(server, all);
}

static int try_url(const char *client_url, pawl_error *error) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_client *client = NULL;
    options.ttl_ms = TTL_MS;
    int code = pawl_open(client_url, &options, &client, error);
    if (code == PAWL_OK) code = try_and_release(client, "n", error);
    pawl_close(client);
    return code;
}

__attribute__((format(printf, 1, 2))) static void assert_url_works(const char *format, ...) {
    char client_url[1024];
    pawl_error error = PAWL_ERROR_INIT;
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(client_url, sizeof client_url, format, arguments);
    va_end(arguments);
    if (try_url(client_url, &error)) fail_msg("%s: %s", client_url, error.message);
}

__attribute__((format(printf, 3, 4))) static void assert_url_fails(int code, const char *expected,
                                                                   const char *format, ...) {
    char client_url[1024];
    pawl_error error = PAWL_ERROR_INIT;
    va_list arguments;

    va_start(arguments, format);
    vsnprintf(client_url, sizeof client_url, format, arguments);
    va_end(arguments);
    int actual = try_url(client_url, &error);
    if (actual != code || !strstr(error.message, expected))
        fail_msg("%s: unexpected result %d: %s", client_url, actual, error.message);

    assert_null(strstr(error.message, "p@:"));
}

/* Guarantees: etcd-17 */
static void test_tls_verifies_server_certificate(void **state) {
    (void)state;
    start_tls(&members[0], "server", false);
    start_tls(&members[1], "other", false);
    int port = members[0].port;
    int other = members[1].port;
    assert_url_works("etcds://127.0.0.1:%d?cacert=%s/ca.crt", port, dir);
    assert_url_works("etcds://localhost:%d?cacert=%s/ca.crt", port, dir);
    assert_url_works("etcds://127.0.0.1:%d?cacert=%s/ca.crt&server-name=lock.test", other, dir);
    assert_url_fails(PAWL_EDENIED, "not accepted for '127.0.0.1'",
                     "etcds://127.0.0.1:%d?cacert=%s/ca.crt", other, dir);

    /* The system's certificate authorities did not sign this certificate. */
    assert_url_fails(PAWL_EDENIED, "not accepted", "etcds://127.0.0.1:%d", port);
    assert_url_fails(PAWL_EUNREACHABLE, "TLS", "etcd://127.0.0.1:%d", port);
    assert_url_fails(PAWL_EINVALID, "write etcds://", "etcd://127.0.0.1:%d?cacert=%s/ca.crt", port,
                     dir);

    shell("cd %s && openssl pkey -in client.key -aes128 -passout pass:secret -out aes.key", dir);
    assert_url_fails(PAWL_EINVALID, "is encrypted",
                     "etcds://127.0.0.1:%d?cert=%s/client.crt&key=%s/aes.key", port, dir, dir);

    server_start_etcd(&members[2], NULL);
    assert_url_fails(PAWL_EUNREACHABLE, "TLS", "etcds://127.0.0.1:%d?cacert=%s/ca.crt",
                     members[2].port, dir);

    /* Each endpoint is verified against its own host name. */
    assert_url_works("etcds://127.0.0.1:%d,localhost:%d?cacert=%s/ca.crt", other, port, dir);
}

static void restart_with_certificate(struct server *server, const char *name) {
    for (char **argument = server->argv; *argument; argument++) {
        bool key = strncmp(*argument, "--key-file=", 11) == 0;
        if (!key && strncmp(*argument, "--cert-file=", 12) != 0) continue;
        free(*argument);
        if (asprintf(argument, key ? "--key-file=%s/%s.key" : "--cert-file=%s/%s.crt", dir, name) <
            0)
            fail();
    }

    server_restart(server);
}

static char cluster_url[512];
static bool cluster_grants_lock(void *data) {
    return try_url(cluster_url, data) == PAWL_OK;
}

/* Each member's certificate is valid only for the host name that the URL uses for it. */
static void test_tls_failover_verifies_each_member_name(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    char certificate[128];
    char key[128];

    snprintf(certificate, sizeof certificate, "--cert-file=%s/server.crt", dir);
    snprintf(key, sizeof key, "--key-file=%s/server.key", dir);
    issue_certificate("address", "subjectAltName=IP:127.0.0.1");
    issue_certificate("name", "subjectAltName=DNS:localhost");
    server_start_etcd_cluster(members, 3,
                              (const char *const[]){"--heartbeat-interval=200",
                                                    "--election-timeout=2000", certificate, key,
                                                    NULL});

    /* A member that is killed before it has joined the cluster may never rejoin it. */
    for (int i = 0; i < 3; i++) {
        snprintf(cluster_url, sizeof cluster_url, "etcds://127.0.0.1:%d?cacert=%s/ca.crt",
                 members[i].port, dir);
        if (!poll_until(cluster_grants_lock, &error, 120000)) fail_msg("%s", error.message);
    }

    restart_with_certificate(&members[0], "address");
    restart_with_certificate(&members[1], "name");
    restart_with_certificate(&members[2], "name");
    snprintf(cluster_url, sizeof cluster_url,
             "etcds://127.0.0.1:%d,localhost:%d,localhost:%d/locks/?cacert=%s/ca.crt",
             members[0].port, members[1].port, members[2].port, dir);
    if (!poll_until(cluster_grants_lock, &error, 120000)) fail_msg("%s", error.message);

    assert_url_fails(PAWL_EDENIED, "not accepted for 'localhost'",
                     "etcds://localhost:%d?cacert=%s/ca.crt", members[0].port, dir);
    assert_url_fails(PAWL_EDENIED, "not accepted for '127.0.0.1'",
                     "etcds://127.0.0.1:%d?cacert=%s/ca.crt", members[1].port, dir);

    for (int i = 0; i < 3; i++) {
        server_kill(&members[i], SIGKILL);
        if (!poll_until(cluster_grants_lock, &error, 120000))
            fail_msg("with member %d down: %s", i, error.message);
        shell("%s doctor -w 60s -u '%s' >%s/doctor 2>&1; grep -q 'localhost:%d' %s/doctor && ! "
              "grep -q 'not accepted' %s/doctor",
              getenv("PAWL_BIN"), cluster_url, dir, members[i ? i : 1].port, dir, dir);
        server_run(&members[i]);
    }
}

/* Guarantees: etcd-17 */
static void test_mutual_tls_requires_valid_client_certificate(void **state) {
    (void)state;
    start_tls(&members[0], "server", true);
    int port = members[0].port;
    assert_url_works("etcds://127.0.0.1:%d?cacert=%s/ca.crt&cert=%s/client.crt&key=%s/client.key",
                     port, dir, dir, dir);
    assert_url_fails(PAWL_EDENIED, "refused the TLS connection",
                     "etcds://127.0.0.1:%d?cacert=%s/ca.crt", port, dir);

    shell("cd %s && openssl req -x509 -key client.key -out self.crt -subj /CN=client", dir);
    assert_url_fails(PAWL_EDENIED, "refused the TLS connection",
                     "etcds://127.0.0.1:%d?cacert=%s/ca.crt&cert=%s/self.crt&key=%s/client.key",
                     port, dir, dir, dir);
    assert_url_fails(PAWL_EINVALID, "/none.key: No such file",
                     "etcds://127.0.0.1:%d?cacert=%s/ca.crt&cert=%s/client.crt&key=%s/none.key",
                     port, dir, dir, dir);
    assert_url_fails(PAWL_EINVALID, "/none.crt: No such file",
                     "etcds://127.0.0.1:%d?cacert=%s/none.crt", port, dir);
    assert_url_fails(PAWL_EINVALID, "private key",
                     "etcds://127.0.0.1:%d?cacert=%s/ca.crt&cert=%s/client.crt&key=%s/other.key",
                     port, dir, dir, dir);
}

static void test_renewal_and_handover_work_over_tls(void **state) {
    (void)state;
    char client_url[256];

    start_tls(&members[0], "server", false);
    snprintf(client_url, sizeof client_url, "etcds://127.0.0.1:%d?cacert=%s/ca.crt",
             members[0].port, dir);
    pawl_client *client = open_client(client_url, 6000);
    pawl_client *other_client = open_client(client_url, 6000);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    assert_true(stays_held(lock, 6500));
    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, &error), PAWL_OK);
    assert_true(poll_until(has_one_waiter, client, 30000));
    assert_int_equal(pawl_release(lock, 20000, &error), PAWL_OK);
    wait_for_grant(other_client, 20000);

    pawl_release(next, 20000, NULL);
    pawl_close(client);
    pawl_close(other_client);
}

static void start_with_users(const char *token, const char *extra_option) {
    server_start_etcd(&members[0],
                      (const char *const[]){"--heartbeat-interval=50", "--election-timeout=500",
                                            "--bcrypt-cost=4", token, extra_option, NULL});
    etcdctl("user add root:rootpw");
    etcdctl("user add 'app:p@:/#%%+= é'");
    etcdctl("user add no-role:no-role");
    etcdctl("role add locks");
    etcdctl("role grant-permission locks readwrite --prefix=true /locks/");
    etcdctl("user grant-role app locks");
    etcdctl("user grant-role root root");
    snprintf(url, sizeof url, "etcd://" APP_CREDENTIALS "@127.0.0.1:%d/locks/", members[0].port);
}

static void start_with_auth(const char *token, const char *extra_option) {
    start_with_users(token, extra_option);
    etcdctl("auth enable");
}

static void assert_granted_after_release(pawl_client *other_client, pawl_lock *held) {
    pawl_lock *next;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(pawl_acquire_async(other_client, "n", NULL, NULL, &next, &error), PAWL_OK);
    assert_true(stays_held(held, 3500)); /* The waiter's login expires during this time. */
    if (pawl_release(held, 20000, &error)) fail_msg("%s", error.message);
    wait_for_grant(other_client, 20000);
    if (pawl_release(next, 20000, &error)) fail_msg("%s", error.message);
}

static void hold_across_token_expiry(void) {
    pawl_client *client = open_client(url, HOLDER_TTL_MS);
    pawl_client *other_client = open_client(url, HOLDER_TTL_MS);
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = must_acquire(client, "n", 0);

    assert_true(stays_held(lock, HOLDER_TTL_MS / 2));
    if (pawl_verify(lock, 20000, &error)) fail_msg("%s", error.message);

    assert_granted_after_release(other_client, lock);
    /* This time, the watch stream's login has expired before the watch is created. */
    assert_granted_after_release(other_client, must_acquire(client, "n", 0));

    pawl_close(client);
    pawl_close(other_client);
}

/* Guarantees: etcd-16 */
static void test_expired_login_is_renewed(void **state) {
    (void)state;
    start_with_auth("--auth-token-ttl=2", NULL);
    hold_across_token_expiry();
    int port = members[0].port;
    assert_url_fails(PAWL_EDENIED, "authentication failed", "etcd://app:wrong@127.0.0.1:%d/locks/",
                     port);
    assert_url_fails(PAWL_EDENIED, "user name is empty", "etcd://127.0.0.1:%d/locks/", port);
    assert_url_fails(PAWL_EDENIED, "readwrite on the prefix",
                     "etcd://no-role:no-role@127.0.0.1:%d/locks/", port);
    assert_url_fails(PAWL_EDENIED, "readwrite on the prefix /elsewhere/",
                     "etcd://" APP_CREDENTIALS "@127.0.0.1:%d/elsewhere/", port);
    assert_url_fails(PAWL_EINVALID, "must be given together", "etcd://app@127.0.0.1:%d/locks/",
                     port);
}

/* Guarantees: etcd-16 */
static void test_lock_survives_rotation_of_password_file(void **state) {
    (void)state;
    start_with_auth("--auth-token-ttl=60", NULL);
    char path[128];
    snprintf(path, sizeof path, "%s/password", members[0].dir);
    shell("umask 077; echo rootpw >%s", path);
    snprintf(url, sizeof url, "etcd://root@127.0.0.1:%d/locks/?password-file=%s", members[0].port,
             path);
    pawl_client *client = open_client(url, TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 60000);

    shell("echo changed >%s", path);
    etcdctl("--user root:rootpw user passwd root --interactive=false <%s", path);
    assert_true(stays_held(lock, TTL_MS));
    assert_int_equal(pawl_release(lock, 60000, NULL), PAWL_OK);
    pawl_close(client);
}

static void test_connect_checks_the_password(void **state) {
    (void)state;
    start_with_auth("--auth-token-ttl=60", NULL);
    pawl_client *client = open_client(url, TTL_MS);
    assert_int_equal(pawl_connect(client, 60000, NULL), PAWL_OK);
    pawl_close(client);

    snprintf(url, sizeof url, "etcd://app:wrong@127.0.0.1:%d/locks/", members[0].port);
    client = open_client(url, TTL_MS);
    assert_int_equal(pawl_connect(client, 60000, NULL), PAWL_EDENIED);
    pawl_close(client);
}

/* With two endpoints, a guard reads %token to learn the cluster ID. The role forbids only that. */
static void test_guard_repeats_a_denied_cluster_check(void **state) {
    (void)state;
    start_with_auth("--auth-token-ttl=60", NULL);
    etcdctl("--user root:rootpw role grant-permission locks readwrite --prefix=true /pawl/%%guard");
    snprintf(url, sizeof url, "etcd://" APP_CREDENTIALS "@127.0.0.1:%d,localhost:%d",
             members[0].port, members[0].port);

    pawl_guard_options options = PAWL_GUARD_OPTIONS_INIT;
    options.wait_ms = 60000;
    pawl_guard *guard;
    pawl_guard_record *record;
    assert_int_equal(pawl_guard_open(url, &options, &guard, NULL), PAWL_OK);
    for (int i = 0; i < 2; i++)
        assert_int_equal(pawl_guard_get(guard, "r", &record, NULL), PAWL_EDENIED);
    pawl_guard_close(guard);
}

/* Guarantees: etcd-16 */
static void test_lock_survives_user_changes_with_jwt(void **state) {
    (void)state;
    char token[400];

    shell("cd %s && exec 2>/dev/null && openssl genrsa -out jwt.key %s && openssl rsa -in jwt.key "
          "-pubout -out jwt.pub",
          dir, getenv("PAWL_TEST_FULL") ? "4096" : "2048");
    snprintf(token, sizeof token,
             "--auth-token=jwt,pub-key=%s/jwt.pub,priv-key=%s/jwt.key,sign-method=RS256,ttl=3s",
             dir, dir);
    start_with_auth(token, NULL);
    pawl_client *client = open_client(url, HOLDER_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_error error = PAWL_ERROR_INIT;

    /* Adding a user invalidates all existing JWTs. */
    etcdctl("--user root:rootpw user add another:x");
    if (pawl_verify(lock, 20000, &error)) fail_msg("%s", error.message);

    assert_true(stays_held(lock, HOLDER_TTL_MS + 1000));
    assert_int_equal(pawl_release(lock, 20000, &error), PAWL_OK);
    pawl_close(client);
    if (getenv("PAWL_TEST_FULL")) hold_across_token_expiry();
}

/* The holder and the waiter connect while authentication is still disabled. */
/* Guarantees: etcd-16 */
static void test_lock_survives_enabling_authentication(void **state) {
    (void)state;
    start_with_users("--auth-token-ttl=60", NULL);
    pawl_client *client = open_client(url, HOLDER_TTL_MS);
    pawl_client *other_client = open_client(url, HOLDER_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(try_and_release(other_client, "m", &error), PAWL_OK);

    etcdctl("auth enable");
    if (pawl_verify(lock, 20000, &error)) fail_msg("%s", error.message);

    assert_int_equal(try_and_release(other_client, "n", &error), PAWL_EBUSY);
    assert_granted_after_release(other_client, lock);
    pawl_close(client);
    pawl_close(other_client);
}

/* After a member fails, simultaneous logins can be slow enough for leases to expire. The test
 * deletes the user, so a renewal that tried to log in would fail. */
/* Guarantees: etcd-16 */
static void test_renewal_does_not_log_in_first(void **state) {
    (void)state;
    char client_url[128];

    start_with_users("--auth-token-ttl=60", NULL);
    skip_unless(etcd_version() < 30426, "this etcd requires a login to list the keys of a lease");
    etcdctl("auth enable");
    struct proxy *proxy = proxy_start(members[0].port);
    snprintf(client_url, sizeof client_url, "etcd://" APP_CREDENTIALS "@127.0.0.1:%d/locks/",
             proxy_port(proxy));
    pawl_client *client = open_client(client_url, HOLDER_TTL_MS);
    pawl_lock *lock = must_acquire(client, "n", 0);
    etcdctl("--user root:rootpw user delete app");
    proxy_cut(proxy, false);
    assert_true(stays_held(lock, HOLDER_TTL_MS + 1000));

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
    proxy_stop(proxy);
}

/* The holder can neither watch nor read its key, but etcd before 3.5.28 still renews its lease. */
/* Guarantees: etcd-7 */
static void test_holder_whose_user_is_deleted_notices_break(void **state) {
    (void)state;
    start_with_auth("--auth-token-ttl=60", NULL);
    pawl_client *client = open_client(url, 4000);
    pawl_lock *lock = must_acquire(client, "n", 20000);

    etcdctl("--user root:rootpw user delete app");
    etcdctl("--user root:rootpw del --prefix /locks/n/");
    assert_true(lost_within(lock, 4000));
    pawl_close(client);
}

static char degraded_message[512];
static atomic_bool degraded;
static void record_degraded_event(const pawl_event *event, const char *name, void *data) {
    (void)name;
    (void)data;
    if (event->type != PAWL_EVENT_DEGRADED || degraded) return;
    snprintf(degraded_message, sizeof degraded_message, "%s", event->message);
    degraded = true;
}

static bool is_degraded(void *data) {
    (void)data;
    return degraded;
}

static void assert_error_names(int code, const char *operation, int actual,
                               const pawl_error *error) {
    char expected[128];
    snprintf(expected, sizeof expected, "127.0.0.1:%d: %s", members[0].port, operation);
    if (actual != code || !strstr(error->message, expected))
        fail_msg("expected '%s', got code %d: %s", expected, actual, error->message);
}

static void test_permission_errors_name_the_operation(void **state) {
    (void)state;
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_break_result broken = PAWL_BREAK_RESULT_INIT;
    pawl_tokens tokens = PAWL_TOKENS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;

    options.ttl_ms = HOLDER_TTL_MS;
    start_with_auth("--auth-token-ttl=60", NULL);
    assert_url_fails(PAWL_EDENIED,
                     "cannot log in as 'app': etcdserver: ", "etcd://app:wrong@127.0.0.1:%d/locks/",
                     members[0].port);
    assert_url_fails(PAWL_EDENIED, "add credentials to the URL: etcd://user:password@host",
                     "etcd://127.0.0.1:%d/locks/", members[0].port);
    if (pawl_open(url, &options, &client, &error)) fail_msg("%s", error.message);

    pawl_lock *lock = must_acquire(client, "n", 0);
    pawl_lock *other = must_acquire(client, "k", 0);
    etcdctl("--user root:rootpw role revoke-permission locks --prefix=true /locks/");
    assert_error_names(PAWL_EDENIED,
                       "cannot verify 'n': etcdserver: ", pawl_verify(lock, 20000, &error), &error);
    assert_error_names(PAWL_EDENIED,
                       "cannot release 'k': etcdserver: ", pawl_release(other, 20000, &error),
                       &error);
    assert_error_names(PAWL_EDENIED,
                       "cannot acquire 'm': etcdserver: ", try_and_release(client, "m", &error),
                       &error);
    assert_error_names(PAWL_EDENIED, "cannot inspect 'n': etcdserver: ",
                       pawl_inspect(client, "n", 5000, ignore_entry, NULL, &error), &error);
    assert_error_names(PAWL_EDENIED, "cannot list locks: etcdserver: ",
                       pawl_inspect(client, NULL, 5000, ignore_entry, NULL, &error), &error);
    assert_error_names(PAWL_EDENIED, "cannot break 'n': etcdserver: ",
                       pawl_break(client, "n", 0, 5000, &broken, &error), &error);
    assert_error_names(PAWL_EDENIED, "cannot read the token counter: etcdserver: ",
                       pawl_tokens_get(client, 5000, &tokens, &error), &error);
    assert_error_names(PAWL_EDENIED, "cannot advance the token counter: etcdserver: ",
                       pawl_tokens_advance(client, 0, 5000, &tokens, &error), &error);

    pawl_release(lock, 20000, NULL);
    pawl_close(client);
}

static void time_out_renewal_and_release(pawl_error *ret) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;

    options.ttl_ms = 18000;
    options.observe = record_degraded_event;
    degraded = false;
    if (pawl_open(url, &options, &client, &error)) fail_msg("%s", error.message);

    pawl_lock *lock = must_acquire(client, "n", 30000);
    server_kill(&members[0], SIGSTOP);
    assert_true(poll_until(is_degraded, NULL, 60000));

    pawl_release(lock, 900, ret);
    server_kill(&members[0], SIGCONT);
    pawl_close(client);
}

static void test_timeout_errors_name_the_operation(void **state) {
    (void)state;
    pawl_error error = PAWL_ERROR_INIT;
    time_out_renewal_and_release(&error);
    if (!strstr(degraded_message, ": cannot renew the lease: the server did not reply in time ("))
        fail_msg("%s", degraded_message);
    if (!strstr(error.message, ": cannot release 'n': the server did not reply in time ("))
        fail_msg("%s", error.message);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_tls_verifies_server_certificate, create_certificates,
                                        clean_up),
        cmocka_unit_test_setup_teardown(test_tls_failover_verifies_each_member_name,
                                        create_certificates, clean_up),
        cmocka_unit_test_setup_teardown(test_mutual_tls_requires_valid_client_certificate,
                                        create_certificates, clean_up),
        cmocka_unit_test_setup_teardown(test_renewal_and_handover_work_over_tls,
                                        create_certificates, clean_up),
        cmocka_unit_test_setup_teardown(test_connect_checks_the_password, NULL, clean_up),
        cmocka_unit_test_setup_teardown(test_lock_survives_rotation_of_password_file, NULL,
                                        clean_up),
        cmocka_unit_test_setup_teardown(test_guard_repeats_a_denied_cluster_check, NULL, clean_up),
        cmocka_unit_test_setup_teardown(test_expired_login_is_renewed, NULL, clean_up),
        cmocka_unit_test_setup_teardown(test_lock_survives_enabling_authentication, NULL, clean_up),
        cmocka_unit_test_setup_teardown(test_renewal_does_not_log_in_first, NULL, clean_up),
        cmocka_unit_test_setup_teardown(test_holder_whose_user_is_deleted_notices_break, NULL,
                                        clean_up),
        cmocka_unit_test_setup_teardown(test_permission_errors_name_the_operation, NULL, clean_up),
        cmocka_unit_test_setup_teardown(test_timeout_errors_name_the_operation, start_one_member,
                                        clean_up),
        cmocka_unit_test_setup_teardown(test_lock_survives_user_changes_with_jwt,
                                        create_certificates, clean_up),
    };

    return RUN("etcd: access", tests);
}
