/* pawl guard get and pawl guard audit: print a guard's record. */
#include "base/utf8.h"
#include "cli/cmd/guard.h"
#include "cli/common/options.h"
#include "pawl_private.h"
#include <inttypes.h>
#include <stdlib.h>

static json_t *base64_to_json(const unsigned char *data, size_t length) {
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    char *text = malloc(length / 3 * 4 + 4);
    if (!text) return NULL;

    size_t used = 0;
    for (size_t i = 0; i < length; i += 3) {
        unsigned bits = (unsigned)data[i] << 16;
        if (i + 1 < length) bits |= (unsigned)data[i + 1] << 8;
        if (i + 2 < length) bits |= data[i + 2];

        text[used++] = digits[bits >> 18];
        text[used++] = digits[bits >> 12 & 63];
        text[used++] = i + 1 < length ? digits[bits >> 6 & 63] : '=';
        text[used++] = i + 2 < length ? digits[bits & 63] : '=';
    }

    json_t *value = json_stringn(text, used);
    free(text);
    return value;
}

static json_t *reset_to_json(const pawl_guard_reset_entry *reset) {
    json_t *object = json_object();
    json_object_set_new(object, "at", jsonl_time(reset->at_ms));
    json_object_set_new(object, "from", jsonl_token(reset->from));
    json_object_set_new(object, "to", jsonl_token(reset->to));
    json_object_set_new(object, "by", jsonl_string(reset->writer));
    json_object_set_new(object, "why", jsonl_string(reset->reason));
    return object;
}

static json_t *record_to_json(const pawl_guard_record *record) {
    bool binary = record->written && !utf8_is_valid(record->data, record->length);
    const char *text = record->written ? record->data : NULL;
    json_t *data = binary ? base64_to_json(record->data, record->length) : jsonl_string(text);
    if (!data) return NULL;

    json_t *resets = json_array();
    for (size_t i = 0; i < record->n_resets; i++)
        json_array_append_new(resets, reset_to_json(&record->resets[i]));

    json_t *object = json_object();
    json_object_set_new(object, "resource", jsonl_string(record->resource));
    json_object_set_new(object, "lock", jsonl_string(record->lock));
    json_object_set_new(object, "token", jsonl_token(record->token));
    json_object_set_new(object, "seq", json_integer(record->seq));
    json_object_set_new(object, "rule", json_string(pawl_guard_rule_name(record->rule)));
    json_object_set_new(object, "by", jsonl_string(record->writer));
    json_object_set_new(object, "service", jsonl_nonempty(record->service));
    json_object_set_new(object, "at", jsonl_time(record->at_ms));
    json_object_set_new(object, "written", json_boolean(record->written));
    json_object_set_new(object, "length", json_integer((json_int_t)record->length));
    json_object_set_new(object, binary ? "data_base64" : "data", data);
    json_object_set_new(object, "resets", resets);
    return object;
}

/* Parses the arguments and reads the record. Returns PARSE_CONTINUE or an exit code. */
static int fetch_record(const char *name, const char *usage, int argc, char **argv, bool *ret_json,
                        pawl_guard_record **ret) {
    const struct subcommand subcommand = {
        .name = name,
        .usage = usage,
        .common = COMMON_JSON,
        .interleaved = true,
        SUBCOMMAND_OPERANDS(2, "URL RESOURCE"),
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard *guard;
    *ret_json = common.json;
    code = open_guard(argv[1], argv[2], &guard);
    if (code) return code;

    code = pawl_guard_get(guard, argv[2], ret, &error);
    pawl_guard_close(guard);
    return code ? guard_report(code, argv[2], &error) : PARSE_CONTINUE;
}

#define EXIT_HELP                                                                                  \
    "Exit: 0 done; 1 no such record; 119 invalid guard file; 120 unreachable or denied;\n"         \
    "125 failed.\n"

int cmd_guard_get(int argc, char **argv) {
    static const char usage[] =
        "pawl guard get URL RESOURCE [--json]\n\n"
        "Prints the data of RESOURCE, or the whole record with --json.\n\n" EXIT_HELP;
    pawl_guard_record *record;
    bool json;
    int code = fetch_record("guard get", usage, argc, argv, &json, &record);
    if (code != PARSE_CONTINUE) return code;
    if (json)
        print_json_line(record_to_json(record));
    else
        fwrite(record->data, 1, record->length, stdout);
    if (!json && !record->written)
        log_verbose(argv[2], "sealed with token %" PRId64 ", never written", record->token);
    pawl_guard_free(record);
    return 0;
}

static void print_reset(const pawl_guard_reset_entry *reset) {
    char when[FORMAT_SIZE];
    format_time(reset->at_ms, when, sizeof when);
    printf("%s  %" PRId64 " -> %" PRId64 "  ", when, reset->from, reset->to);
    print_escaped(stdout, reset->writer);
    fputs(": ", stdout);
    print_escaped(stdout, reset->reason);
    putchar('\n');
}

int cmd_guard_audit(int argc, char **argv) {
    static const char usage[] = "pawl guard audit URL RESOURCE [--json]\n\n"
                                "Prints the resets of RESOURCE, oldest first: time, old and new "
                                "token, author, reason.\n\n" EXIT_HELP;
    pawl_guard_record *record;
    bool json;
    int code = fetch_record("guard audit", usage, argc, argv, &json, &record);
    if (code != PARSE_CONTINUE) return code;

    for (size_t i = 0; i < record->n_resets; i++) {
        if (json)
            print_json_line(reset_to_json(&record->resets[i]));
        else
            print_reset(&record->resets[i]);
    }

    pawl_guard_free(record);
    return 0;
}
