#include "cli/common/open.h"
#include "base/list.h"
#include "base/password_pipe.h"
#include "base/url.h"
#include "cli/common/lock_name.h"
#include "cli/common/system.h"
#include "os/process.h"
#include <stdlib.h>
#include <string.h>

const char *backend_of_url(const char *url) {
    return pawl_url_backend(url);
}

void make_client_options(const struct common_options *common, pawl_options *ret) {
    *ret = (pawl_options)PAWL_OPTIONS_INIT;
    ret->ttl_ms = common->ttl_ms;
    ret->label = common->label;
    ret->for_correctness = common->for_correctness;
}

int reject_url_as_name(const char *name) {
    if (!strstr(name, "://") || !*backend_of_url(name)) return reject_secret("the name", name);

    /* The message omits the URL, which may contain a password. */
    return log_error(EXIT_FAILED, NULL, "cannot use a URL as the lock name; write -u URL NAME");
}

int open_client_with(const struct common_options *common, const pawl_options *options,
                     const char *name, pawl_client **ret) {
    pawl_error error = PAWL_ERROR_INIT;
    int code = name ? reject_url_as_name(name) : 0;
    if (name && !code) code = lock_name_check(common, name);
    if (code) return code;

    if (pawl_open(common->url, options, ret, &error)) return log_pawl_error(name, &error);
    if (log_settings.verbose) {
        char *url = display_url(common->url);
        log_verbose(name, "url %s (from %s)", url ? url : "?", common->url_source);
        free(url);
    }
    return 0;
}

int open_client(const struct common_options *common, const char *name, pawl_client **ret) {
    pawl_options options;
    make_client_options(common, &options);
    return open_client_with(common, &options, name, ret);
}

int release_ticket(pawl_client *client, const char *name, const char *ticket) {
    pawl_error error = PAWL_ERROR_INIT;
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    options.ticket = ticket;

    pawl_lock *lock;
    int code = pawl_acquire(client, name, &options, &lock, &error);
    if (!code) code = pawl_release(lock, DEFAULT_TIMEOUT_MS, &error);
    return code ? log_pawl_error(name, &error) : 0;
}

void describe_process(pid_t pid, const char *command, char *ret, size_t size) {
    char name[64] = "a program";
    char host[65], user[256];
    if (command)
        snprintf(name, sizeof name, "%s", fs_last_component(command));
    else
        system_process_name(pid, name, sizeof name);

    process_host_name(host, sizeof host);
    process_user_name(user, sizeof user);
    name[strcspn(name, "\n")] = 0;
    snprintf(ret, size, "%s (pid %d, %s%s%s)", name, (int)pid, user, *user ? "@" : "", host);
}

/* Entries live until the process exits, because a lock and its stores may name the same pipe. */
struct piped_url {
    LIST_LINK(piped_url) link;
    struct url *parsed;
    char *text;
};

static LIST_OF(piped_url) piped_urls;

static const char *find_piped_password(const char *file) {
    list_for_each (entry, &piped_urls, link) {
        const struct url *url = entry->parsed;
        if (url->password && strcmp(url_param(url, "password-file"), file) == 0)
            return url->password;
    }
    return NULL;
}

int read_piped_password(const char **url) {
    /* The library reports an invalid URL. */
    struct url *parsed = NULL;
    if (url_parse(*url, &parsed, NULL)) return 0;

    if (parsed->password || !password_needs_embedding(parsed)) {
        url_free(parsed);
        return 0;
    }

    struct piped_url *entry = calloc(1, sizeof *entry);
    if (!entry) {
        url_free(parsed);
        return log_error(EXIT_FAILED, NULL, "out of memory");
    }
    entry->parsed = parsed;
    list_prepend(&piped_urls, entry, link);

    pawl_error error = PAWL_ERROR_INIT;
    const char *password = find_piped_password(url_param(parsed, "password-file"));
    if (!password && password_attach(parsed, NULL, &error)) return log_pawl_error(NULL, &error);
    if (!password) password = parsed->password;
    if (!password) return 0; /* the scheme has no login */

    *url = entry->text = password_embed(parsed, password);
    return entry->text ? 0 : log_error(EXIT_FAILED, NULL, "out of memory");
}

/* Resolves a path, URL or @profile argument. *ret may point into *config, which the caller frees.
 */
static int resolve_store(const char *argument, struct config *config, const char **ret) {
    bool is_profile = *argument == '@';
    if (is_profile && reject_secret("the profile", argument)) return EXIT_FAILED;

    int code = is_profile ? config_read(argument + 1, config) : 0;
    if (code) return code;

    *ret = is_profile ? config->url : reveal_url(argument);
    code = read_piped_password(ret);
    if (code) config_free(config);
    return code;
}

int open_store(const char *argument, const char *name, int64_t wait_ms, pawl_store **ret) {
    pawl_error error = PAWL_ERROR_INIT;
    struct config config = CONFIG_INIT;
    const char *text;
    int code = reject_secret("the name", name);
    if (!code) code = resolve_store(argument, &config, &text);
    if (code) return code;

    /* An error would print the path of a directory, and this one has a password in it. */
    if (!pawl_store_is_url(text)) code = reject_secret("the store", argument);
    if (!code && pawl_store_open(text, wait_ms, ret, &error)) code = log_pawl_error(name, &error);
    config_free(&config);
    return code;
}
