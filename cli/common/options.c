/* options.c: the parser, and what follows from the common options: configuration, URL, secrets out
 * of sight. */
#include "cli/common/options.h"
#include "base/redact.h"
#include "base/url.h"
#include "cli/common/config.h"
#include "cli/common/secrets.h"
#include <inttypes.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* What the common options point at while parsing; what was not given is filled from the
 * configuration. */
struct given {
    const char *url, *label, *purpose, *log;
    int64_t ttl_ms;
    bool json, help;
};

struct parser {
    const struct subcommand *subcommand;
    const struct option_spec *tables[5]; /* the verb's own first */
    int n_tables;
};

static int bad(const struct subcommand *subcommand, const char *what) {
    return log_error(EXIT_FAILED, NULL, "%s: %s (try: pawl %s --help)", subcommand->name, what,
                     subcommand->name);
}

/* --- one option --- */

/* Is `text` of this length one of the space separated names? */
static bool has_name(const char *names, const char *text, size_t length) {
    for (const char *at = names; *at;) {
        size_t n = strcspn(at, " ");
        if (n == length && strncmp(at, text, n) == 0) return true;
        at += n + (at[n] == ' ');
    }
    return false;
}

static const struct option_spec *find_row(const struct parser *parser, const char *text,
                                          size_t length) {
    for (int i = 0; i < parser->n_tables; i++)
        for (const struct option_spec *row = parser->tables[i]; row && row->names; row++)
            if (has_name(row->names, text, length)) return row;
    return NULL;
}

static int unknown_option(const struct parser *parser, const char *text, size_t length) {
    char word[64], what[160];
    snprintf(word, sizeof word, "%.*s", (int)length, text);
    struct suggestion nearest = {.text = word};
    char candidates[64][32];
    size_t n = 0;
    for (int i = 0; i < parser->n_tables; i++)
        for (const struct option_spec *row = parser->tables[i]; row && row->names; row++)
            for (const char *at = row->names; *at && n < 64;) {
                size_t m = strcspn(at, " ");
                if (m > 1) {
                    snprintf(candidates[n], sizeof candidates[n], "%.*s", (int)m, at);
                    suggestion_consider(&nearest, candidates[n++]);
                }
                at += m + (at[m] == ' ');
            }
    const char *dashes = length > 1 ? "--" : "-";
    if (nearest.word)
        snprintf(what, sizeof what, "unknown option %s%s; did you mean --%s?", dashes, word,
                 nearest.word);
    else
        snprintf(what, sizeof what, "unknown option %s%s", dashes, word);
    return bad(parser->subcommand, what);
}

static int bad_value(const struct subcommand *subcommand, const char *name, const char *value,
                     const char *must) {
    char what[320];
    snprintf(what, sizeof what, "%s '%.80s': must be %s", name, value, must);
    return bad(subcommand, what);
}

static int store_duration(const struct subcommand *subcommand, const struct option_spec *row,
                          const char *name, const char *value) {
    int64_t ms;
    char low[24], high[24], must[128];
    format_duration_option(row->min, low, sizeof low);
    format_duration_option(row->max, high, sizeof high);
    if (!parse_duration(value, &ms)) {
        snprintf(must, sizeof must,
                 "a duration of %s at most, as in 250ms, 15s, 2m, 1h, or seconds",
                 row->max ? high : "10 years");
        return bad_value(subcommand, name, value, must);
    }
    if (ms < row->min || (row->max && ms > row->max)) {
        snprintf(must, sizeof must, row->max ? "from %s to %s" : "%s or more", low, high);
        return bad_value(subcommand, name, value, must);
    }
    *(int64_t *)row->target = ms;
    return -1;
}

static int store_number(const struct subcommand *subcommand, const struct option_spec *row,
                        const char *name, const char *value) {
    char *end, must[64];
    size_t digits = strspn(value, "0123456789");
    long long n = strtoll(value, &end, 10);
    if (digits == 0 || digits > 18 || *end || n < row->min || n > row->max) {
        snprintf(must, sizeof must, "a number from %" PRId64 " to %" PRId64, row->min, row->max);
        return bad_value(subcommand, name, value, must);
    }
    *(int64_t *)row->target = n;
    return -1;
}

static int store_in_list(const struct subcommand *subcommand, struct option_list *list,
                         const char *name, const char *value) {
    if (list->count == OPTION_LIST_MAX)
        return log_error(EXIT_FAILED, NULL, "%s: %s can be given at most %d times",
                         subcommand->name, name, OPTION_LIST_MAX);
    list->values[list->count++] = value;
    return -1;
}

int reject_secret(const char *what, const char *argument) {
    if (!secrets_hidden_in(argument)) return 0;
    return log_error(EXIT_FAILED, NULL,
                     "%s '%s' looks like a connection string with a password; check the order of "
                     "the arguments",
                     what, argument);
}

/* URLs are revealed where they are used, and descriptions stay redacted. Any other
 * value names something, and its redacted form would name something else. */
static bool may_contain_secret(const struct option_spec *row) {
    static const char *const names[] = {"url", "seal", "label", "by", "why"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (has_name(row->names, names[i], strlen(names[i]))) return true;
    return false;
}

static int store(const struct subcommand *subcommand, const struct option_spec *row,
                 const char *name, const char *value) {
    if (value && !may_contain_secret(row) && reject_secret(name, value)) return EXIT_FAILED;

    switch (row->kind) {
    case OPT_ON:
        *(bool *)row->target = true;
        break;
    case OPT_OFF:
        *(bool *)row->target = false;
        break;
    case OPT_TEXT:
        *(const char **)row->target = value;
        break;
    case OPT_ONCE:
        if (*(const char **)row->target)
            return log_error(EXIT_FAILED, NULL, "%s: %s can be given only once", subcommand->name,
                             name);
        *(const char **)row->target = value;
        break;
    case OPT_LIST:
        return store_in_list(subcommand, row->target, name, value);
    case OPT_DURATION:
        return store_duration(subcommand, row, name, value);
    case OPT_NUMBER:
        return store_number(subcommand, row, name, value);
    case OPT_EXIT_CODE:
        if (!parse_exit_code(value, row->target))
            return bad_value(subcommand, name, value, "an exit code from 0 to 255");
    }
    return -1;
}

static bool takes_value(const struct option_spec *row) {
    return row->kind != OPT_ON && row->kind != OPT_OFF;
}

static int missing_value(const struct subcommand *subcommand, const char *name) {
    char what[96];
    snprintf(what, sizeof what, "%s needs a value", name);
    return bad(subcommand, what);
}

static int parse_long(const struct parser *parser, char **argv, int argc, int *at) {
    const char *text = argv[*at] + 2, *equals = strchr(text, '=');
    size_t length = equals ? (size_t)(equals - text) : strlen(text);
    char name[64], what[96];
    const struct option_spec *row = length > 1 ? find_row(parser, text, length) : NULL;
    if (!row) return unknown_option(parser, text, length);
    snprintf(name, sizeof name, "--%.*s", (int)length, text);
    if (!takes_value(row)) {
        if (!equals) return store(parser->subcommand, row, name, NULL);
        snprintf(what, sizeof what, "%s takes no value", name);
        return bad(parser->subcommand, what);
    }
    const char *value = equals ? equals + 1 : *at + 1 < argc ? argv[++*at] : NULL;
    return value ? store(parser->subcommand, row, name, value)
                 : missing_value(parser->subcommand, name);
}

/* "-nv", "-t5s", "-t 5s". */
static int parse_short(const struct parser *parser, char **argv, int argc, int *at) {
    int code = -1;
    for (const char *p = argv[*at] + 1; *p && code < 0; p++) {
        const char name[] = {'-', *p, 0};
        const struct option_spec *row = find_row(parser, p, 1);
        if (!row) return unknown_option(parser, p, 1);
        if (!takes_value(row)) {
            code = store(parser->subcommand, row, name, NULL);
            continue;
        }
        const char *value = p[1] ? p + 1 : *at + 1 < argc ? argv[++*at] : NULL;
        return value ? store(parser->subcommand, row, name, value)
                     : missing_value(parser->subcommand, name);
    }
    return code;
}

static int parse_all(const struct parser *parser, int argc, char **argv, int *ret_operands) {
    int n = 0;
    bool more = true; /* options may still come */
    for (int i = 1; i < argc; i++) {
        if (more && strcmp(argv[i], "--") == 0 && (n == 0 || parser->subcommand->interleaved)) {
            more = false;
        } else if (more && argv[i][0] == '-' && argv[i][1]) {
            int code = argv[i][1] == '-' ? parse_long(parser, argv, argc, &i)
                                         : parse_short(parser, argv, argc, &i);
            if (code >= 0) return code;
        } else {
            argv[++n] = argv[i];
            more = more && parser->subcommand->interleaved;
        }
    }
    argv[n + 1] = n + 1 < argc ? NULL : argv[n + 1];
    *ret_operands = n;
    return -1;
}

/* --- what follows --- */

/* "file:" with the directory that it stands for; NULL: out of memory. */
static char *shown_default(void) {
    char *shown;
    const struct passwd *entry = geteuid() == 0 ? NULL : getpwuid(geteuid());
    if (geteuid() == 0) return strdup("file:/var/lib/pawl");
    if (!entry) return strdup("file:");
    return asprintf(&shown, "file:%s/.local/state/pawl", entry->pw_dir) < 0 ? NULL : shown;
}

char *display_url(const char *url) {
    return strcmp(url, "file:") == 0 ? shown_default() : redact_url(url);
}

int reveal_url(const char *url, const char **ret) {
    *ret = secrets_reveal(url);

    /* An outer pawl passes PAWL_URL on in redacted form. */
    char *redacted = redact_url(*ret);
    bool already_redacted = redacted && strcmp(redacted, *ret) == 0 && redact_finds_secret(*ret);
    free(redacted);
    if (already_redacted)
        return log_error(EXIT_FAILED, NULL,
                         "url %s: its password was kept from this process; use a profile of "
                         "pawl.conf(5)",
                         url);

    if (*ret != url && url != getenv("PAWL_URL"))
        log_verbose(NULL,
                    "a password in an argument is briefly visible in ps: put it into a profile "
                    "of pawl.conf(5), and use -u @profile");
    return 0;
}

static int settle_url(const struct subcommand *subcommand, struct common_options *common,
                      const char *option, struct config *config) {
    const char *environment = getenv("PAWL_URL");
    if (!option && environment && !*environment)
        return log_error(EXIT_FAILED, NULL,
                         "PAWL_URL is set but empty: set it to a URL, or unset it");
    common->url_is_explicit = option != NULL;
    common->url = option ? option : environment;
    common->url_source = option ? "-u" : "PAWL_URL";
    const char *profile = common->url && *common->url == '@' ? common->url + 1 : NULL;
    if (profile && !*profile) return bad(subcommand, "a profile is @NAME");
    int code = common->url && !profile ? reveal_url(common->url, &common->url) : 0;
    if (!code) code = config_read(profile, config);
    if (code) return code;
    if (common->url && !profile) return -1;
    common->url = config->url ? config->url : "file:";
    common->url_source = config->url ? config->file : "default";
    return -1;
}

/* Config and options into *common. */
static int settle(const struct subcommand *subcommand, struct common_options *common,
                  const struct given *given) {
    static struct config config = CONFIG_INIT; /* *common points into it until the process ends */
    if (given->log && !log_settings.json && strcmp(given->log, "text") != 0)
        return bad_value(subcommand, "--log", given->log, "text or json");
    if (given->purpose && strcmp(given->purpose, "efficiency") != 0 &&
        strcmp(given->purpose, "correctness") != 0)
        return bad_value(subcommand, "--for", given->purpose, "efficiency or correctness");
    if (subcommand->common & COMMON_URL) {
        int code = settle_url(subcommand, common, given->url, &config);
        if (code >= 0) return code;
    }
    if (!given->log && config.log_json >= 0) log_settings.json = config.log_json;
    if (given->ttl_ms || config.ttl_ms)
        common->ttl_ms = given->ttl_ms ? given->ttl_ms : config.ttl_ms;
    common->label = given->label ? given->label : config.label;
    common->for_correctness =
        given->purpose ? strcmp(given->purpose, "correctness") == 0 : config.for_correctness > 0;
    common->for_efficiency =
        given->purpose ? !common->for_correctness : config.for_correctness == 0;
    common->json = given->json;
    return -1;
}

static int check_operands(const struct subcommand *subcommand, char **argv, int n) {
    char what[320];
    if (n < subcommand->min_operands) {
        snprintf(what, sizeof what, "%s is missing", subcommand->operands);
        return bad(subcommand, what);
    }
    if (subcommand->max_operands < 0 || n <= subcommand->max_operands) return -1;
    snprintf(what, sizeof what, "one operand too many: '%.200s'",
             argv[subcommand->max_operands + 1]);
    return bad(subcommand, what);
}

int parse_options(const struct subcommand *subcommand, int argc, char **argv,
                  struct common_options *common, int *ret_operands) {
    struct given given = {0};
    int n = 0;
    const struct option_spec every[] = {{"v verbose", OPT_ON, &log_settings.verbose},
                                        {"q quiet", OPT_ON, &log_settings.quiet},
                                        {"log", OPT_TEXT, &given.log},
                                        {"h help", OPT_ON, &given.help},
                                        {NULL}};
    const struct option_spec url[] = {{"u url", OPT_TEXT, &given.url}, {NULL}};
    const struct option_spec lock[] = {{"t ttl", OPT_DURATION, &given.ttl_ms, 100, 86400000},
                                       {"label", OPT_TEXT, &given.label},
                                       {"for", OPT_TEXT, &given.purpose},
                                       {NULL}};
    const struct option_spec json[] = {{"json", OPT_ON, &given.json}, {NULL}};
    struct parser parser = {.subcommand = subcommand};
    parser.tables[parser.n_tables++] = subcommand->options;
    parser.tables[parser.n_tables++] = every;
    if (subcommand->common & COMMON_URL) parser.tables[parser.n_tables++] = url;
    if (subcommand->common & COMMON_LOCK) parser.tables[parser.n_tables++] = lock;
    if (subcommand->common & COMMON_JSON) parser.tables[parser.n_tables++] = json;
    int code = parse_all(&parser, argc, argv, &n);
    log_settings.json = given.log && strcmp(given.log, "json") == 0;
    if (code < 0 && given.help) {
        fputs(subcommand->usage, stdout);
        return 0;
    }
    if (code < 0) code = check_operands(subcommand, argv, n);
    if (code < 0 && subcommand->url_operand && n >= subcommand->url_operand) {
        if (given.url) return bad(subcommand, "the URL is given twice");
        given.url = argv[subcommand->url_operand];
    }
    if (code < 0) code = settle(subcommand, common, &given);
    if (code < 0) *ret_operands = n;
    return code;
}
