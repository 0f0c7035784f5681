#include "base/holder_info.h"
#include "base/url.h"
#include "base/utf8.h"
#include <errno.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* Appends key=value. Truncates the value at a character boundary if it does not fit. */
static void append_field(char *text, const char *key, const char *value, size_t max_length) {
    size_t used = strlen(text);
    size_t length = value ? strnlen(value, max_length) : 0;
    if (snprintf(text + used, HOLDER_INFO_SIZE - used, "%s%s=", used ? "&" : "", key) <
        (int)(HOLDER_INFO_SIZE - used)) {
        for (; length > 0; length--) {
            if (utf8_is_continuation(value[length])) continue;
            if (url_escape(text, HOLDER_INFO_SIZE, value, length, "-_.")) return;
        }
    }
    text[used] = 0;
}

void holder_info_encode(const char *label, int64_t shown_pid, char ret[HOLDER_INFO_SIZE]) {
    char host[65] = "";
    char pid[16];
    char buffer[1024];
    struct passwd entry;
    struct passwd *found = NULL;
    *ret = 0;
    gethostname(host, sizeof host - 1);
    snprintf(pid, sizeof pid, "%d", (int)(shown_pid ? shown_pid : getpid()));
    append_field(ret, "host", host, 64);
    append_field(ret, "pid", pid, 16);
    if (getpwuid_r(geteuid(), &entry, buffer, sizeof buffer, &found) == 0 && found)
        append_field(ret, "user", found->pw_name, 32);
    append_field(ret, "command", program_invocation_short_name, 32);
    append_field(ret, "label", label, 64);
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
    }
}

void holder_info_free(struct holder_info *holder_info) {
    url_free_params(holder_info->params, holder_info->n);
}

/* Holder info comes from other clients, so it must not be able to control a terminal. */
static void replace_unprintable(char *text) {
    for (uint32_t code; *text;) {
        size_t n = utf8_next(text, &code);
        if (!utf8_is_printable(code)) memset(text, '?', n);
        text += n;
    }
}

void holder_info_describe(const char *text, char *ret, size_t size) {
    struct holder_info holder_info;
    pawl_entry entry = {.size = sizeof entry};
    holder_info_parse(text, &holder_info, &entry);
    if (!entry.command && !entry.pid)
        snprintf(ret, size, "another program");
    else
        snprintf(ret, size, "%s (pid %lld, %s%s%s)", entry.command ? entry.command : "a program",
                 (long long)entry.pid, entry.user ? entry.user : "", entry.user ? "@" : "",
                 entry.host ? entry.host : "?");
    replace_unprintable(ret);
    holder_info_free(&holder_info);
}
