#include "cli/common/output.h"
#include "base/utf8.h"
#include "cli/common/system.h"
#include "os/clock.h"
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MESSAGE_SIZE = 2048, MIN_WRAP_COLUMNS = 40 };

struct log_settings log_settings;
static bool output_lost;

int exit_code(int pawl_code) {
    switch (pawl_code) {
    case PAWL_OK:
        return 0;
    case PAWL_EBUSY:
        return EXIT_BUSY;
    case PAWL_ETIMEOUT:
        return EXIT_TIMEOUT;
    case PAWL_ESKIPPED:
        return EXIT_SKIPPED;
    case PAWL_ETICKET:
        return EXIT_TICKET;
    case PAWL_ELOST:
        return EXIT_LOST;
    case PAWL_EUNREACHABLE:
        return EXIT_UNREACHABLE;
    case PAWL_EUNSAFE:
    case PAWL_EUNSUPPORTED:
    case PAWL_EWRONGLOCK:
    case PAWL_EBADTOKEN:
    case PAWL_ENOTOKEN:
        return EXIT_REFUSED;
    case PAWL_ESTALE:
        return EXIT_STALE;
    default:
        return EXIT_FAILED;
    }
}

void add_escaped(struct text *out, const char *text) {
    while (*text) {
        uint32_t code;
        size_t n = utf8_next(text, &code);
        for (size_t i = 0; i < n; i++)
            text_printf(out, utf8_is_printable(code) ? "%c" : "\\x%02X", (unsigned char)text[i]);
        text += n;
    }
}

/* Writes the text in one call, so that messages from several processes do not interleave. */
static void write_and_free(FILE *file, struct text *out) {
    char *text = text_finish(out);
    if (text) fwrite(text, 1, out->length, file);
    output_lost |= !text && file == stdout;
    free(text);
}

void print_escaped(FILE *file, const char *text) {
    struct text out = {0};
    add_escaped(&out, text);
    write_and_free(file, &out);
}

static size_t count_columns(const char *text, size_t length) {
    size_t columns = 0;
    for (size_t i = 0; i < length; i++)
        columns += !utf8_is_continuation(text[i]);
    return columns;
}

static size_t wrap_width(void) {
    size_t columns = system_terminal_columns();
    return columns > MIN_WRAP_COLUMNS ? columns : SIZE_MAX;
}

void print_wrapped(const char *prefix, const char *text, const char *separator) {
    size_t width = wrap_width();
    size_t indent = count_columns(prefix, strlen(prefix));
    size_t column = indent;

    fputs(prefix, stdout);
    for (const char *word = text; word;) {
        const char *end = strstr(word, separator);
        size_t length = end ? (size_t)(end - word) : strlen(word);
        size_t columns = count_columns(word, length);

        if (word != text && column + strlen(separator) + columns > width) {
            printf("\n%*s", (int)indent, "");
            column = indent;
        } else if (word != text) {
            fputs(separator, stdout);
            column += strlen(separator);
        }

        fwrite(word, 1, length, stdout);
        column += columns;
        word = end ? end + strlen(separator) : NULL;
    }
    putchar('\n');
}

static bool write_json_line(FILE *file, json_t *value) {
    char *line = jsonl_encode(value);
    if (!line) return false;

    struct text out = {0};
    text_printf(&out, "%s\n", line);
    write_and_free(file, &out);
    free(line);
    return true;
}

void print_json_line(json_t *value) {
    if (write_json_line(stdout, value)) return;

    log_error(EXIT_FAILED, NULL, "cannot encode JSON: out of memory");
    output_lost = true;
}

static void print_message(const char *level, const char *name, const char *format,
                          va_list arguments) {
    char text[MESSAGE_SIZE];
    vsnprintf(text, sizeof text, format, arguments);

    if (log_settings.json) {
        json_t *object = json_object();
        json_object_set_new(object, "time", jsonl_time(clock_wall_us() / 1000));
        json_object_set_new(object, "level", json_string(level));
        json_object_set_new(object, "name", jsonl_string(name));
        json_object_set_new(object, "message", jsonl_string(text));
        write_json_line(stderr, object);
        return;
    }

    struct text out = {0};
    text_add(&out, "pawl: ");
    if (name && *name) {
        add_escaped(&out, name);
        text_add(&out, ": ");
    }
    add_escaped(&out, text);
    text_add_char(&out, '\n');
    write_and_free(stderr, &out);
}

int log_error(int code, const char *name, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    print_message("error", name, format, arguments);
    va_end(arguments);
    return code;
}

int log_pawl_error(const char *name, const pawl_error *error) {
    bool add_node = *error->node && !strstr(error->message, error->node);
    const char *text = *error->message ? error->message : pawl_strerror(error->code);
    return log_error(exit_code(error->code), name, "%s%s%s", add_node ? error->node : "",
                     add_node ? ": " : "", text);
}

void log_warning(const char *name, const char *format, ...) {
    va_list arguments;
    if (log_settings.quiet) return;
    va_start(arguments, format);
    print_message("warning", name, format, arguments);
    va_end(arguments);
}

void log_info(const char *name, const char *format, ...) {
    va_list arguments;
    if (log_settings.quiet) return;
    va_start(arguments, format);
    print_message("info", name, format, arguments);
    va_end(arguments);
}

void log_verbose(const char *name, const char *format, ...) {
    va_list arguments;
    if (!log_settings.verbose) return;
    va_start(arguments, format);
    print_message("info", name, format, arguments);
    va_end(arguments);
}

bool flush_stdout(const char *name) {
    errno = 0;
    if (fflush(stdout) == 0 && !ferror(stdout)) return !output_lost;

    log_error(EXIT_FAILED, name, "cannot write to stdout%s%s", errno ? ": " : "",
              errno ? strerror(errno) : "");
    output_lost = true;

    /* Reset the stream, so that the next call does not log the same error. */
    system_discard_output();
    clearerr(stdout);
    return false;
}

bool use_color(int fd) {
    const char *no_color = getenv("NO_COLOR");
    const char *term = getenv("TERM");
    return isatty(fd) && !(no_color && *no_color) && term && *term && strcmp(term, "dumb") != 0;
}

int log_needs_linux(const char *subcommand) {
    return log_error(
        EXIT_FAILED, NULL,
        "%s needs Linux to supervise processes; run it in a container, or use a binding",
        subcommand);
}
