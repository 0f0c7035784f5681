/* Starts a server, runs a command, stops the server and exits with the command's status.
 *
 * Usage: with-server SERVICE [OPTION VALUE...] -- CMD [ARG...]
 *
 * SERVICE is redis, redis_cluster, redlock (five Redis servers), sentinel, postgresql, etcd,
 * kubernetes or mysql (MariaDB). The options are passed to the server. The command finds the URL in
 * PAWL_TEST_<SERVICE> and the port in PAWL_TEST_<SERVICE>_PORT. */
#include "lab/harness/redis_cluster.h"
#include <ctype.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

enum { REDLOCK_NODES = 5, MAX_SERVERS = REDIS_CLUSTER_NODES };
static struct server servers[MAX_SERVERS];
static struct server *const server = servers;

static int usage(void) {
    fputs(
        "usage: with-server redis|redis_cluster|redlock|sentinel|postgresql|etcd|kubernetes|mysql "
        "[OPTION VALUE...] -- CMD [ARG...]\n",
        stderr);
    return 125;
}

/* Two sentinels monitor a primary and a replica. Only SENTINEL FAILOVER starts a failover, so that
 * a stall of the machine cannot. */
static void start_sentinels(const char *const options[]) {
    struct server *primary = &servers[2], *replica = &servers[3];
    char text[256];

    server_start_redis(primary, options);
    snprintf(text, sizeof text, "127.0.0.1 %d", primary->port);
    server_start_redis(replica, (const char *const[]){"--replicaof", text, NULL});

    snprintf(text, sizeof text,
             "sentinel down-after-milliseconds mymaster 600000\n"
             "sentinel failover-timeout mymaster 600000\n"
             "sentinel known-replica mymaster 127.0.0.1 %d",
             replica->port);
    for (int i = 0; i < 2; i++)
        server_start_sentinel(&servers[i], primary->port, text);
    snprintf(server->url, sizeof server->url, "redis+sentinel://127.0.0.1:%d,127.0.0.1:%d/mymaster",
             servers[0].port, servers[1].port);
}

static void start_service(const char *service, const char *const options[]) {
    char settings[1024] = "";
    char name[64];
    char port[16];
    char redlock_url[256] = "";
    bool postgresql = strcmp(service, "postgresql") == 0;
    bool redlock = strcmp(service, "redlock") == 0;

    if (strcmp(service, "redis") == 0) server_start_redis(server, options);
    if (strcmp(service, "redis_cluster") == 0) redis_cluster_start(servers, options, false);
    if (strcmp(service, "sentinel") == 0) start_sentinels(options);
    if (strcmp(service, "etcd") == 0) server_start_etcd(server, options);
    if (strcmp(service, "mysql") == 0) server_start_mysql(server, options);
    if (strcmp(service, "kubernetes") == 0) server_start_kubernetes(server);

    for (int i = 0; redlock && i < REDLOCK_NODES; i++) {
        server_start_redis(&servers[i], options);
        snprintf(redlock_url + strlen(redlock_url), sizeof redlock_url - strlen(redlock_url),
                 "%s127.0.0.1:%d", i ? "," : "redlock://", servers[i].port);
    }

    for (int i = 0; postgresql && options[i] && options[i + 1]; i += 2)
        snprintf(settings + strlen(settings), sizeof settings - strlen(settings), "%s = %s\n",
                 options[i], options[i + 1]);
    if (postgresql) server_start_postgres(server, settings);

    snprintf(name, sizeof name, "PAWL_TEST_%.40s", service);
    for (char *letter = name; *letter; letter++)
        *letter = (char)toupper((unsigned char)*letter);
    setenv(name, redlock ? redlock_url : server->url, 1);
    strcat(name, "_PORT");
    snprintf(port, sizeof port, "%d", server->port);
    setenv(name, port, 1);
}

int main(int argc, char **argv) {
    int separator = 2;
    int status;

    while (separator < argc && strcmp(argv[separator], "--") != 0)
        separator++;
    if (separator + 1 >= argc ||
        (strcmp(argv[1], "redis") != 0 && strcmp(argv[1], "redis_cluster") != 0 &&
         strcmp(argv[1], "redlock") != 0 && strcmp(argv[1], "postgresql") != 0 &&
         strcmp(argv[1], "etcd") != 0 && strcmp(argv[1], "mysql") != 0 &&
         strcmp(argv[1], "sentinel") != 0 && strcmp(argv[1], "kubernetes") != 0))
        return usage();

    argv[separator] = NULL;
    start_service(argv[1], (const char *const *)argv + 2);

    /* Let Ctrl-C end only the command, so that the servers are still stopped. */
    signal(SIGINT, SIG_IGN);
    pid_t pid = fork();
    if (pid == 0) {
        signal(SIGINT, SIG_DFL);
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        execvp(argv[separator + 1], argv + separator + 1);
        perror(argv[separator + 1]);
        _exit(127);
    }

    if (pid < 0 || waitpid(pid, &status, 0) < 0) status = 125 << 8;
    for (int i = 0; i < MAX_SERVERS; i++)
        server_stop(&servers[i]);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
}
