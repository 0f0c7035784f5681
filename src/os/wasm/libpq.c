/* The TLS functions of libpq, on the host's TLS instead of OpenSSL. tools/release/dependencies.sh
 * compiles this file as a part of libpq. It looks for the same files as fe-secure-openssl.c, and
 * refuses the settings that the host cannot apply. */
#include "postgres_fe.h"

#include "libpq-int.h"

#include "host.h"

static bool is_set(const char *value) {
    return value && *value;
}

/* Returns the setting, or else the path of the default file, or "" without a home directory. */
static const char *choose_file(const char *setting, const char *name, char buffer[MAXPGPATH]) {
    char home[MAXPGPATH];
    if (is_set(setting)) return setting;
    if (!pqGetHomeDirectory(home, sizeof home)) return "";

    snprintf(buffer, MAXPGPATH, "%s/%s", home, name);
    return buffer;
}

static bool exists(const char *path) {
    return stat(path, &(struct stat){0}) == 0;
}

/* libpq has already checked the form TLSv1[.N]. */
static int parse_version(const char *text) {
    return is_set(text) ? 10 + (text[5] ? text[6] - '0' : 0) : 0;
}

#define FAIL(conn, ...) (libpq_append_conn_error(conn, __VA_ARGS__), false)

static bool choose_authorities(PGconn *conn, struct host_tls *ret, char buffer[MAXPGPATH]) {
    const char *path = choose_file(conn->sslrootcert, ROOT_CERT_FILE, buffer);
    bool is_system = strcmp(path, HOST_SYSTEM_AUTHORITIES) == 0;
    if (!is_system && !exists(path))
        return *conn->sslmode != 'v' ||
               FAIL(conn, "root certificate file \"%s\" does not exist", path);

    char revocations[MAXPGPATH];
    if (is_set(conn->sslcrl) || is_set(conn->sslcrldir) ||
        exists(choose_file(NULL, ROOT_CRL_FILE, revocations)))
        return FAIL(conn, "pawl for Go cannot check certificate revocation lists; remove sslcrl, "
                          "sslcrldir and ~/" ROOT_CRL_FILE);

    ret->authorities = is_system ? NULL : path;
    ret->checks_chain = true;
    return true;
}

static bool choose_certificate(PGconn *conn, struct host_tls *ret, char buffers[2][MAXPGPATH]) {
    const char *path = choose_file(conn->sslcert, USER_CERT_FILE, buffers[0]);
    if (*conn->sslcertmode == 'd') return true;
    if (!exists(path))
        return errno == ENOENT || errno == ENOTDIR ||
               FAIL(conn, "could not open certificate file \"%s\": %m", path);

    struct stat key;
    ret->certificate = path;
    ret->key = choose_file(conn->sslkey, USER_KEY_FILE, buffers[1]);
    if (stat(ret->key, &key) != 0)
        return FAIL(conn, "certificate present, but not private key file \"%s\": %m", ret->key);

    mode_t forbidden = S_IRWXO | (key.st_uid == 0 ? S_IWGRP | S_IXGRP : S_IRWXG);
    if (S_ISREG(key.st_mode) && !(key.st_mode & forbidden)) return true;
    return FAIL(conn,
                "private key file \"%s\" must be a regular file with the mode 0600, or 0640 if "
                "root owns it",
                ret->key);
}

static bool start_handshake(PGconn *conn) {
    char paths[3][MAXPGPATH];
    struct host_tls options = {
        .name = conn->connhost[conn->whichhost].host,
        .protocol = PG_ALPN_PROTOCOL,
        .checks_name = strcmp(conn->sslmode, "verify-full") == 0,
        .omits_sni = !conn->sslsni || *conn->sslsni != '1',
        .min_version = parse_version(conn->ssl_min_protocol_version),
        .max_version = parse_version(conn->ssl_max_protocol_version),
    };

    if (options.checks_name && !is_set(options.name))
        return FAIL(conn, "host name must be specified for a verified SSL connection");
    if (is_set(conn->sslkeylogfile) || (conn->sslcompression && *conn->sslcompression == '1'))
        return FAIL(conn,
                    "pawl for Go has no such feature; remove sslkeylogfile and sslcompression");
    if (!choose_authorities(conn, &options, paths[2]) || !choose_certificate(conn, &options, paths))
        return false;

    host_start_tls(conn->sock, &options);
    conn->ssl_in_use = true;
    return true;
}

static bool finish_handshake(PGconn *conn) {
    conn->ssl_cert_requested = host_tls_fact(conn->sock, HOST_TLS_REQUESTED, NULL, 0);
    conn->ssl_cert_sent = host_tls_fact(conn->sock, HOST_TLS_SENT, NULL, 0);

    /* The host has offered only one protocol. */
    return *conn->sslnegotiation != 'd' || host_tls_fact(conn->sock, HOST_TLS_PROTOCOL, NULL, 0) ||
           FAIL(conn, "direct SSL connection was established without ALPN");
}

PostgresPollingStatusType pgtls_open_client(PGconn *conn) {
    char reason[200];
    if (!conn->ssl_in_use && !start_handshake(conn)) return PGRES_POLLING_FAILED;

    enum host_tls_state state = host_tls_state(conn->sock, reason, sizeof reason);
    if (state == HOST_TLS_PENDING) return PGRES_POLLING_WRITING;
    if (state != HOST_TLS_READY)
        libpq_append_conn_error(conn, "SSL error: %s%s",
                                state == HOST_TLS_DISTRUSTED ? "certificate verify failed: " : "",
                                reason);
    else if (finish_handshake(conn))
        return PGRES_POLLING_OK;

    pgtls_close(conn);
    return PGRES_POLLING_FAILED;
}

void pgtls_close(PGconn *conn) {
    conn->ssl_in_use = false;
    conn->ssl_handshake_started = false;
}

ssize_t pgtls_read(PGconn *conn, void *ret, size_t size) {
    char reason[200];
    ssize_t n = pqsecure_raw_read(conn, ret, size);
    if (n < 0 && errno == EPROTO && host_tls_state(conn->sock, reason, sizeof reason))
        libpq_append_conn_error(conn, "SSL error: %s", reason);
    return n;
}

ssize_t pgtls_write(PGconn *conn, const void *data, size_t size) {
    return pqsecure_raw_write(conn, data, size);
}

/* poll reports the data that the host has decrypted. */
ssize_t pgtls_bytes_pending(PGconn *conn) {
    return 0;
}

char *pgtls_get_peer_certificate_hash(PGconn *conn, size_t *ret_length) {
    enum { MAX_HASH_SIZE = 64 };
    char *hash = malloc(MAX_HASH_SIZE + 1);
    *ret_length = hash ? host_tls_fact(conn->sock, HOST_TLS_END_POINT, hash, MAX_HASH_SIZE + 1) : 0;
    if (*ret_length) return hash;

    free(hash);
    libpq_append_conn_error(conn, "the server's certificate does not support channel binding");
    return NULL;
}

/* --- the files of src/port that need more than WASI --- */

bool pg_strong_random(void *ret, size_t size) {
    return getentropy(ret, size) == 0;
}

/* libpq then refuses requirepeer. */
int getpeereid(int fd, uid_t *ret_user, gid_t *ret_group) {
    return host_result(-ENOSYS);
}

/* The module has no locale. pawl sets the client's encoding itself. */
int pg_get_encoding_from_locale(const char *locale, bool warns) {
    return -1;
}
