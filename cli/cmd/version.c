/* pawl version: prints the version, the available backends and the storage layout version. */
#include "cli/cmd/commands.h"
#include "cli/common/options.h"
#include <stdlib.h>
#include <string.h>

static const char usage[] =
    "pawl version [--json]\n"
    "\n"
    "Prints the version, the available backends and the storage layout version.\n";

#define LAYOUT_PREFIX "; layout "

/* `version` has the form "0.5.0 file mem redis; layout 1". */
static void print_json(const char *version) {
    size_t number_length = strcspn(version, " ;");
    json_t *backends = json_array();
    for (const char *cursor = version + number_length; *cursor == ' ';) {
        cursor++;
        size_t length = strcspn(cursor, " ;");
        if (length) json_array_append_new(backends, json_stringn(cursor, length));
        cursor += length;
    }

    const char *layout = strstr(version, LAYOUT_PREFIX);
    json_t *object = json_object();
    json_object_set_new(object, "version", json_stringn(version, number_length));
    json_object_set_new(object, "backends", backends);
    json_object_set_new(object, "layout",
                        layout ? json_integer(atoi(layout + strlen(LAYOUT_PREFIX))) : json_null());
    print_json_line(object);
}

int cmd_version(int argc, char **argv) {
    static const struct subcommand subcommand = {
        .name = "version",
        .usage = usage,
        .common = COMMON_JSON,
        .interleaved = true,
    };
    struct common_options common = COMMON_INIT;
    int code = parse_options(&subcommand, argc, argv, &common, NULL);
    if (code != PARSE_CONTINUE) return code;
    if (common.json)
        print_json(pawl_version());
    else
        printf("pawl %s\n", pawl_version());
    return 0;
}
