/* pawl guard get: prints a guard's record. */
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

static json_t *record_to_json(const pawl_guard_record *record) {
    bool binary = record->written && !utf8_is_valid(record->data, record->length);
    const char *text = record->written ? record->data : NULL;
    json_t *data = binary ? base64_to_json(record->data, record->length) : jsonl_string(text);
    if (!data) return NULL;

    json_t *object = json_object();
    json_object_set_new(object, "resource", jsonl_string(record->resource));
    json_object_set_new(object, "lock", jsonl_string(record->lock));
    json_object_set_new(object, "token", jsonl_token(record->token));
    json_object_set_new(object, "rule", json_string(pawl_guard_rule_name(record->rule)));
    json_object_set_new(object, "by", jsonl_string(record->writer));
    json_object_set_new(object, "service", jsonl_nonempty(record->service));
    json_object_set_new(object, "at", jsonl_time(record->at_ms));
    json_object_set_new(object, "written", json_boolean(record->written));
    json_object_set_new(object, "length", json_integer((json_int_t)record->length));
    json_object_set_new(object, binary ? "data_base64" : "data", data);
    return object;
}

int cmd_guard_get(int argc, char **argv) {
    static const struct subcommand subcommand = {
        .name = "guard get",
        .usage =
            "pawl guard get URL RESOURCE [--json]\n\n"
            "Prints the data of RESOURCE, or the whole record with --json.\n\n"
            "Exit: 0 done; 1 no such record; 119 invalid guard file; 120 unreachable or denied;\n"
            "125 failed.\n",
        .common = COMMON_JSON,
        .interleaved = true,
        SUBCOMMAND_OPERANDS(2, "URL RESOURCE"),
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;

    pawl_guard *guard;
    code = open_guard(argv[1], argv[2], &guard);
    if (code) return code;

    pawl_error error = PAWL_ERROR_INIT;
    pawl_guard_record *record;
    code = pawl_guard_get(guard, argv[2], &record, &error);
    pawl_guard_close(guard);
    if (code) return guard_report(code, argv[2], &error);

    if (common.json)
        print_json_line(record_to_json(record));
    else
        fwrite(record->data, 1, record->length, stdout);
    if (!common.json && !record->written)
        log_verbose(argv[2], "sealed with token %" PRId64 ", never written", record->token);
    pawl_guard_free(record);
    return 0;
}
