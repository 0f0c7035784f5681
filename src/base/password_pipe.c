#include "base/password_pipe.h"
#include "os/fs.h"
#include <stdio.h>
#include <stdlib.h>

bool password_needs_embedding(const struct url *url) {
    /* Search the parameters directly. url_param would mark one as read, and so write to a URL that
     * threads share. */
    for (size_t i = 0; url->authority && i < url->n_params; i++)
        if (strcmp(url->params[i].key, "password-file") == 0)
            return fs_is_stream(url->params[i].value);
    return false;
}

/* `query` starts at the '?'. */
static void append_other_params(const struct url *url, const char *query, char *text) {
    const char *separator = "?";
    for (size_t i = 0; i < url->n_params; i++) {
        size_t length = strcspn(++query, "&");
        if (strcmp(url->params[i].key, "password-file") != 0) {
            strcat(text, separator);
            strncat(text, query, length);
            separator = "&";
        }
        query += length;
    }
}

char *password_embed(const struct url *url, const char *password) {
    size_t size = strlen(url->scheme) + strlen(url->rest) + 3 * strlen(password) + sizeof "::@";
    char *text = malloc(size);
    if (!text) return NULL;

    const char *user = url->rest + strlen("//");
    const char *at_sign = memchr(user, '@', strcspn(user, "/?"));
    const char *hosts = at_sign ? at_sign + 1 : user;
    const char *query = strchr(hosts, '?');

    snprintf(text, size, "%s://%.*s:", url->scheme, at_sign ? (int)(at_sign - user) : 0, user);
    url_escape(text, size, password, strlen(password), "");
    strcat(text, "@");
    strncat(text, hosts, (size_t)(query - hosts));
    append_other_params(url, query, text);
    return text;
}
