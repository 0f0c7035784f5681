/* Fuzzes the URL parser. Every rejection must have a message, and no output may show a password. */
#include "base/url.h"
#include "tests/c/fuzz/fuzz.h"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define MARKER "S3CRET"

static void must_hide_marker(const char *text) {
    char *shown = url_redact(text);
    MUST(shown && !strstr(shown, MARKER));
    free(shown);

    struct url *url = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    if (url_parse(text, &url, &error) == PAWL_OK) {
        for (size_t i = 0; i < url->n_hosts; i++)
            MUST(!strstr(url->hosts[i].host, MARKER));
        url_reject_unknown_params(url, &error);
    }

    MUST(!strstr(error.message, MARKER));
    url_free(url);
}

/* Builds an unescaped password from the input. Its alphabet cannot spell a real parameter such as
 * "&host=", which no parser could distinguish from the end of the password. */
static void check_as_password(const uint8_t *data, size_t size) {
    static const char alphabet[] = "@/#?,:;&=%[]'\"\\ \n*+-.a14";
    static const char *const forms[][2] = {
        {"redis://:", "@h"},
        {"redis://", "@h:1/0"},
        {"redlock://u:", "@a,b,c?prefix=x@y"},
        {"postgresql://u:", "@[::1]/d"},
        {"etcd:/u:", "@h"},
        {"redis://h:1,password=", ",ssl=true"},
        {"postgresql://h/d?password=", "&user=u"},
        {"postgresql:host=h password=", " port=1"},
    };
    char password[16 * sizeof MARKER + 1] = "";
    char *end = password;

    for (size_t i = size > 16 ? size - 16 : 0; i < size; i++) {
        if (data[i] % 4 == 0)
            end = stpcpy(end, MARKER);
        else
            *end++ = alphabet[data[i] % (sizeof alphabet - 1)];
    }

    for (size_t i = 0; i < sizeof forms / sizeof *forms; i++) {
        char text[256];
        /* In "redis://a:b@h", "a" is a user name. */
        if (strcmp(forms[i][0], "redis://") == 0 && strchr(password, ':')) continue;
        snprintf(text, sizeof text, "%s%s%s", forms[i][0], password, forms[i][1]);
        must_hide_marker(text);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    char *text = malloc(size + 1);
    struct url *url = NULL;
    pawl_error error = PAWL_ERROR_INIT;

    if (!text) return 0;
    memcpy(text, data, size);
    text[size] = 0;
    if (url_parse(text, &url, &error) == PAWL_OK) {
        MUST(url->scheme && *url->scheme && url->rest && url->path && url->redacted);
        if (url->password && *url->password) MUST(strstr(url->redacted, "***"));
        for (size_t i = 0; i < url->n_hosts; i++)
            MUST(url->hosts[i].port >= 0 && url->hosts[i].port < 65536);
        if (url_reject_unknown_params(url, &error) != PAWL_OK)
            MUST(url->n_params > 0 && error.message[0]);
        const char *password = url_param(url, "password");
        if (password && *password) MUST(strstr(url->redacted, "***"));
        /* If the redacted URL parses, it must have the same scheme. */
        struct url *reparsed = NULL;
        if (url_parse(url->redacted, &reparsed, NULL) == PAWL_OK)
            MUST(strcmp(reparsed->scheme, url->scheme) == 0);
        url_free(reparsed);
    } else {
        MUST(error.code == PAWL_EINVALID && error.message[0]);
    }

    url_free(url);
    free(text);
    check_as_password(data, size);
    return 0;
}
