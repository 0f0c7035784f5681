/* worker URL NAME PORT: contends for a lock through pawl.dll. See test_races.py. */
#include <pawl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <winsock2.h>

static void tell(SOCKET referee, const char *text) {
    char reply;
    if (send(referee, text, (int)strlen(text), 0) < 0 || recv(referee, &reply, 1, 0) != 1) exit(0);
}

int main(int argc, char **argv) {
    if (argc != 4) return 2;

    WSAStartup(MAKEWORD(2, 2), &(WSADATA){0});
    SOCKET referee = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = {AF_INET, htons((u_short)atoi(argv[3])), {{{127, 0, 0, 1}}}};
    if (connect(referee, (struct sockaddr *)&address, sizeof address)) return 2;

    pawl_error error = PAWL_ERROR_INIT;
    pawl_options options = PAWL_OPTIONS_INIT;
    options.ttl_ms = atoi(getenv("TTL_MS"));
    pawl_client *client;
    pawl_lock *lock;
    for (int code = pawl_open(argv[1], &options, &client, &error); !code;) {
        if (pawl_acquire(client, argv[2], NULL, &lock, &error)) break;

        char text[64];
        snprintf(text, sizeof text, "enter c %lld\n", (long long)pawl_token(lock));
        tell(referee, text);
        tell(referee, "leave\n");
        code = pawl_release(lock, 60000, &error);
    }
    fprintf(stderr, "%s\n", error.message);
    return 1;
}
