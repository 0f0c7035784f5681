/* Fuzzes leases, fences and administration on MariaDB, or with an odd digit on MySQL. See script.h
 * and sql_server.h. `ok ROWS ID` also gives the affected rows and the last insert ID. */
#include "tests/c/fuzz/sql_server.h"
#include <stdlib.h>
#include <string.h>

enum { COM_QUERY = 0x03, COM_STMT_PREPARE = 0x16, COM_STMT_EXECUTE = 0x17 };

extern const struct backend_ops mysql_backend;

struct packet {
    unsigned char bytes[2 * REPLY_SIZE];
    size_t length;
    unsigned sequence;
};

static void add_bytes(struct packet *packet, const void *bytes, size_t length) {
    MUST(packet->length + length <= sizeof packet->bytes);
    memcpy(packet->bytes + packet->length, bytes, length);
    packet->length += length;
}

#define ADD_LITERAL(packet, text) add_bytes(packet, text, sizeof(text) - 1)

static void add_fixed(struct packet *packet, uint64_t number, int n_bytes) {
    for (int i = 0; i < n_bytes; i++)
        add_bytes(packet, &(unsigned char){(unsigned char)(number >> 8 * i)}, 1);
}

static void add_number(struct packet *packet, uint64_t number) {
    if (number >= 251) add_fixed(packet, number <= UINT16_MAX ? 0xfc : 0xfe, 1);
    add_fixed(packet, number, number < 251 ? 1 : number <= UINT16_MAX ? 2 : 8);
}

static void send_packet(FILE *out, struct packet *packet) {
    fprintf(out, "%c%c%c%c", (int)(packet->length & 0xff), (int)(packet->length >> 8), 0,
            (int)(packet->sequence++ & 0xff));
    fwrite(packet->bytes, 1, packet->length, out);
    packet->length = 0;
}

static void send_ok(FILE *out, struct packet *packet, uint64_t affected_rows, uint64_t insert_id) {
    add_fixed(packet, 0, 1);
    add_number(packet, affected_rows);
    add_number(packet, insert_id);
    ADD_LITERAL(packet, "\2\0\0\0");
    send_packet(out, packet);
}

static void send_eof(FILE *out, struct packet *packet) {
    ADD_LITERAL(packet, "\xfe\0\0\2\0");
    send_packet(out, packet);
}

static void send_columns(FILE *out, struct packet *packet, int n) {
    for (int i = 0; i < n; i++) {
        ADD_LITERAL(packet, "\3def\0\0\0\1x\0\x0c\x3f\0\0\1\0\0\xfd\0\0\0\0\0");
        send_packet(out, packet);
    }
    send_eof(out, packet);
}

static void send_table(FILE *out, struct packet *packet, const struct table *table) {
    add_number(packet, (uint64_t)table->n_columns);
    send_packet(out, packet);
    send_columns(out, packet, table->n_columns);

    for (int row = 0; row < table->n_rows; row++) {
        for (int i = 0; i < table->n_columns; i++) {
            const char *value = table->values[row][i];
            if (value) add_number(packet, strlen(value));
            add_bytes(packet, value ? value : "\xfb", value ? strlen(value) : 1);
        }
        send_packet(out, packet);
    }
    send_eof(out, packet);
}

/* Returns false after the last reply. */
static bool answer(FILE *out, struct packet *packet) {
    char reply[REPLY_SIZE], *rest;
    struct table table;
    if (!script_next_reply(reply)) return false;

    if (reply[0] == '!') {
        add_fixed(packet, 0xff, 1);
        add_fixed(packet, strtoull(reply + 1, &rest, 10), 2);
        ADD_LITERAL(packet, "#HY000");
        add_bytes(packet, rest, strlen(rest));
        send_packet(out, packet);
    } else if (strncmp(reply, "ok", 2) == 0) {
        uint64_t affected_rows = strtoull(reply + 2, &rest, 10);
        send_ok(out, packet, affected_rows, strtoull(rest, NULL, 10));
    } else {
        table_parse(reply, &table);
        if (table.n_columns > 0)
            send_table(out, packet, &table);
        else
            send_ok(out, packet, 0, 0);
    }
    return true;
}

static void prepare(FILE *out, struct packet *packet, const char *sql) {
    int n_parameters = 0;
    for (; *sql; sql++)
        n_parameters += *sql == '?';

    ADD_LITERAL(packet, "\0\1\0\0\0\0\0"); /* statement 1, without columns */
    add_fixed(packet, (uint64_t)n_parameters, 5);
    send_packet(out, packet);
    send_columns(out, packet, n_parameters);
}

/* Returns the next request, or NULL at the end. The caller frees it. */
static char *read_request(FILE *in, FILE *out, struct packet *reply) {
    unsigned char header[4];
    if (fflush(out) != 0 || fread(header, sizeof header, 1, in) != 1) return NULL;

    reply->sequence = header[3] + 1u;
    return sql_server_read(in, header[0] | (size_t)header[1] << 8 | (size_t)header[2] << 16);
}

static void serve(FILE *in, FILE *out) {
    struct packet packet = {0};
    ADD_LITERAL(&packet, "\x0a"
                         "8.0.36\0\1\0\0\0saltsalt\0\x0f\xa2\x2d\2\0\x08\0\x15\0\0\0\0\0\0\0\0\0\0"
                         "saltsaltsalt\0mysql_native_password\0");
    send_packet(out, &packet);
    free(read_request(in, out, &packet));
    send_ok(out, &packet, 0, 0);

    bool has_replies = true;
    for (char *request; has_replies && (request = read_request(in, out, &packet)); free(request)) {
        if (*request == COM_STMT_PREPARE) prepare(out, &packet, request + 1);
        if (*request == COM_QUERY || *request == COM_STMT_EXECUTE)
            has_replies = answer(out, &packet);
    }
}

static const char *url(int digit) {
    static char text[200];
    (void)digit;
    snprintf(text, sizeof text, "mysql://u@localhost/db?ssl-mode=disabled&socket=%s/mysql",
             sql_server_start("mysql", serve));
    return text;
}

static const char *handshake(int digit) {
    return digit % 2 ? "0,0,8.0.36\n-2\nok\n1,1\n" : "0,1,10.11.0-MariaDB\n-2\nok\n1,1\n";
}

const struct fuzz_target target = {&mysql_backend, url, handshake,
                                   .await_idle = sql_server_await_idle};
