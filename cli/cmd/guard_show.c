/* guard_show.c: pawl guard get and audit: what a record says. */
#include "base/utf8.h"
#include "cli/cmd/guard.h"
#include "cli/common/options.h"
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

static void print_base64(const unsigned char *data, size_t length) {
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    for (size_t i = 0; i < length; i += 3) {
        unsigned n = (unsigned)data[i] << 16;
        if (i + 1 < length) n |= (unsigned)data[i + 1] << 8;
        if (i + 2 < length) n |= data[i + 2];
        putchar(digits[n >> 18]);
        putchar(digits[n >> 12 & 63]);
        putchar(i + 1 < length ? digits[n >> 6 & 63] : '=');
        putchar(i + 2 < length ? digits[n & 63] : '=');
    }
}

static void print_time(const char *key, int64_t at_ms) {
    char text[40];
    format_time(at_ms, text, sizeof text);
    printf("\"%s\":\"%s\"", key, text);
}

static void print_reset_json(const pawl_guard_reset_entry *reset) {
    putchar('{');
    print_time("at", reset->at_ms);
    printf(",\"from\":\"%" PRId64 "\",\"to\":\"%" PRId64 "\",\"by\":", reset->from, reset->to);
    print_json_string(stdout, reset->writer);
    fputs(",\"why\":", stdout);
    print_json_string(stdout, reset->reason);
    putchar('}');
}

static void print_record_json(const pawl_guard_record *record) {
    fputs("{\"resource\":", stdout);
    print_json_string(stdout, record->resource);
    fputs(",\"lock\":", stdout);
    print_json_string(stdout, record->lock);
    printf(",\"token\":\"%" PRId64 "\",\"seq\":%" PRId64 ",\"rule\":\"%s\",\"by\":", record->token,
           record->seq, pawl_guard_rule_name(record->rule));
    print_json_string(stdout, record->writer);
    fputs(",\"service\":", stdout);
    if (*record->service)
        print_json_string(stdout, record->service);
    else
        fputs("null", stdout);
    putchar(',');
    print_time("at", record->at_ms);
    printf(",\"written\":%s,\"length\":%zu", record->written ? "true" : "false", record->length);
    if (!record->written)
        fputs(",\"data\":null", stdout);
    else if (utf8_is_valid((const char *)record->data, record->length)) {
        fputs(",\"data\":", stdout);
        print_json_string(stdout, record->data);
    } else {
        fputs(",\"data_base64\":\"", stdout);
        print_base64(record->data, record->length);
        putchar('"');
    }
    fputs(",\"resets\":[", stdout);
    for (size_t i = 0; i < record->n_resets; i++) {
        if (i) putchar(',');
        print_reset_json(&record->resets[i]);
    }
    puts("]}");
}

/* Operands URL RESOURCE, --json. -1 with the record, or the exit code. */
static int fetch(const char *name, const char *usage, int argc, char **argv, bool *ret_json,
                 pawl_guard_record **ret) {
    const struct subcommand subcommand = {.name = name,
                                          .usage = usage,
                                          .common = COMMON_JSON,
                                          .interleaved = true,
                                          .min_operands = 2,
                                          .max_operands = 2,
                                          .operands = "URL RESOURCE"};
    struct common_options common = COMMON_INIT;
    int n, code = parse_options(&subcommand, argc, argv, &common, &n);
    if (code >= 0) return code;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard *guard;
    *ret_json = common.json;
    if ((code = open_guard(argv[1], argv[2], &guard))) return code;
    code = pawl_guard_get(guard, argv[2], ret, &error);
    pawl_guard_close(guard);
    if (code == PAWL_GNORECORD) return log_error(1, argv[2], "%s", error.message);
    return code ? log_pawl_error(argv[2], &error) : -1;
}

#define SHOW_EXIT                                                                                  \
    "Exit: 0; 1 no such record; 119 not a file of a guard; 120 unreachable or denied; 125 "        \
    "failed.\n"

int cmd_guard_get(int argc, char **argv) {
    static const char usage[] =
        "pawl guard get URL RESOURCE [--json]\n\n"
        "Prints the data of RESOURCE; with --json the whole record.\n\n" SHOW_EXIT;
    pawl_guard_record *record;
    bool json;
    int code = fetch("guard get", usage, argc, argv, &json, &record);
    if (code >= 0) return code;
    if (json)
        print_record_json(record);
    else
        fwrite(record->data, 1, record->length, stdout);
    if (!json && !record->written)
        log_verbose(argv[2], "sealed with token %" PRId64 ", never written", record->token);
    pawl_guard_free(record);
    return 0;
}

static void print_reset(const pawl_guard_reset_entry *reset) {
    char when[40];
    format_time(reset->at_ms, when, sizeof when);
    printf("%s  %" PRId64 " -> %" PRId64 "  ", when, reset->from, reset->to);
    print_escaped(stdout, reset->writer);
    fputs(": ", stdout);
    print_escaped(stdout, reset->reason);
}

int cmd_guard_audit(int argc, char **argv) {
    static const char usage[] =
        "pawl guard audit URL RESOURCE [--json]\n\n"
        "Prints the resets of RESOURCE, oldest first: when, from, to, by whom, why.\n\n" SHOW_EXIT;
    pawl_guard_record *record;
    bool json;
    int code = fetch("guard audit", usage, argc, argv, &json, &record);
    if (code >= 0) return code;
    for (size_t i = 0; i < record->n_resets; i++) {
        if (json)
            print_reset_json(&record->resets[i]);
        else
            print_reset(&record->resets[i]);
        putchar('\n');
    }
    pawl_guard_free(record);
    return 0;
}
