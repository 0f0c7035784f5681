/* Replaces backends/mysql/library.c with go-sql-driver/mysql. The host runs each call in the
 * background, and makes the session's descriptor readable when it has a result. It prepares no
 * statement, so session.c sends them all as text. */
#include "backends/mysql/library.h"
#include "base/error.h"
#include "os/wasm/host.h"
#include <stdio.h>
#include <string.h>

enum { CR_SERVER_LOST = 2013 };

/* The host reads this as 32-bit words. */
struct host_login {
    const char *address; /* of the host, or the path of a Unix socket */
    int port;            /* -1 for a Unix socket */
    const char *user, *password, *database;
    int uses_tls, sends_clear_password;
    struct host_tls tls;
};

HOST(sql_available) bool host_sql_available(void);
HOST(sql_open) int host_sql_open(void);
HOST(sql_connect) void host_sql_connect(int fd, const struct host_login *);
HOST(sql_query) void host_sql_query(int fd, const char *sql);

/* Collects the result. Returns 0, or the number of an error, and writes its text. */
HOST(sql_finish) unsigned host_sql_finish(int fd, char *ret, size_t size);

enum sql_number { AFFECTED_ROWS, INSERT_ID, N_COLUMNS, N_ROWS, HAS_TLS };
HOST(sql_number) int64_t host_sql_number(int fd, enum sql_number);

/* Like host_text. Returns a negative value for NULL. The cells are numbered row by row. */
HOST(sql_cell) int host_sql_cell(int fd, size_t index, char *ret, size_t size);

struct st_mysql {
    int fd;
    struct host_login login;
    unsigned number;
    char message[300];
};

struct st_mysql_res {
    size_t n_columns, n_rows, next;
    unsigned long *lengths; /* of each cell */
    char *cells[];
};

/* --- connections --- */

static MYSQL *init(MYSQL *mysql) {
    if ((mysql = calloc(1, sizeof *mysql))) mysql->fd = host_sql_open();
    return mysql;
}

/* The texts belong to the URL. */
static int set_option(MYSQL *mysql, enum mysql_option option, const void *value) {
    struct host_login *login = &mysql->login;
    if (option == MYSQL_OPT_SSL_ENFORCE) login->uses_tls = *(const char *)value;
    if (option == MYSQL_OPT_SSL_VERIFY_SERVER_CERT)
        login->tls.checks_chain = login->tls.checks_name = *(const char *)value;
    if (option == MYSQL_OPT_SSL_CA && value && strcmp(value, HOST_SYSTEM_AUTHORITIES) != 0)
        login->tls.authorities = value;
    if (option == MYSQL_OPT_SSL_CAPATH && value)
        login->tls.authorities = NULL; /* the host reads SSL_CERT_FILE and SSL_CERT_DIR itself */
    if (option == MYSQL_OPT_SSL_CERT) login->tls.certificate = value;
    if (option == MYSQL_OPT_SSL_KEY) login->tls.key = value;
    if (option == MARIADB_OPT_RESTRICTED_AUTH)
        login->sends_clear_password = strstr(value, "mysql_clear_password") != NULL;
    return 0; /* The host always does what the other options ask for. */
}

static int finish(int *ret_failed, MYSQL *mysql, int status) {
    mysql->number = CR_SERVER_LOST;
    if (!(status & MYSQL_WAIT_TIMEOUT))
        mysql->number = host_sql_finish(mysql->fd, mysql->message, sizeof mysql->message);
    *ret_failed = mysql->number != 0;
    return 0;
}

/* After this call, session.c overwrites `host` with the name that TLS must verify. So the login
 * starts in the next step. The descriptor is always writable. */
static int start_connect(MYSQL **ret, MYSQL *mysql, const char *host, const char *user,
                         const char *password, const char *database, unsigned port,
                         const char *socket, unsigned long flags) {
    struct host_login *login = &mysql->login;
    snprintf(mysql->message, sizeof mysql->message, "%s", host);
    login->address = socket ? socket : mysql->message;
    login->port = socket ? -1 : (int)port;
    login->user = user;
    login->password = password;
    login->database = database;
    login->tls.name = host;
    return MYSQL_WAIT_WRITE;
}

static int continue_connect(MYSQL **ret, MYSQL *mysql, int status) {
    if (status == MYSQL_WAIT_WRITE) {
        host_sql_connect(mysql->fd, &mysql->login);
        return MYSQL_WAIT_READ;
    }

    int failed;
    finish(&failed, mysql, status);
    *ret = failed ? NULL : mysql;
    return 0;
}

static const char *get_cipher(MYSQL *mysql) {
    return host_sql_number(mysql->fd, HAS_TLS) ? "TLS" : NULL;
}

static int get_socket(MYSQL *mysql) {
    return mysql->fd;
}

static void close_session(MYSQL *mysql) {
    if (mysql) host_close(mysql->fd);
    free(mysql);
}

/* --- statements --- */

static int start_query(int *ret_failed, MYSQL *mysql, const char *sql, unsigned long size) {
    host_sql_query(mysql->fd, sql);
    return MYSQL_WAIT_READ;
}

static MYSQL_STMT *refuse_statement(MYSQL *mysql) {
    return NULL;
}

static unsigned long long get_affected_rows(MYSQL *mysql) {
    return (unsigned long long)host_sql_number(mysql->fd, AFFECTED_ROWS);
}

static unsigned long long get_insert_id(MYSQL *mysql) {
    return (unsigned long long)host_sql_number(mysql->fd, INSERT_ID);
}

static unsigned get_field_count(MYSQL *mysql) {
    return (unsigned)host_sql_number(mysql->fd, N_COLUMNS);
}

static unsigned get_errno(MYSQL *mysql) {
    return mysql->number;
}

static const char *get_error(MYSQL *mysql) {
    return mysql->message;
}

/* --- rows --- */

/* One allocation holds the pointers, the lengths and the texts. */
static int store_rows(MYSQL_RES **ret, MYSQL *mysql) {
    size_t n_columns = get_field_count(mysql), n_rows = (size_t)host_sql_number(mysql->fd, N_ROWS);
    size_t n_cells = n_columns * n_rows, size = sizeof **ret;
    for (size_t i = 0; i < n_cells; i++) {
        int length = host_sql_cell(mysql->fd, i, NULL, 0);
        size += sizeof(char *) + sizeof(long) + (length < 0 ? 0 : (size_t)length + 1);
    }

    MYSQL_RES *rows = *ret = malloc(size);
    if (!rows) return 0;

    *rows = (MYSQL_RES){n_columns, n_rows, .lengths = (unsigned long *)(rows->cells + n_cells)};
    char *text = (char *)(rows->lengths + n_cells);
    for (size_t i = 0; i < n_cells; i++) {
        int length = host_sql_cell(mysql->fd, i, text, size - (size_t)(text - (char *)rows));
        rows->cells[i] = length < 0 ? NULL : text;
        rows->lengths[i] = length < 0 ? 0 : (unsigned long)length;
        if (length >= 0) text += length + 1;
    }
    return 0;
}

static MYSQL_ROW fetch_row(MYSQL_RES *rows) {
    return rows->next < rows->n_rows ? rows->cells + rows->next++ * rows->n_columns : NULL;
}

static unsigned long *fetch_lengths(MYSQL_RES *rows) {
    return rows->lengths + (rows->next - 1) * rows->n_columns;
}

static void seek_row(MYSQL_RES *rows, unsigned long long index) {
    rows->next = (size_t)index;
}

static unsigned count_columns(MYSQL_RES *rows) {
    return rows->n_columns;
}

static void free_rows(MYSQL_RES *rows) {
    free(rows);
}

struct mariadb_functions mariadb = {
    .mysql_init = init,
    .mysql_options = set_option,
    .mysql_real_connect_start = start_connect,
    .mysql_real_connect_cont = continue_connect,
    .mysql_get_ssl_cipher = get_cipher,
    .mysql_get_socket = get_socket,
    .mysql_close = close_session,
    .mysql_real_query_start = start_query,
    .mysql_real_query_cont = finish,
    .mysql_stmt_init = refuse_statement,
    .mysql_affected_rows = get_affected_rows,
    .mysql_insert_id = get_insert_id,
    .mysql_field_count = get_field_count,
    .mysql_errno = get_errno,
    .mysql_error = get_error,
    .mysql_store_result_start = store_rows,
    .mysql_fetch_row = fetch_row,
    .mysql_fetch_lengths = fetch_lengths,
    .mysql_data_seek = seek_row,
    .mysql_num_fields = count_columns,
    .mysql_free_result = free_rows,
};

int mariadb_load(pawl_error *error) {
    if (host_sql_available()) return PAWL_OK;
    return error_set(error, PAWL_EUNSUPPORTED, NULL,
                     "locks on MySQL and MariaDB need a driver; add this line to the program: "
                     "import _ \"example.com/pawl/mysql\"");
}
