#include "cli/common/options.h"
#include "base/redact.h"
#include "base/ticket.h"
#include "base/url.h"
#include "cli/common/config.h"
#include "cli/common/open.h"
#include "cli/common/secrets.h"
#include "cli/common/suggestion.h"
#include "os/fs.h"
#include <assert.h>
#include <getopt.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum {
    NAMES_MAX = 64, /* short or long option names per subcommand */
    NAME_SIZE = 32,
    NUMBER_DIGITS_MAX = 18, /* always fits in int64_t */

    /* getopt_long returns KEY_OPERAND for an operand and the letter for a short option. Keys of
     * long options start at KEY_FIRST_LONG. */
    KEY_OPERAND = 1,
    KEY_FIRST_LONG = 256,
};

/* The shared options as given on the command line, before the configuration is applied. */
struct given_options {
    const char *url;
    const char *label;
    const char *purpose;
    const char *log;
    int64_t ttl_ms;
    bool help;
};

/* The option tables of a subcommand, translated for getopt_long. */
struct parser {
    const struct subcommand *subcommand;
    const struct option_spec *spec_by_key[KEY_FIRST_LONG + NAMES_MAX];
    char short_options[2 * NAMES_MAX];
    struct option long_options[NAMES_MAX + 1];
    char long_names[NAMES_MAX][NAME_SIZE];
    int long_count;
};

__attribute__((format(printf, 2, 3))) static int usage_error(const struct subcommand *subcommand,
                                                             const char *format, ...) {
    char text[320];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);

    return log_error(EXIT_FAILED, NULL, "%s: %s (try: pawl %s --help)", subcommand->name, text,
                     subcommand->name);
}

/* --- Option values --- */

static int value_error(const struct subcommand *subcommand, const char *name, const char *value,
                       const char *expected) {
    return usage_error(subcommand, "%s '%.80s': must be %s", name, value, expected);
}

static int store_duration(const struct subcommand *subcommand, const struct option_spec *spec,
                          const char *name, const char *value) {
    char min[FORMAT_SIZE], max[FORMAT_SIZE], expected[128];
    format_duration_option(spec->min, min, sizeof min);
    format_duration_option(spec->max, max, sizeof max);

    int64_t ms;
    if (!parse_duration(value, &ms)) {
        snprintf(expected, sizeof expected,
                 "a duration of %s at most, as in 250ms, 15s, 1h30m, 1d, or seconds",
                 spec->max ? max : "10 years");
        return value_error(subcommand, name, value, expected);
    }
    if (ms < spec->min || (spec->max && ms > spec->max)) {
        snprintf(expected, sizeof expected, spec->max ? "from %s to %s" : "%s or more", min, max);
        return value_error(subcommand, name, value, expected);
    }

    *(int64_t *)spec->target = ms;
    return 0;
}

static int store_number(const struct subcommand *subcommand, const struct option_spec *spec,
                        const char *name, const char *value) {
    size_t digits = strspn(value, "0123456789");
    bool is_number = digits > 0 && digits <= NUMBER_DIGITS_MAX && !value[digits];
    int64_t number = strtoll(value, NULL, 10);
    if (!is_number || number < spec->min || number > spec->max) {
        char expected[64];
        snprintf(expected, sizeof expected, "a number from %" PRId64 " to %" PRId64, spec->min,
                 spec->max);
        return value_error(subcommand, name, value, expected);
    }

    *(int64_t *)spec->target = number;
    return 0;
}

static int store_in_list(const struct subcommand *subcommand, struct option_list *list,
                         const char *name, const char *value) {
    if (list->count == OPTION_LIST_MAX)
        return log_error(EXIT_FAILED, NULL, "%s: %s can be given at most %d times",
                         subcommand->name, name, OPTION_LIST_MAX);

    list->values[list->count++] = value;
    return 0;
}

/* Unlike an argument, a variable is never visible to other users. */
static int store_ticket(const struct subcommand *subcommand, const char **ret, const char *value) {
    bool is_variable = strncmp(value, "env:", strlen("env:")) == 0;
    *ret = is_variable ? getenv(value + strlen("env:")) : secrets_reveal(value);
    return *ret ? 0 : usage_error(subcommand, "--ticket: no variable has the name after env:");
}

int reject_secret(const char *description, const char *argument) {
    if (!secrets_hidden_in(argument)) return 0;
    return log_error(EXIT_FAILED, NULL, "%s '%s' looks like a %s; check the order of the arguments",
                     description, argument,
                     ticket_starts(secrets_reveal(argument)) ? "ticket" : "connection string");
}

/* A URL is restored before use, and free text can stay redacted. Any other value identifies a file,
 * lock or role, so its redacted form would select the wrong one. */
static bool may_contain_secret(const char *name) {
    static const char *const names[] = {"-u", "--url", "--seal", "--label", "--writer", "--ticket"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (strcmp(name, names[i]) == 0) return true;
    return false;
}

static int store_option(const struct subcommand *subcommand, const struct option_spec *spec,
                        const char *name, const char *value) {
    if (value && !may_contain_secret(name) && reject_secret(name, value)) return EXIT_FAILED;

    switch (spec->kind) {
    case OPT_ON:
    case OPT_OFF:
        *(bool *)spec->target = spec->kind == OPT_ON;
        break;
    case OPT_TEXT:
    case OPT_ONCE:
        if (spec->kind == OPT_ONCE && *(const char **)spec->target)
            return log_error(EXIT_FAILED, NULL, "%s: %s can be given only once", subcommand->name,
                             name);
        *(const char **)spec->target = value;
        break;
    case OPT_TICKET:
        return store_ticket(subcommand, spec->target, value);
    case OPT_LIST:
        return store_in_list(subcommand, spec->target, name, value);
    case OPT_DURATION:
        return store_duration(subcommand, spec, name, value);
    case OPT_NUMBER:
        return store_number(subcommand, spec, name, value);
    case OPT_EXIT_CODE:
        if (!parse_exit_code(value, spec->target))
            return value_error(subcommand, name, value, "an exit code from 0 to 255");
    }
    return 0;
}

/* --- getopt_long --- */

static void add_option(struct parser *parser, const struct option_spec *spec) {
    bool has_value = spec->kind != OPT_ON && spec->kind != OPT_OFF;

    /* Aliases share a key, so that their common prefix is not an ambiguous abbreviation. */
    int long_key = KEY_FIRST_LONG + parser->long_count;

    for (const char *name = spec->names; *name; name += strspn(name, " ")) {
        int length = (int)strcspn(name, " ");
        if (length == 1) {
            strncat(parser->short_options, name, 1);
            if (has_value) strcat(parser->short_options, ":");
            parser->spec_by_key[(unsigned char)*name] = spec;
        } else {
            assert(parser->long_count < NAMES_MAX && length < NAME_SIZE);
            char *copy = parser->long_names[parser->long_count];
            snprintf(copy, NAME_SIZE, "%.*s", length, name);
            parser->long_options[parser->long_count++] =
                (struct option){copy, has_value ? required_argument : no_argument, NULL, long_key};
            parser->spec_by_key[long_key] = spec;
        }
        name += length;
    }
}

static void add_options(struct parser *parser, const struct option_spec *table) {
    for (const struct option_spec *spec = table; spec && spec->names; spec++)
        add_option(parser, spec);
}

static int unknown_long_option(const struct parser *parser, const char *name) {
    struct suggestion suggestion = {.text = name};
    int prefix_matches = 0;
    for (int i = 0; i < parser->long_count; i++) {
        suggestion_consider(&suggestion, parser->long_names[i]);
        prefix_matches += strncmp(parser->long_names[i], name, strlen(name)) == 0;
    }

    const char *problem = prefix_matches > 1 ? "ambiguous" : "unknown";
    if (!suggestion.word) return usage_error(parser->subcommand, "%s option --%s", problem, name);
    return usage_error(parser->subcommand, "%s option --%s; did you mean --%s?", problem, name,
                       suggestion.word);
}

/* Explains a result of ':' or '?' from getopt_long. `argument` is the last one that it consumed. */
static int option_error(const struct parser *parser, int key, const char *argument) {
    char name[64];
    bool is_long = optopt == 0 || optopt >= KEY_FIRST_LONG;
    if (is_long)
        snprintf(name, sizeof name, "%.*s", (int)strcspn(argument, "="), argument);
    else
        snprintf(name, sizeof name, "-%c", optopt);

    if (key == ':') return usage_error(parser->subcommand, "%s needs a value", name);
    if (!is_long) return usage_error(parser->subcommand, "unknown option %s", name);
    if (optopt) return usage_error(parser->subcommand, "%s takes no value", name);
    return unknown_long_option(parser, name + strlen("--"));
}

/* Values and operands keep their addresses, which secrets_reveal depends on. */
static int scan_arguments(const struct parser *parser, int argc, char **argv, int *ret_operands) {
    int operands = 0;
    optind = 0;

    for (;;) {
        int index = 0;
        int key = getopt_long(argc, argv, parser->short_options, parser->long_options, &index);
        if (key == -1) break;
        if (key == ':' || key == '?') return option_error(parser, key, argv[optind - 1]);
        if (key == KEY_OPERAND) {
            argv[++operands] = optarg;
            continue;
        }

        char name[NAME_SIZE + 2];
        if (key >= KEY_FIRST_LONG)
            snprintf(name, sizeof name, "--%s", parser->long_options[index].name);
        else
            snprintf(name, sizeof name, "-%c", key);

        int code = store_option(parser->subcommand, parser->spec_by_key[key], name, optarg);
        if (code) return code;
    }

    while (optind < argc)
        argv[++operands] = argv[optind++];
    argv[operands + 1] = NULL;
    *ret_operands = operands;
    return 0;
}

/* --- URL and configuration --- */

char *display_url(const char *url) {
    if (strcmp(url, "file:") != 0) return url_redact(url);

    char directory[PATH_MAX];
    if (fs_default_lock_directory(directory, NULL) != PAWL_OK) return strdup("file:");

    char *expanded;
    return asprintf(&expanded, "file:%s", directory) < 0 ? NULL : expanded;
}

const char *reveal_url(const char *url) {
    const char *original = secrets_reveal(url);
    if (original != url && url != getenv("PAWL_URL") && strpbrk(original, "@="))
        log_verbose(NULL,
                    "a password in an argument is briefly visible in ps: put it into a profile "
                    "of pawl.conf(5), and use -u @profile");
    return original;
}

/* Selects the URL from -u, PAWL_URL, the configuration or the default, in that order. */
static int select_url(const struct subcommand *subcommand, struct common_options *common,
                      const char *option, struct config *config) {
    const char *environment = getenv("PAWL_URL");
    if (!option && environment && !*environment)
        return log_error(EXIT_FAILED, NULL,
                         "PAWL_URL is set but empty: set it to a URL, or unset it");

    const char *url = option ? option : environment;
    common->url_is_explicit = option != NULL;
    if (url && *url != '@') {
        common->url_source = option ? "-u" : "PAWL_URL";
        common->url = reveal_url(url);
        return config_read_defaults(config);
    }

    const char *profile = url ? url + 1 : NULL;
    if (profile && !*profile) return usage_error(subcommand, "expected a profile name after @");
    int code = config_read(profile, config);
    if (code) return code;

    common->url = config->url ? config->url : "file:";
    common->url_source = config->url ? config->file : "default";
    return 0;
}

/* Fills *common. The command line overrides the configuration. */
static int apply_options(const struct subcommand *subcommand, struct common_options *common,
                         const struct given_options *given) {
    /* This is static because *common points into it until the process exits. */
    static struct config config = CONFIG_INIT;

    if (given->log && !log_settings.json && strcmp(given->log, "text") != 0)
        return value_error(subcommand, "--log", given->log, "text or json");
    if (given->purpose && strcmp(given->purpose, "efficiency") != 0 &&
        strcmp(given->purpose, "correctness") != 0)
        return value_error(subcommand, "--for", given->purpose, "efficiency or correctness");

    if (subcommand->common & COMMON_URL) {
        int code = select_url(subcommand, common, given->url, &config);
        if (!code) code = read_piped_password(&common->url);
        if (code) return code;
    }

    if (!given->log && config.log_json >= 0) log_settings.json = config.log_json;
    if (config.ttl_ms) common->ttl_ms = config.ttl_ms;
    if (given->ttl_ms) common->ttl_ms = given->ttl_ms;
    common->label = given->label ? given->label : config.label;

    int for_correctness = config.for_correctness;
    if (given->purpose) for_correctness = strcmp(given->purpose, "correctness") == 0;
    common->for_correctness = for_correctness == 1;
    common->for_efficiency = for_correctness == 0;
    return 0;
}

static int check_operands(const struct subcommand *subcommand, char **argv, int count,
                          struct given_options *given) {
    if (count < subcommand->min_operands)
        return usage_error(subcommand, "%s is missing", subcommand->operands);
    if (subcommand->max_operands >= 0 && count > subcommand->max_operands)
        return usage_error(subcommand, "extra operand '%.200s'",
                           argv[subcommand->max_operands + 1]);

    if (subcommand->url_operand && count >= subcommand->url_operand) {
        if (given->url) return usage_error(subcommand, "the URL is given twice");
        given->url = argv[subcommand->url_operand];
    }
    return 0;
}

int parse_options(const struct subcommand *subcommand, int argc, char **argv,
                  struct common_options *common, int *ret_operands) {
    struct given_options given = {0};
    const struct option_spec general[] = {{"v verbose", OPT_ON, &log_settings.verbose},
                                          {"q quiet", OPT_ON, &log_settings.quiet},
                                          {"log", OPT_TEXT, &given.log},
                                          {"h help", OPT_ON, &given.help},
                                          {NULL}};
    const struct option_spec lock[] = {
        {"t ttl", OPT_DURATION, &given.ttl_ms, CONFIG_TTL_MIN_MS, CONFIG_TTL_MAX_MS},
        {"label", OPT_TEXT, &given.label},
        {"for", OPT_TEXT, &given.purpose},
        {NULL}};
    const struct option_spec url = {"u url", OPT_TEXT, &given.url};
    const struct option_spec json = {"json", OPT_ON, &common->json};
    const struct option_spec timeout = {"w wait timeout", OPT_DURATION, &common->timeout_ms, 1};

    /* '-' makes getopt_long return operands in order, '+' stops it at the first operand, and ':'
     * disables its own messages. */
    struct parser parser = {.subcommand = subcommand};
    strcpy(parser.short_options, subcommand->interleaved ? "-:" : "+:");
    add_options(&parser, subcommand->options);
    add_options(&parser, general);
    if (subcommand->common & COMMON_URL) add_option(&parser, &url);
    if (subcommand->common & COMMON_LOCK) add_options(&parser, lock);
    if (subcommand->common & COMMON_JSON) add_option(&parser, &json);
    if (subcommand->has_timeout) add_option(&parser, &timeout);

    int operands = 0;
    int code = scan_arguments(&parser, argc, argv, &operands);
    if (code) return code;

    log_settings.json = given.log && strcmp(given.log, "json") == 0;
    if (given.help) {
        fputs(subcommand->usage, stdout);
        return 0;
    }

    code = check_operands(subcommand, argv, operands, &given);
    if (!code) code = apply_options(subcommand, common, &given);
    if (ret_operands) *ret_operands = operands;
    return code ? code : PARSE_CONTINUE;
}
