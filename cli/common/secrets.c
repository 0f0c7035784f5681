#include "cli/common/secrets.h"
#include "base/list.h"
#include "base/redact.h"
#include "base/ticket.h"
#include "base/url.h"
#include "cli/common/system.h"
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Entries live until the process exits. */
struct secret {
    LIST_LINK(secret) link;
    const char *redacted;
    char original[];
};

static LIST_OF(secret) secrets;

/* Saves `text` as the original of `redacted`, then overwrites it. */
static bool save_and_overwrite(char *text, const char *redacted) {
    size_t length = strlen(text);
    struct secret *secret = malloc(sizeof *secret + length + 1);
    if (!secret) return false;

    memcpy(secret->original, text, length + 1);
    secret->redacted = redacted;
    list_prepend(&secrets, secret, link);

    memset(text, 0, length);
    memcpy(text, redacted, strnlen(redacted, length));
    return true;
}

static bool hide_environment(void) {
    char *url = getenv("PAWL_URL");
    if (!url || !*url || *url == '@' || !system_shows_environment()) return true;

    char *redacted = url_redact(url);
    bool ok = redacted != NULL;

    if (ok && strcmp(redacted, url) != 0)
        ok = system_set_variable("PAWL_URL", redacted) &&
             save_and_overwrite(url, getenv("PAWL_URL"));
    free(redacted);
    return ok;
}

void secrets_execvp(char **command) {
    for (char **word = command; *word; word++)
        *word = (char *)secrets_reveal(*word);

    const char *url = getenv("PAWL_URL");
    if (url && !system_set_variable("PAWL_URL", secrets_reveal(url))) return;
    execvp(command[0], command);
}

/* Returns the length of a leading "--option=", "-u" or "-nu". */
static int option_length(const char *argument) {
    if (*argument != '-') return 0;

    const char *last = strchr(argument, argument[1] == '-' ? '=' : 'u');
    int length = last ? (int)(last - argument) + 1 : 0;
    return strcspn(argument, ":/") < (size_t)length ? 0 : length;
}

static bool hide_argument(char **argument) {
    char *original = *argument;
    int length = option_length(original);
    const char *value = original + length;
    bool is_ticket = ticket_starts(value);
    if (!is_ticket && !redact_is_connection_string(value)) return true;

    char *redacted = is_ticket ? strdup(REDACTED) : url_redact(value);
    bool ok = redacted != NULL;
    if (ok && strcmp(redacted, value) != 0)
        ok = asprintf(argument, "%.*s%s", length, original, redacted) >= 0 &&
             save_and_overwrite(original, *argument);
    free(redacted);
    return ok;
}

bool secrets_hide(int argc, char **argv) {
    for (int i = 1; i < argc; i++)
        if (!hide_argument(&argv[i])) return false;
    return hide_environment();
}

const char *secrets_reveal(const char *text) {
    list_for_each (secret, &secrets, link) {
        /* A prefix such as "--url=" is the same in both versions. */
        size_t offset = (uintptr_t)text - (uintptr_t)secret->redacted;
        if (offset < strlen(secret->redacted) &&
            !strncmp(secret->redacted, secret->original, offset))
            return secret->original + offset;
    }
    return text;
}

bool secrets_hidden_in(const char *text) {
    return secrets_reveal(text) != text;
}
