/* Reads and writes histories as JSON lines. Unknown fields and values are errors, because ignoring
 * a misspelled field could hide a violation. */
#include "base/error.h"
#include "lab/history/history_store.h"
#include <errno.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

static const char *const known_fields[] = {"who",    "what",      "lock",  "token",
                                           "start",  "end",       "asked", "outcome",
                                           "shared", "semaphore", "slots"};

/* The current input position, for error messages. */
struct history_location {
    const char *file;
    uint64_t line;
    pawl_error *error;
};

__attribute__((format(printf, 2, 3))) static int parse_error(
    const struct history_location *location, const char *format, ...) {
    char reason[256];
    va_list args;
    va_start(args, format);
    vsnprintf(reason, sizeof reason, format, args);
    va_end(args);
    return error_set(location->error, PAWL_EINVALID, location->file, "%s:%" PRIu64 ": %s",
                     location->file, location->line, reason);
}

static int read_enum(const struct history_location *location, json_t *object, const char *key,
                     const char *(*name)(int), int n, int *ret) {
    const char *text = json_string_value(json_object_get(object, key));
    if (!text) return parse_error(location, "\"%s\" is missing or not a string", key);

    for (int i = 0; i < n; i++)
        if (strcmp(text, name(i)) == 0) {
            *ret = i;
            return PAWL_OK;
        }
    return parse_error(location, "\"%s\" is \"%.60s\", which is not a valid value", key, text);
}

static int read_time(const struct history_location *location, json_t *object, const char *key,
                     int64_t fallback, int64_t *ret) {
    json_t *value = json_object_get(object, key);
    if (!value || json_is_null(value)) {
        *ret = fallback;
        return PAWL_OK;
    }
    if (!json_is_integer(value))
        return parse_error(location, "\"%s\" must be an integer number of nanoseconds", key);

    *ret = json_integer_value(value);
    return PAWL_OK;
}

/* Accepts a JSON integer or a string of digits, which is how pawl prints tokens. */
static int read_token(const struct history_location *location, json_t *object, uint64_t *ret) {
    json_t *value = json_object_get(object, "token");
    *ret = 0;
    if (!value || json_is_null(value)) return PAWL_OK;

    const char *text = json_string_value(value);
    char *end = NULL;
    errno = 0;
    if (json_is_integer(value) && json_integer_value(value) >= 0)
        *ret = (uint64_t)json_integer_value(value);
    else if (text && *text >= '0' && *text <= '9')
        *ret = strtoull(text, &end, 10);
    else
        return parse_error(location, "\"token\" must be an unsigned 64-bit integer");
    if (errno || (end && *end))
        return parse_error(location, "\"token\" must be an unsigned 64-bit integer");
    return PAWL_OK;
}

static int read_semaphore(const struct history_location *location, json_t *object,
                          struct history_event *event) {
    json_t *name = json_object_get(object, "semaphore");
    json_t *slots = json_object_get(object, "slots");
    json_int_t n = json_integer_value(slots);
    if (!name && !slots) return PAWL_OK;
    if (!json_is_string(name) || n < 1 || n > PAWL_MAX_SLOTS)
        return parse_error(location, "\"semaphore\" must be a string, with \"slots\" from 1 to %d",
                           PAWL_MAX_SLOTS);

    event->semaphore = json_string_value(name);
    event->slots = (int)n;
    return PAWL_OK;
}

static const char *type_name(int i) {
    return history_type_name((enum history_type)i);
}

static const char *outcome_name(int i) {
    return history_outcome_name((enum history_outcome)i);
}

static int read_event(const struct history_location *location, json_t *object,
                      struct history_event *event) {
    const char *key;
    json_t *value;
    int type = 0;
    int outcome = 0;
    if (!json_is_object(object)) return parse_error(location, "not a JSON object");

    json_object_foreach(object, key, value) {
        size_t i = 0;
        while (i < sizeof known_fields / sizeof *known_fields && strcmp(known_fields[i], key) != 0)
            i++;
        if (i == sizeof known_fields / sizeof *known_fields)
            return parse_error(location, "unknown field \"%.60s\"", key);
    }
    event->worker = json_string_value(json_object_get(object, "who"));
    event->lock = json_string_value(json_object_get(object, "lock"));
    if (!event->worker || !event->lock)
        return parse_error(location, "\"%s\" is missing or not a string",
                           event->worker ? "lock" : "who");
    if (read_enum(location, object, "what", type_name, HISTORY_TYPES, &type)) return PAWL_EINVALID;
    if (read_enum(location, object, "outcome", outcome_name, HISTORY_OUTCOMES, &outcome))
        return PAWL_EINVALID;

    event->type = (enum history_type)type;
    event->outcome = (enum history_outcome)outcome;
    value = json_object_get(object, "shared");
    if (value && !json_is_boolean(value))
        return parse_error(location, "\"shared\" must be true or false");

    event->shared = json_is_true(value);
    if (!json_is_integer(json_object_get(object, "start")))
        return parse_error(location, "\"start\" is missing or not an integer");
    if (read_time(location, object, "start", 0, &event->start) ||
        read_time(location, object, "end", HISTORY_OPEN, &event->end) ||
        read_time(location, object, "asked", HISTORY_NEVER, &event->requested) ||
        read_token(location, object, &event->token) || read_semaphore(location, object, event))
        return PAWL_EINVALID;
    if (event->end < event->start)
        return parse_error(location, "\"end\" is earlier than \"start\"");
    if (event->requested > event->start)
        return parse_error(location, "\"asked\" is later than \"start\"");
    return PAWL_OK;
}

size_t history_line(const struct history_event *event, char *ret, size_t size) {
    json_t *object =
        json_pack("{s:s,s:s,s:s,s:I}", "who", event->worker, "what", history_type_name(event->type),
                  "lock", event->lock, "start", (json_int_t)event->start);
    if (event->token) json_object_set_new(object, "token", json_sprintf("%" PRIu64, event->token));
    if (event->type == HISTORY_HOLD && event->requested != HISTORY_NEVER)
        json_object_set_new(object, "asked", json_integer(event->requested));
    if (event->shared) json_object_set_new(object, "shared", json_true());
    if (event->semaphore) {
        json_object_set_new(object, "semaphore", json_string(event->semaphore));
        json_object_set_new(object, "slots", json_integer(event->slots));
    }
    if (event->end != HISTORY_OPEN) json_object_set_new(object, "end", json_integer(event->end));
    json_object_set_new(object, "outcome", json_string(history_outcome_name(event->outcome)));

    size_t length = json_dumpb(object, ret, size, JSON_COMPACT);
    json_decref(object);
    if (length == 0 || length + sizeof "\n" > size) return 0;

    memcpy(ret + length, "\n", sizeof "\n");
    return length + 1;
}

int history_read(struct history *history, FILE *file, const char *name, pawl_error *error) {
    char *line = NULL;
    size_t size = 0;
    ssize_t length;
    struct history_location location = {.file = name, .error = error};
    int code = PAWL_OK;

    while (code == PAWL_OK && (length = getline(&line, &size, file)) >= 0) {
        location.line++;
        if (line[strspn(line, " \t\r\n")] == 0) continue;
        json_error_t json_error;
        json_t *object = json_loadb(line, (size_t)length, JSON_REJECT_DUPLICATES, &json_error);
        struct history_event event = {0};
        if (!object) {
            code = parse_error(&location, "not JSON: %s", json_error.text);
        } else if ((code = read_event(&location, object, &event)) == PAWL_OK) {
            /* Make the event's line number match the file, which may contain blank lines. */
            history->lines = (uint32_t)location.line - 1;
            history_add(history, &event);
        }
        json_decref(object);
    }

    if (code == PAWL_OK && ferror(file))
        code = error_errno(error, PAWL_EINTERNAL, name, "cannot read %s", name);
    free(line);
    return code;
}
