#include "tests/c/dialogues/resp.h"
#include "net/resp/link.h"
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

#define SERVERS_MAX 5
#define REQUESTS_MAX 100
#define SHOWN_MAX 300 /* characters of a request */

static struct instance {
    int fd;
    redisReader *reader; /* NULL without a link */
    bool is_down;
    char run_id[RESP_SERVER_ID_SIZE];
} instances[SERVERS_MAX];

/* The new requests. Equal ones to different servers share an entry. */
static struct {
    char servers[SERVERS_MAX + 1];
    char text[SHOWN_MAX + 1];
} requests[REQUESTS_MAX];
static int n_requests;

static void close_link(struct instance *instance) {
    if (!instance->reader) return;
    close(instance->fd);
    redisReaderFree(instance->reader);
    instance->reader = NULL;
}

/* The linker redirects this function here. The link needs no handshake. */
__typeof__(resp_link_open) __wrap_resp_link_open;

bool __wrap_resp_link_open(struct resp_link *link, const struct resp_config *config,
                           const struct url_host *host, enum resp_role role) {
    int index = (*host->host | 0x20) - 'a', fds[2];
    struct instance *instance = &instances[index];
    *link = (struct resp_link){.name = {(char)('A' + index)},
                               .error = PAWL_ERROR_INIT,
                               .config = config,
                               .handshake.role = role};
    if (instance->is_down) {
        error_set(&link->error, PAWL_EUNREACHABLE, link->name, "%s: is down", link->name);
        return false;
    }

    close_link(instance);
    if (socketpair(AF_UNIX, SOCK_STREAM, 0, fds)) abort();
    instance->fd = fds[1];
    instance->reader = redisReaderCreate();
    memset(instance->run_id, '1' + index, RESP_SERVER_ID_LEN);
    strcpy(link->handshake.run_id, instance->run_id);
    strcpy(link->handshake.replication_id, instance->run_id);
    link->state = LINK_READY;
    return resp_open(&link->resp, fds[0], NULL, link->name, config->prefix);
}

static void describe_request(const redisReply *request, char *text) {
    redisReply **words = request->element;
    const struct named_script *known = scripts;
    while (known->name && request->elements > 2 && !is_word(words[1]->str, known->script->sha) &&
           !is_word(words[1]->str, known->script->text))
        known++;

    bool is_script = known->name && request->elements > 2;
    size_t first_value = is_script ? 3 + strtoul(words[2]->str, NULL, 10) : 1;
    append(text, "%s", is_script ? known->name : words[0]->str);
    for (size_t i = is_script ? 3 : 1; i < request->elements; i++) {
        const char *word = words[i]->str;
        if (i >= first_value)
            append(text, " %s", *word ? word : "''");
        else if (!strchr(word, '%'))
            append(text, " %s", strrchr(word, ':') + 1);
    }
}

static void add_request(char name, const char *text) {
    int i = 0;
    while (i < n_requests &&
           (strncmp(requests[i].text, text, SHOWN_MAX) != 0 || strchr(requests[i].servers, name)))
        i++;
    if (i == REQUESTS_MAX) abort();
    if (i == n_requests) memset(&requests[n_requests++], 0, sizeof *requests);

    requests[i].servers[strlen(requests[i].servers)] = name;
    snprintf(requests[i].text, sizeof requests[i].text, "%.*s", SHOWN_MAX, text);
}

static void send_text(const struct instance *instance, const char *text) {
    if (!instance->reader || send(instance->fd, text, strlen(text), MSG_NOSIGNAL) < 0)
        say("%c has no link", (int)('A' + (instance - instances)));
}

bool scripted_read_requests(void) {
    bool found = false;
    n_requests = 0;

    for (int i = 0; i < SERVERS_MAX; i++) {
        struct instance *instance = &instances[i];
        char text[LINE_SIZE];
        if (!instance->reader) continue;

        for (ssize_t n; (n = recv(instance->fd, text, sizeof text, MSG_DONTWAIT)) > 0;)
            redisReaderFeed(instance->reader, text, (size_t)n);
        for (void *request; !redisReaderGetReply(instance->reader, &request) && request;) {
            *text = 0;
            describe_request(request, text);
            freeReplyObject(request);
            found = true;

            const char *value = automatic_reply(text, instance->run_id);
            if (value) {
                snprintf(text, sizeof text, "$%zu\r\n%s\r\n", strlen(value), value);
                send_text(instance, text);
            } else {
                add_request((char)('A' + i), text);
            }
        }
    }

    for (int i = 0; i < n_requests; i++)
        say("%s: %s", requests[i].servers, requests[i].text);
    return found;
}

/* Encodes the values up to the end of their array, and returns their number. */
static int encode_values(char **words, char *encoded) {
    int count = 0;
    for (char *word; *(word = next_word(words)) && !is_word(word, "]"); count++) {
        for (char *space; (space = strchr(word, '_'));)
            *space = ' ';

        if (is_word(word, "[")) {
            char elements[LINE_SIZE] = "";
            int n = encode_values(words, elements);
            append(encoded, "*%d\r\n%s", n, elements);
        } else if (is_word(word, "nil")) {
            append(encoded, "$-1\r\n");
        } else if (*word == ':' || *word == '-') {
            append(encoded, "%s\r\n", word);
        } else {
            append(encoded, "$%zu\r\n%s\r\n", strlen(word), word);
        }
    }
    return count;
}

void scripted_reply(char *line) {
    const char *names = next_word(&line);
    bool goes_down = is_word(line, "down"), goes_up = is_word(line, "up");
    bool closes = goes_down || is_word(line, "cut");
    char encoded[LINE_SIZE] = "";
    encode_values(&line, encoded);

    for (; *names; names++) {
        struct instance *instance = &instances[*names - 'A'];
        if (goes_down || goes_up) instance->is_down = goes_down;
        if (closes)
            close_link(instance);
        else if (!goes_up)
            send_text(instance, encoded);
    }
}

void scripted_clean_up(void) {
    for (int i = 0; i < SERVERS_MAX; i++) {
        close_link(&instances[i]);
        instances[i].is_down = false;
    }
}
