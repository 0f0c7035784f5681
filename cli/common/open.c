/* open.c: from the common options to a client of the library. */
#include "cli/cmd/doctor.h"
#include "cli/common/lock_name.h"
#include <stdlib.h>
#include <string.h>

void make_client_options(const struct common_options *common, pawl_options *ret) {
    *ret = (pawl_options)PAWL_OPTIONS_INIT;
    ret->ttl_ms = common->ttl_ms;
    ret->label = common->label;
    ret->for_correctness = common->for_correctness;
}

int reject_url_as_name(const char *name) {
    if (!strstr(name, "://") || !*setup_scheme(name)) return reject_secret("the name", name);
    /* no password */
    return log_error(EXIT_FAILED, NULL, "a URL stands in the place of the name: write -u URL NAME");
}

int open_client_with(const struct common_options *common, const pawl_options *options,
                     const char *name, pawl_client **ret) {
    pawl_error error = PAWL_ERROR_INIT;
    int code = name ? reject_url_as_name(name) : 0;
    if (name && !code) code = lock_name_check(common, name);
    if (code) return code;
    if (pawl_open(common->url, options, ret, &error)) return log_pawl_error(name, &error);
    if (log_settings.verbose) {
        char *shown = display_url(common->url);
        log_verbose(name, "url %s (from %s)", shown ? shown : "?", common->url_source);
        free(shown);
    }
    return 0;
}

int open_client(const struct common_options *common, const char *name, pawl_client **ret) {
    pawl_options options;
    make_client_options(common, &options);
    return open_client_with(common, &options, name, ret);
}
