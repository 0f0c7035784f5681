#include "base/holder_info.h"
#include "base/error.h"
#include "base/url.h"
#include "base/utf8.h"
#include "os/process.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define ENCODED_LABEL_MAX 200
#define SHOWN_LABEL_MAX 400 /* on etcd, the label of another program can have any length */
#define UNKNOWN_HOLDER "another program"

/* These characters are not percent-encoded, so that addresses stay short and readable. */
#define LABEL_LITERALS "-_.:/@"

static bool encode_label(const char *label, char ret[ENCODED_LABEL_MAX + 1]) {
    *ret = 0;
    return !label || url_escape(ret, ENCODED_LABEL_MAX + 1, label, strlen(label), LABEL_LITERALS);
}

int holder_info_check_label(const char *label, pawl_error *error) {
    char encoded[ENCODED_LABEL_MAX + 1];
    if (encode_label(label, encoded)) return PAWL_OK;
    return error_set(error, PAWL_EINVALID, NULL,
                     "the label is too long: the limit is %d bytes, and each byte other than "
                     "A-Z, a-z, 0-9 and " LABEL_LITERALS " counts as three; shorten it",
                     ENCODED_LABEL_MAX);
}

/* Appends key=value if it fits. A value over max_length is cut at a character boundary. */
static void append_field(char *text, size_t size, const char *key, const char *value,
                         size_t max_length) {
    size_t length = strnlen(value, max_length);
    while (length > 0 && utf8_is_continuation(value[length]))
        length--;

    size_t used = strlen(text);
    snprintf(text + used, size - used, "%s%s=", used ? "&" : "", key);
    if (length == 0 || !url_escape(text, size, value, length, "-_.")) text[used] = 0;
}

static void encode(const char *label, int64_t shown_pid, char *ret, size_t size) {
    char encoded_label[ENCODED_LABEL_MAX + 1];
    encode_label(label, encoded_label);
    size -= strlen("&label=") + strlen(encoded_label);

    char host[65];
    char pid[16];
    process_host_name(host, sizeof host);
    snprintf(pid, sizeof pid, "%d", (int)(shown_pid ? shown_pid : process_id()));

    *ret = 0;
    append_field(ret, size - strlen("&pid=") - strlen(pid), "host", host, 64);
    append_field(ret, size, "pid", pid, sizeof pid);

    char user[64];
    process_user_name(user, sizeof user);
    append_field(ret, size, "user", user, 32);
    append_field(ret, size, "command", process_name(), 32);

    if (*encoded_label) strcat(strcat(ret, "&label="), encoded_label);
}

void holder_info_encode(const char *label, int64_t pid, char ret[HOLDER_INFO_SIZE]) {
    encode(label, pid, ret, HOLDER_INFO_SIZE);
}

void holder_info_encode_marked(const char *mark, const char *label, int64_t pid,
                               char ret[HOLDER_INFO_SIZE]) {
    size_t n = strlen(strcpy(ret, mark));
    encode(label, pid, ret + n, HOLDER_INFO_SIZE - n);
}

void holder_info_parse(const char *text, struct holder_info *ret, pawl_entry *entry) {
    *ret = (struct holder_info){0};
    if (url_parse_params(text, &ret->params, &ret->n)) return;
    for (size_t i = 0; i < ret->n; i++) {
        const char *key = ret->params[i].key;
        const char *value = ret->params[i].value;
        if (strcmp(key, "host") == 0)
            entry->host = value;
        else if (strcmp(key, "pid") == 0)
            entry->pid = strtoll(value, NULL, 10);
        else if (strcmp(key, "user") == 0)
            entry->user = value;
        else if (strcmp(key, "command") == 0)
            entry->command = value;
        else if (strcmp(key, "label") == 0)
            entry->label = value;
        else if (strcmp(key, "detached") == 0)
            entry->detached = 1;
    }
}

void holder_info_free(struct holder_info *holder_info) {
    url_free_params(holder_info->params, holder_info->n);
}

void holder_info_format(const pawl_entry *entry, char *ret, size_t size) {
    /* Each known detail starts with a separator, and the first separator is skipped. */
    char pid[32] = "", origin[HOLDER_INFO_SIZE] = "", label[SHOWN_LABEL_MAX + 8] = "";
    if (entry->pid) snprintf(pid, sizeof pid, ", pid %lld", (long long)entry->pid);
    if (entry->user && entry->host)
        snprintf(origin, sizeof origin, ", %s@%s", entry->user, entry->host);
    else if (entry->user || entry->host)
        snprintf(origin, sizeof origin, ", %s", entry->user ? entry->user : entry->host);
    if (entry->label)
        snprintf(label, sizeof label, ", \"%.*s\"%s", SHOWN_LABEL_MAX, entry->label,
                 strlen(entry->label) > SHOWN_LABEL_MAX ? "..." : "");

    char details[sizeof pid + sizeof origin + sizeof label];
    snprintf(details, sizeof details, "%s%s%s", pid, origin, label);

    const char *ticket = entry->detached ? "a ticket from " : "";
    const char *unnamed = entry->pid ? "a program" : UNKNOWN_HOLDER;
    const char *command = entry->command && *entry->command ? entry->command : unnamed;
    if (*details)
        snprintf(ret, size, "%s%s (%s)", ticket, command, details + strlen(", "));
    else
        snprintf(ret, size, "%s%s", ticket, command);
}

void holder_info_describe(const char *text, char *ret, size_t size) {
    struct holder_info holder_info;
    pawl_entry entry = {.size = sizeof entry};
    holder_info_parse(text, &holder_info, &entry);
    if (!entry.command && !entry.pid) entry = (pawl_entry){0}; /* not written by pawl */
    entry.label = NULL; /* errors and fences have no room for it */
    holder_info_format(&entry, ret, size);
    utf8_replace_unprintable(ret);
    holder_info_free(&holder_info);
}

void holder_info_set_error(const char *text, pawl_error *error) {
    holder_info_describe(text, error->holder, sizeof error->holder);
    if (strcmp(error->holder, UNKNOWN_HOLDER) == 0) *error->holder = 0;
}
