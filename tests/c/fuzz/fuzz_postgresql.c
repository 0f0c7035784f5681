/* Fuzzes advisory locks, leases, fences and administration on PostgreSQL. See script.h and
 * sql_server.h. A reply answers one query, or one statement of a pipeline. A line `=TBODY` first
 * sends a message of type T, in which | stands for a null byte. */
#include "tests/c/fuzz/sql_server.h"
#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>

#define PROTOCOL_3 0x30000

extern const struct backend_ops postgresql_backend;

static void put_number(FILE *out, uint32_t number, int n_bytes) {
    while (n_bytes-- > 0)
        fputc((int)(number >> 8 * n_bytes & 0xff), out);
}

static void put_header(FILE *out, char type, size_t length) {
    fputc(type, out);
    put_number(out, (uint32_t)length + 4, 4);
}

static void put_message(FILE *out, char type, const char *body) {
    put_header(out, type, strlen(body));
    for (; *body; body++)
        fputc(*body == '|' ? 0 : *body, out);
}

static void put_table(FILE *out, const struct table *table) {
    static const char column[20] = "x"; /* a name, and zeroes for the text format */
    put_header(out, 'T', 2 + (size_t)table->n_columns * sizeof column);
    put_number(out, (uint32_t)table->n_columns, 2);
    for (int i = 0; i < table->n_columns; i++)
        fwrite(column, sizeof column, 1, out);

    for (int row = 0; row < table->n_rows; row++) {
        const char *const *values = table->values[row];
        size_t length = 2;
        for (int i = 0; i < table->n_columns; i++)
            length += 4 + (values[i] ? strlen(values[i]) : 0);

        put_header(out, 'D', length);
        put_number(out, (uint32_t)table->n_columns, 2);
        for (int i = 0; i < table->n_columns; i++) {
            put_number(out, values[i] ? (uint32_t)strlen(values[i]) : UINT32_MAX, 4);
            if (values[i]) fputs(values[i], out);
        }
    }
}

enum answer { ANSWERED, FAILED, EXHAUSTED };

static enum answer answer(FILE *out) {
    char reply[REPLY_SIZE];
    for (;;) {
        if (!script_next_reply(reply)) return EXHAUSTED;
        if (reply[0] != '=' || !reply[1]) break;
        put_message(out, reply[1], reply + 2);
    }

    if (reply[0] == '!') {
        char fields[REPLY_SIZE + 32];
        snprintf(fields, sizeof fields, "SERROR|C%.5s|M%s||", reply + 1,
                 reply + strcspn(reply, " "));
        put_message(out, 'E', fields);
        return FAILED;
    }

    if (strcmp(reply, "ok") != 0) {
        struct table table;
        table_parse(reply, &table);
        put_table(out, &table);
    }
    put_message(out, 'C', "SELECT|");
    return ANSWERED;
}

/* Returns the rest of a message, or NULL at the end. The caller frees it. */
static char *read_body(FILE *in) {
    uint32_t length;
    return fread(&length, sizeof length, 1, in) == 1 ? sql_server_read(in, ntohl(length) - 4)
                                                     : NULL;
}

/* Returns false for a cancellation, which has no effect. */
static bool log_in(FILE *in, FILE *out) {
    char *startup = read_body(in);
    bool is_login = startup && memcmp(startup, &(uint32_t){htonl(PROTOCOL_3)}, 2) == 0;
    free(startup);
    if (!is_login) return false;

    put_message(out, 'R', "||||");
    put_message(out, 'S', "server_version|15.0|");
    put_message(out, 'S', "client_encoding|UTF8|");
    put_message(out, 'K', "|||\7||||"); /* the process ID is 7 */
    put_message(out, 'Z', "I");
    return fflush(out) == 0;
}

static void serve(FILE *in, FILE *out) {
    if (!log_in(in, out)) return;

    /* After an error, the server skips the rest of the pipeline. */
    for (enum answer state = ANSWERED; state != EXHAUSTED;) {
        int type = fgetc(in);
        char *body = read_body(in);
        if (!body) return;
        free(body);

        if (state == ANSWERED && type == 'P') put_message(out, '1', "");
        if (state == ANSWERED && type == 'B') put_message(out, '2', "");
        if (state == ANSWERED && (type == 'E' || type == 'Q')) state = answer(out);
        if (state != EXHAUSTED && (type == 'S' || type == 'Q')) {
            put_message(out, 'Z', "I");
            fflush(out);
            state = ANSWERED;
        }
    }
}

static const struct {
    const char *parameters;
    const char *handshake;
} variants[] = {
    {"", "7,f,off\nok\nf,\n"},
    {"&lease=on", "7,f,off\nf,\n"},
    {"&token=off&advisory-key=fnv1a63", "7,f,off\nok\n"},
    {"&pooler=session", "7,f,off\nRESET\nok\nt,\n"},
};

static const char *url(int digit) {
    static char text[200];
    snprintf(text, sizeof text, "postgresql:///db?user=u&host=%s&port=5432%s",
             sql_server_start(".s.PGSQL.5432", serve), variants[digit].parameters);
    return text;
}

static const char *handshake(int digit) {
    return variants[digit].handshake;
}

const struct fuzz_target target = {&postgresql_backend, url, handshake,
                                   .await_idle = sql_server_await_idle};
