/* Tests of parsing, escaping and redacting URLs. */
#include "base/redact.h"
#include "base/url.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <cmocka.h>

static struct url *must_parse(const char *text) {
    struct url *url = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    if (url_parse(text, &url, &error) != PAWL_OK) fail_msg("%s: %s", text, error.message);
    return url;
}

static void assert_rejected(const char *text, const char *expected) {
    struct url *url = NULL;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(url_parse(text, &url, &error), PAWL_EINVALID);
    assert_int_equal(error.code, PAWL_EINVALID);
    assert_null(url);
    if (!strstr(error.message, expected))
        fail_msg("%s: '%s' does not contain '%s'", text, error.message, expected);
}

static void test_file_urls_have_a_path_and_no_host(void **data) {
    (void)data;
    static const struct {
        const char *text;
        const char *path;
    } forms[] = {
        {"file:", ""},           {"file:/srv/locks", "/srv/locks"}, {"file:locks", "locks"},
        {"file:a%20b", "a b"},   {"file:/a,b@c:d", "/a,b@c:d"},     {"file:///srv", "srv"},
        {"file:/x?mode=0", "/x"}};

    for (size_t i = 0; i < sizeof forms / sizeof *forms; i++) {
        struct url *url = must_parse(forms[i].text);
        assert_string_equal(url->scheme, "file");
        assert_string_equal(url->path, forms[i].path);
        assert_string_equal(url->rest, forms[i].text + 5);
        assert_int_equal(url->authority, strstr(forms[i].text, "//") != NULL);
        assert_int_equal(url->n_hosts, 0);
        assert_null(url->user);
        url_free(url);
    }
}

static void test_credentials_hosts_and_ports_are_parsed(void **data) {
    (void)data;
    struct url *url = must_parse(
        "redis+sentinel://ana:s%40cret@h1:26379,[::1]:7000,h3/mymaster/2?prefix=a%3Ab:&ttl=5s");
    assert_string_equal(url->scheme, "redis+sentinel");
    assert_string_equal(url->user, "ana");
    assert_string_equal(url->password, "s@cret");
    assert_int_equal(url->n_hosts, 3);
    assert_string_equal(url->hosts[0].host, "h1");
    assert_int_equal(url->hosts[0].port, 26379);
    assert_string_equal(url->hosts[1].host, "::1");
    assert_int_equal(url->hosts[1].port, 7000);
    assert_string_equal(url->hosts[2].host, "h3");
    assert_int_equal(url->hosts[2].port, 0);
    assert_string_equal(url->path, "mymaster/2");
    assert_string_equal(url_param(url, "prefix"), "a:b:");
    assert_null(url_param(url, "Prefix"));
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(url_reject_unknown_params(url, &error), PAWL_EINVALID);
    assert_non_null(strstr(error.message, "'ttl'"));
    assert_string_equal(url_param(url, "ttl"), "5s");
    assert_int_equal(url_reject_unknown_params(url, &error), PAWL_OK);
    url_free(url);

    url = must_parse("redis://:pw@[fe80::1]/0");
    assert_null(url->user);
    assert_string_equal(url->password, "pw");
    assert_string_equal(url->hosts[0].host, "fe80::1");
    assert_int_equal(url->hosts[0].port, 0);
    url_free(url);

    url = must_parse("redis://u:@h");
    assert_string_equal(url->password, "");
    url_free(url);

    url = must_parse("etcd://h:65535");
    assert_int_equal(url->hosts[0].port, 65535);
    assert_string_equal(url->path, "");
    url_free(url);
}

static void test_parameters_are_decoded(void **data) {
    (void)data;
    struct url *url = must_parse("mem:?a&b=&c=%3d%26&d=x=y&");
    assert_int_equal(url->n_params, 4);
    assert_string_equal(url_param(url, "a"), "");
    assert_string_equal(url_param(url, "b"), "");
    assert_string_equal(url_param(url, "c"), "=&");
    assert_string_equal(url_param(url, "d"), "x=y");
    assert_int_equal(url_reject_unknown_params(url, NULL), PAWL_OK);
    url_free(url);
}

static void test_malformed_urls_are_rejected(void **data) {
    (void)data;
    assert_rejected("", "no scheme");
    assert_rejected("nightly", "no scheme");
    assert_rejected("/srv/locks", "no scheme");
    assert_rejected(":x", "no scheme");
    assert_rejected("1file:x", "no scheme");
    assert_rejected("10.0.0.5:6379", "no scheme");
    assert_rejected("re dis://h", "no scheme");
    assert_rejected("redis://h:0", "port");
    assert_rejected("redis://h:65536", "port");
    assert_rejected("redis://h:", "port");
    assert_rejected("redis://h:6379x", "port");
    assert_rejected("redis://h:+1", "port");
    assert_rejected("redis://h: 1", "port");
    assert_rejected("redis://h:123456789012345678901", "port");
    assert_rejected("redis://[::1", "']'");
    assert_rejected("redis://[::1]x", "after ']'");
    assert_rejected("redlock://a,,c", "host 2 of the list is empty");
    assert_rejected("redlock://,b,c", "host 1 of the list is empty");
    assert_rejected("etcd://a,b,", "host 3 of the list is empty");
    assert_rejected("redis+sentinel://u:p@a,:26379/m", "host 2 of the list is empty");
    assert_rejected("redis://h%zz", "%XX");
    assert_rejected("redis://h%0", "%XX");
    assert_rejected("redis://h%00", "%XX");
    assert_rejected("file:/a%2", "%XX in the path");
    assert_rejected("redis://a%:b@h", "%XX in the user");
    assert_rejected("redis://a:b%@h", "%XX in the user");
    assert_rejected("redis://:p@w@h",
                    "invalid URL: character 11 is an unescaped '@' in the user or "
                    "password; write it as %40");
    assert_rejected("redis://ana:p#w@h/1",
                    "character 14 is an unescaped '#' in the user or password; write it as %23");
    assert_rejected("redis://:p/w@h/1",
                    "character 11 is an unescaped '/' in the user or password; write it as %2F");
    assert_rejected("redis://:p?w@h/1",
                    "character 11 is an unescaped '?' in the user or password; write it as %3F");
    assert_rejected("postgresql://ana:p@w@h/db", "unescaped '@'");
    assert_rejected("mem:?=x", "key=value");
    assert_rejected("mem:?a=1&&b=2", "key=value");
    assert_rejected("mem:?a=%", "key=value");
    assert_rejected("postgresql:///db?host=a:1&host=b:2", "postgresql://HOST1:PORT,HOST2:PORT");
    assert_rejected("mem:?a=1&a=2", "'a' is given twice");
    assert_rejected("mem:?a=1&%61=2", "'a' is given twice");
}

/* `character` is the position at which the last credentials start. With 0, only redaction is
 * checked. */
static void test_per_host_credentials_are_rejected(void **data) {
    (void)data;
    static const struct {
        const char *text;
        int character;
    } rows[] = {{"redlock://a:6379,u:SECRET@b,c", 18},
                {"redlock://a,u:SECRET@b,c", 13},
                {"redlock://a,b,u:SECRET@c", 15},
                {"redlock://a:1,b:2,c:3,u:SECRET@d", 23},
                {"redlock://a:1,b:2,c:3,u:SECRET@", 23},
                {"redlock://a,b,:SECRET@c", 15},
                {"redlock://a,:SECRET@b:6379,c", 13},
                {"redlock://a:6379,SECRET@b,c", 18},
                {"redlock://a,SECRET@b,c", 13},
                {"redlock://a,SECRET%40x@b,c", 13},
                {"redlock://a:6379,b:6379,u@c:6379", 25},
                {"redlock://u@a,u@b,c", 15},
                {"redlock://u:SECRET@a,u:SECRET@b,u:SECRET@c", 33},
                {"redlock://u:SECRET@a,v:SECRET@b,c", 22},
                {"redlock://:SECRET@a,:SECRET@b,:SECRET@c", 31},
                {"redlock://u:SECRET@a,b,c@d", 24},
                {"redlock://u:x@SECRET@a,v:SECRET@b,c", 24},
                {"redlock://a,u%3ASECRET@b,c", 13},
                {"redlock://a,u:x%40SECRET@b,c", 13},
                {"redlock://a:6379,u:x@SECRET@b:6379,c:6379", 18},
                {"redlock://a,u:p:SECRET@b,c", 13},
                {"redlock://a:6379,u:SECRET?x@b,c", 18},
                {"redlock://a:6379,u:SECRET/x@b,c", 18},
                {"redlock://a,u:SECRET#x@b,c", 13},
                {"redlock://a:6379,u:1/SECRET@b,c", 0},
                {"redlock://a,redis://u:SECRET@b,c", 13},
                {"redlock://[::1]:6379,u:SECRET@[::2]:6379,c", 22},
                {"redlock://[::1],u:SECRET@b,c", 17},
                {"redlocks://a,u:SECRET@b,c", 14},
                {"redis+sentinel://a:26379,u:SECRET@b/m", 26},
                {"etcd://a,u:SECRET@b", 10},
                {"postgresql://a,u:SECRET@b/db", 16}};

    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        struct url *url = NULL;
        pawl_error error = PAWL_ERROR_INIT;
        char expected[60];
        int code = url_parse(rows[i].text, &url, &error);
        const char *output = url ? url->redacted : error.message;
        snprintf(expected, sizeof expected, "a second user or password starts at character %d;",
                 rows[i].character);
        if (strstr(output, "SECRET")) fail_msg("%s: the secret is shown: %s", rows[i].text, output);
        if (rows[i].character && (code != PAWL_EINVALID || !strstr(output, expected)))
            fail_msg("%s: '%s' does not contain '%s'", rows[i].text, output, expected);
        url_free(url);
    }
}

static void test_leading_credentials_apply_to_all_hosts(void **data) {
    (void)data;
    static const char *const rows[][3] = {
        {"redlock://u:p@a,b,c", "u", "p"},           {"redlock://:p@a:1,b:2,c:3", NULL, "p"},
        {"redlock://u:p%2Cq@a,b,c", "u", "p,q"},     {"redlock://u:p,q@a,b,c", "u", "p,q"},
        {"redlock://u:1%2C2@a,b,c", "u", "1,2"},     {"redlock://u:%40p%3A@a,b,c", "u", "@p:"},
        {"redlock://u%3Av:p@a,b,c", "u:v", "p"},     {"redlock://u@a,b,c", "u", NULL},
        {"redlock://u:p@[::1]:1,[::2],c", "u", "p"},
    };

    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        struct url *url = must_parse(rows[i][0]);
        assert_int_equal(url->n_hosts, 3);
        assert_int_equal(url->user != NULL, rows[i][1] != NULL);
        assert_int_equal(url->password != NULL, rows[i][2] != NULL);
        if (url->user) assert_string_equal(url->user, rows[i][1]);
        if (url->password) assert_string_equal(url->password, rows[i][2]);
        url_free(url);
    }
}

static const char *const with_secret[] = {
    "redis://ana:SECRET@h",
    "redis://u:123#SECRET",
    "redis://:a@SECRET?db=@h",
    "redis://:SECRET@h:1,h2:2/0?prefix=x",
    "redis://:SECRET@@h",    /* unescaped '@' in the password */
    "redis://:a/SECRET@h/0", /* unescaped '/' in the password */
    "redis://:a?SECRET@h/0", /* unescaped '?' in the password */
    "redis://ana:a?SECRET@h/0?b=c",
    "redis://:SECRET%@h",
    "redis://u%3ASECRET@h",
    "redis://u:12?SECRET@h",
    "redis://:12?SECRET@h/0?b=c",
    "redlock://a:6379,u:SECRET?x=1@b,c",
    "redis://h?password=SECRET",
    "redis://h?a=b&password=SECRET&c=d",
    "redis://h?p%61ssword=SECRET",
    "postgresql:///db?host=/tmp&sslpassword=SECRET",
    "etcd://h?client-secret=SECRET&x=1",
    "redis://h?pass=SECRET",
    "redis://h:port?password=SECRET",
    "redis://h?password=SECRET&password=SECRET",
    "redis://h?password=SECRET%",
    "postgresql:/}/db?host=/tmp&password=x@SECRET",
    "postgresql:/db?password=x@SECRET&a=b",
    "redis://h?pwd=SECRET",
    "redis://h?passwd=SECRET",
    "postgresql:host=h password=a&SECRET",
    "postgresql:host=h password = SECRET port=1",
    "postgresql:host=h password\t=\n'a SECRET' port=1",
    "postgresql:host=h password='a\\'SECRET' port=1",
    "postgresql:host=h password=a\\ SECRET port=1",
    "postgresql:password='a SECRET",
    "host=h Password = SECRET",
    "password='SECRET x' host=h",
    "postgresql:host=h password:SECRET",
    "redis:user:SECRET@host/1",
    "redis//:SECRET@host?password=SECRET",
    "SECRET@h:1",
    "postgresql:///?dbname=postgres%3A%2F%2Fu%3ASECRET%40h",
    "postgresql:///?dbname=host%3Dh%20password%3DSECRET",
    "postgresql:dbname='host=h password=SECRET'",
    "redis://h?password=a&SECRET=b&db=1",
};

static void assert_hidden(const char *text, const char *output) {
    if (strstr(output, "SECRET")) fail_msg("%s: the secret is shown: %s", text, output);
}

/* Backends quote these fields in messages, and send them to servers. */
static void assert_no_secret_in_fields(const char *text, const struct url *url) {
    assert_hidden(text, url->path);
    for (size_t i = 0; i < url->n_hosts; i++)
        assert_hidden(text, url->hosts[i].host);
    for (size_t i = 0; i < url->n_params; i++)
        if (!redact_is_secret_key(url->params[i].key)) assert_hidden(text, url->params[i].value);
}

static void assert_no_leak(const char *text) {
    struct url *url = NULL;
    pawl_error error = PAWL_ERROR_INIT;

    if (url_parse(text, &url, &error) == PAWL_OK) {
        assert_hidden(text, url->redacted);
        assert_non_null(strstr(url->redacted, "***"));
        assert_no_secret_in_fields(text, url);
        url_reject_unknown_params(url, &error);
    }

    assert_hidden(text, error.message);
    url_free(url);
}

static void test_no_secret_is_shown(void **data) {
    (void)data;
    for (size_t i = 0; i < sizeof with_secret / sizeof *with_secret; i++)
        assert_no_leak(with_secret[i]);
}

/* Checks each deletion, insertion and replacement of one character in `part`. */
static void check_typos(const char *head, const char *part, const char *tail, const char *keys) {
    char text[200];

    for (int at = 0; part[at]; at++) {
        /* The terminator of `keys` yields the deletion. */
        for (size_t key = 0; key <= strlen(keys); key++) {
            for (int removed = 0; removed <= 1; removed++) {
                snprintf(text, sizeof text, "%s%.*s%.1s%s%s", head, at, part, keys + key,
                         part + at + removed, tail);
                assert_no_leak(text);
            }
        }
    }
}

/* Guarantees: run-15 */
static void test_no_typo_reveals_a_password(void **data) {
    (void)data;
    static const char keys[] = ":/@?&=#,; '\"%[]\\x1";
    static const char *const forms[][2] = {
        {"redis://", "@h:1/0"},         {"valkeys://", "@[::1]"}, {"redis+sentinel://", "@a,b/m"},
        {"redlock://", "@a,b,c"},       {"unix://", "@/s"},       {"redis+unix://", "@/s"},
        {"redis+socket://", "@/s"},     {"etcd://", "@h/p"},      {"postgresql://", "@h/d"},
        {"jdbc:postgresql://", "@h/d"}, {"https://", "@h"},
    };
    static const char *const logins[] = {"u:SECRET", ":SECRET", "u:SECRET/SECRET"};
    char text[100];

    for (size_t i = 0; i < sizeof forms / sizeof *forms; i++) {
        const char *scheme = forms[i][0];
        const char *address = forms[i][1];

        for (size_t j = 0; j < sizeof logins / sizeof *logins; j++) {
            snprintf(text, sizeof text, "%s%s", logins[j], address);
            check_typos("", scheme, text, keys);
            snprintf(text, sizeof text, "%s%s", scheme, logins[j]);
            check_typos(text, address, "", keys);
        }

        snprintf(text, sizeof text, "%s%s", scheme, address + 1);
        check_typos("", text, "?password=SECRET", keys);
        check_typos(text, "?", "password=SECRET", keys);
        check_typos(text, "?user=u&", "password=SECRET", keys);

        strcat(text, "?");
        check_typos(text, "password", "=SECRET", "asx1");
        strcat(text, "password");
        check_typos(text, "=", "SECRET", keys);
    }
}

static void test_redaction_changes_only_secrets(void **data) {
    (void)data;
    static const char *const pairs[][2] = {
        {"redis://ana:x@h:1/0?a=b", "redis://ana:***@h:1/0?a=b"},
        {"redis://h?a=b&password=x&db=1", "redis://h?a=b&password=***&db=1"},
        {"redis://h?password=x", "redis://h?password=***"},
        {"redis://ana@h/0", "redis://***@h/0"},
        {"etcd://ana@h?password-file=/p", "etcd://ana@h?password-file=/p"},
        {"etcd://ana:secret@h?password-file=/p", "etcd://ana:***@h?password-file=/p"},
        {"postgresql://ana@h/d", "postgresql://ana@h/d"},
        {"postgresql:host=h user=ana@web", "postgresql:host=h user=ana@web"},
        {"redis+unix:///run/redis@a/s", "redis+unix:///run/redis@a/s"},
        {"postgresql:host=h password = 'a b' sslpassword=c\\ d port=1",
         "postgresql:host=h password = *** sslpassword=*** port=1"},
        {"redis://h:6379/0?prefix=ana@web", "redis://h:6379/0?prefix=ana@web"},
        {"redlock://h:1,[::1]:2,i?prefix=ana@web", "redlock://h:1,[::1]:2,i?prefix=ana@web"},
        {"file:/a:b@c", "file:/a:b@c"},
        {"file:", "file:"},
    };

    for (size_t i = 0; i < sizeof pairs / sizeof *pairs; i++) {
        struct url *url = must_parse(pairs[i][0]);
        assert_string_equal(url->redacted, pairs[i][1]);
        url_free(url);
    }
}

static void test_escape_appends_all_or_nothing(void **data) {
    (void)data;
    char text[16] = "";
    assert_true(url_escape(text, sizeof text, "a-b/\xc3\xa9", 6, "-"));
    assert_string_equal(text, "a-b%2F%C3%A9");
    assert_false(url_escape(text, sizeof text, "xyz%", 4, "")); /* does not fit */
    assert_string_equal(text, "a-b%2F%C3%A9");
    assert_true(url_escape(text, sizeof text, "xyz", 3, ""));
    assert_string_equal(text, "a-b%2F%C3%A9xyz"); /* exactly full */
    assert_false(url_escape(text, sizeof text, "x", 1, ""));

    char nul[8] = "";
    assert_true(url_escape(nul, sizeof nul, "a\0b", 3, "-"));
    assert_string_equal(nul, "a%00b");
}

static void test_escaped_bytes_round_trip(void **data) {
    (void)data;
    char text[2048] = "k=";
    char raw[256];

    for (int i = 1; i < 256; i++)
        raw[i - 1] = (char)i;
    raw[255] = 0;
    assert_true(url_escape(text, sizeof text, raw, 255, "-_."));

    struct url_param *params;
    size_t n;
    assert_int_equal(url_parse_params(text, &params, &n), PAWL_OK);
    assert_int_equal(n, 1);
    assert_string_equal(params[0].value, raw);
    url_free_params(params, n);
}

static void test_tls_parameters_select_tls_for_every_redis_scheme(void **state) {
    (void)state;
    static const char *const cases[][2] = {
        {"redis://h?ssl=true", "rediss://h"},
        {"valkey://h?ssl_cert_reqs=required&ssl_ca_certs=a%26b", "rediss://h?cacert=a%26b"},
        {"redlock://a,b,c?tls=true&instance-timeout=9", "redlocks://a,b,c?instance-timeout=9"},
        {"redis+sentinel://h/m?ssl=1", "redis+sentinel://h/m?tls=on"},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct url *url;
        assert_int_equal(url_parse(cases[i][0], &url, NULL), PAWL_OK);
        assert_string_equal(url->redacted, cases[i][1]);
        url_free(url);
    }
}

static void test_connect_timeout_is_applied_or_refused(void **state) {
    (void)state;
    static const struct {
        const char *url;
        int64_t ms; /* -1 if the URL is refused */
    } cases[] = {
        {"redis://h", 0},
        {"redis://h?connect_timeout=30", 30000},
        {"redis://h?connect_timeout=0", CONNECT_TIMEOUT_MAX_MS},
        {"redis://h?connect_timeout=soon", -1},
        {"redis://h?connect_timeout=1&dial_timeout=2", -1},
        {"redis://h?connectTimeout=250", 250},
        {"redis+sentinel://h/m?socket_connect_timeout=0.5", 500},
        {"redlock://a,b,c?dial_timeout=1m", 60000},
        {"mysql://h/d?connect_timeout=30", 30000},
        {"mysql://h/d?connection_timeout=30", 30000},
        {"jdbc:mysql://h/d?connectTimeout=30000&socketTimeout=1", 30000},
        {"mysql://h/d?timeout=30s", 30000},
        {"mysql://h/d?timeout=5000", -1},
        {"mysql://h/d?connectionTimeout=30", -1},
        {"mysql://h/d?connect-timeout=30", -1},
        {"mysql://h/d?loginTimeout=30", -1},
        {"etcd://h?dial_timeout=7s", 7000},
        {"kubernetes:?connect_timeout=7", 7000},
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct url *url = NULL;
        int64_t ms = url_parse(cases[i].url, &url, NULL) ? -1 : url->connect_timeout_ms;
        if (ms != cases[i].ms) fail_msg("%s: %lld ms", cases[i].url, (long long)ms);
        url_free(url);
    }
}

static void test_password_may_resemble_a_parameter(void **data) {
    (void)data;
    struct url *url;

    assert_int_equal(url_parse("postgresql://u:mysecret==@h/d", &url, NULL), PAWL_OK);
    assert_string_equal(url->password, "mysecret==");
    assert_string_equal(url->path, "d");
    assert_null(strstr(url->redacted, "mysecret"));
    url_free(url);

    assert_int_equal(url_parse("redis://u:p@h/0&auth=x", &url, NULL), PAWL_EINVALID);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_connect_timeout_is_applied_or_refused),
        cmocka_unit_test(test_tls_parameters_select_tls_for_every_redis_scheme),
        cmocka_unit_test(test_file_urls_have_a_path_and_no_host),
        cmocka_unit_test(test_credentials_hosts_and_ports_are_parsed),
        cmocka_unit_test(test_parameters_are_decoded),
        cmocka_unit_test(test_malformed_urls_are_rejected),
        cmocka_unit_test(test_per_host_credentials_are_rejected),
        cmocka_unit_test(test_leading_credentials_apply_to_all_hosts),
        cmocka_unit_test(test_no_secret_is_shown),
        cmocka_unit_test(test_redaction_changes_only_secrets),
        cmocka_unit_test(test_escape_appends_all_or_nothing),
        cmocka_unit_test(test_escaped_bytes_round_trip),
        cmocka_unit_test(test_no_typo_reveals_a_password),
        cmocka_unit_test(test_password_may_resemble_a_parameter),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
