#include "tests/c/fuzz/sql_server.h"
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#define N_THREADS 4 /* a client has at most two connections, and a cancellation for each */

static char directory[] = "/tmp/pawl-fuzz-XXXXXX";
static struct sockaddr_un address = {.sun_family = AF_UNIX};
static int listener = -1;
static serve_fn *serve_connection;

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static int n_connections;

void table_parse(char *reply, struct table *ret) {
    *ret = (struct table){0};
    if (reply[0] == '-' && strlen(reply) <= 3) {
        ret->n_columns = abs(atoi(reply + 1)) % TABLE_COLUMNS_MAX;
        return;
    }

    for (char *row; ret->n_rows < TABLE_ROWS_MAX && (row = strsep(&reply, " ")); ret->n_rows++) {
        int n = 0;
        for (const char *value; n < TABLE_COLUMNS_MAX && (value = strsep(&row, ",")); n++)
            ret->values[ret->n_rows][n] = strcmp(value, "~") == 0 ? NULL : value + (*value == '\'');
        if (ret->n_rows == 0) ret->n_columns = n;
    }
}

char *sql_server_read(FILE *in, size_t size) {
    char *data = calloc(1, size + 1);
    MUST(data);
    if (fread(data, 1, size, in) == size) return data;

    free(data);
    return NULL;
}

static void count_connections(int change) {
    pthread_mutex_lock(&mutex);
    n_connections += change;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&mutex);
}

void sql_server_await_idle(void) {
    pthread_mutex_lock(&mutex);
    while (n_connections > 0)
        pthread_cond_wait(&changed, &mutex);
    pthread_mutex_unlock(&mutex);
}

static void *accept_connections(void *unused) {
    for (;;) {
        int fd = accept(listener, NULL, NULL);
        if (fd < 0) continue; /* libFuzzer's timer interrupts the call */

        count_connections(1);
        FILE *in = fdopen(fd, "r"), *out = fdopen(dup(fd), "w");
        MUST(in && out);
        serve_connection(in, out);
        fclose(out);
        fclose(in);
        count_connections(-1);
    }
    return unused;
}

static void remove_socket(void) {
    unlink(address.sun_path);
    rmdir(directory);
}

const char *sql_server_start(const char *socket_name, serve_fn *serve) {
    if (listener >= 0) return directory;

    MUST(mkdtemp(directory) && atexit(remove_socket) == 0);
    snprintf(address.sun_path, sizeof address.sun_path, "%s/%s", directory, socket_name);
    listener = socket(AF_UNIX, SOCK_STREAM, 0);
    MUST(bind(listener, (struct sockaddr *)&address, sizeof address) == 0 &&
         listen(listener, 16) == 0);

    signal(SIGPIPE, SIG_IGN);
    serve_connection = serve;
    for (int i = 0; i < N_THREADS; i++) {
        pthread_t thread;
        MUST(pthread_create(&thread, NULL, accept_connections, NULL) == 0);
    }
    return directory;
}
