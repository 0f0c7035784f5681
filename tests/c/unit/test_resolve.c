/* Tests of resolving and connecting with a deadline. The linker wraps getaddrinfo(3), so that a
 * test can block it and choose its result. */
#include "net/resolve.h"
#include "os/clock.h"
#include "tests/c/lib/timing.h"
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>
#include <cmocka.h>

int __real_getaddrinfo(const char *, const char *, const struct addrinfo *, struct addrinfo **);
int __wrap_getaddrinfo(const char *, const char *, const struct addrinfo *, struct addrinfo **);
void __real_freeaddrinfo(struct addrinfo *);
void __wrap_freeaddrinfo(struct addrinfo *);

static atomic_int gate = -1; /* lookups block until this is readable */
/* The comma-separated addresses that every name resolves to. If it is empty, lookups fail. */
static _Atomic(const char *) fake_addresses = "";
static atomic_int lookups, allocated, freed, unmasked_lookups;

static struct addrinfo *parse_address(const char *literal, const char *port) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM,
                             .ai_flags = AI_NUMERICHOST | AI_NUMERICSERV};
    struct addrinfo *found = NULL;
    assert_int_equal(__real_getaddrinfo(literal, port, &hints, &found), 0);
    return found;
}

int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints,
                       struct addrinfo **ret) {
    if (hints->ai_flags & AI_NUMERICHOST) {
        int code = __real_getaddrinfo(host, port, hints, ret);
        if (code == 0) allocated++;
        return code;
    }

    sigset_t mask;
    pthread_sigmask(SIG_SETMASK, NULL, &mask);
    if (!sigismember(&mask, SIGTERM) || !sigismember(&mask, SIGALRM)) unmasked_lookups++;
    lookups++;
    if (gate >= 0) clock_wait_fd(gate, POLLIN, INT64_MAX, -1);
    char copy[256];
    char *state = NULL;
    snprintf(copy, sizeof copy, "%s", fake_addresses);
    if (!*copy) return EAI_NONAME;

    struct addrinfo **end = ret;
    for (char *literal = strtok_r(copy, ",", &state); literal;
         literal = strtok_r(NULL, ",", &state)) {
        *end = parse_address(literal, port);
        end = &(*end)->ai_next;
    }

    allocated++;
    return 0;
}

void __wrap_freeaddrinfo(struct addrinfo *list) {
    freed++;
    while (list) {
        struct addrinfo *next = list->ai_next;
        list->ai_next = NULL;
        __real_freeaddrinfo(list);
        list = next;
    }
}

static struct deadline within(int64_t ms, int cancel_fd) {
    return (struct deadline){.at_ns = clock_after_ms(clock_now_ns(), ms), .cancel_fd = cancel_fd};
}

static void open_gate(void) {
    uint64_t increment = 1;
    assert_int_equal(write(gate, &increment, sizeof increment), sizeof increment);
}

/* Waits until the lookup threads have freed all of their results. */
static void assert_results_freed(int threads) {
    int never = eventfd(0, EFD_CLOEXEC);
    int64_t deadline = clock_after_ms(clock_now_ns(), 5000);
    while ((lookups < threads || freed != allocated || allocated < threads) &&
           clock_now_ns() < deadline)
        clock_wait_fd(never, POLLIN, clock_after_ms(clock_now_ns(), 1), -1);
    close(never);
    assert_int_equal(freed, allocated);
    assert_true(allocated >= threads);
}

static int setup(void **data) {
    (void)data;
    gate = -1;
    fake_addresses = "";
    lookups = allocated = freed = unmasked_lookups = 0;
    return 0;
}

static int family(const struct address_list *list, int i) {
    return list->address[i].ss_family;
}

static void test_ip_addresses_need_no_lookup(void **data) {
    (void)data;
    struct address_list found;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(resolve(NULL, "127.0.0.1", 80, within(0, -1), &found, &error), OP_OK);
    assert_int_equal(found.n, 1);
    assert_int_equal(family(&found, 0), AF_INET);
    assert_int_equal(ntohs(((struct sockaddr_in *)&found.address[0])->sin_port), 80);
    assert_int_equal(resolve(NULL, "::1", 65535, within(0, -1), &found, &error), OP_OK);
    assert_int_equal(family(&found, 0), AF_INET6);
    assert_int_equal(lookups, 0);
    assert_results_freed(0);
}

/* The first lookup is abandoned, and its answer serves the next attempt, but no later one. */
static void test_late_answer_is_used_once(void **data) {
    (void)data;
    struct resolver *resolver = resolver_new();
    struct address_list found;
    struct resolution next;
    char host[256];
    int first_gate = gate = eventfd(0, EFD_CLOEXEC);
    fake_addresses = "127.0.0.1";
    assert_int_equal(resolve(resolver, "db.example", 1, within(600, -1), &found, NULL), OP_FAILED);
    assert_true(resolver_find_unanswered(resolver, clock_now_ns(), host));
    assert_string_equal(host, "db.example");
    while (lookups == 0)
        poll(NULL, 0, 1);

    gate = eventfd(0, EFD_CLOEXEC);
    assert_true(resolution_start(&next, resolver, "db.example", 1, NULL));
    assert_non_null(next.earlier);
    eventfd_write(first_gate, 1);
    clock_wait_fd(next.earlier->done_fd, POLLIN, INT64_MAX, -1);
    assert_true(resolution_is_done(&next));
    assert_int_equal(resolution_result(&next, &found, NULL), OP_OK);
    resolution_end(&next);
    assert_false(resolver_find_unanswered(resolver, clock_now_ns(), host));

    assert_int_equal(resolve(resolver, "db.example", 1, within(10, -1), &found, NULL), OP_FAILED);
    open_gate();
    resolver_free(resolver);
    assert_results_freed(3);
    close(first_gate);
}

static void test_blocked_lookup_times_out(void **data) {
    (void)data;
    struct address_list found = {.n = 99};
    pawl_error error = PAWL_ERROR_INIT;
    gate = eventfd(0, EFD_CLOEXEC);
    fake_addresses = "127.0.0.1";
    int64_t started_ns = clock_now_ns();
    assert_int_equal(resolve(NULL, "db.example", 1, within(60, -1), &found, &error), OP_FAILED);

    int64_t elapsed_ns = clock_now_ns() - started_ns;
    /* The call timed out while the lookup was still blocked. */
    assert_true(elapsed_ns >= 60 * NS_PER_MS && elapsed_ns < 10 * NS_PER_S);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);
    assert_non_null(strstr(error.message, "db.example"));
    assert_non_null(strstr(error.message, "in time"));
    assert_string_equal(error.node, "db.example");
    assert_int_equal(found.n, 99);

    open_gate(); /* lets the abandoned lookup finish */
    assert_results_freed(1);
    assert_int_equal(unmasked_lookups, 0);
    close(gate);
}

static void test_lookup_can_be_cancelled(void **data) {
    (void)data;
    struct address_list found;
    pawl_error error = PAWL_ERROR_INIT;
    int cancel = eventfd(1, EFD_CLOEXEC);
    gate = eventfd(0, EFD_CLOEXEC);
    fake_addresses = "127.0.0.1";
    assert_int_equal(resolve(NULL, "db.example", 1, within(60000, cancel), &found, &error),
                     OP_FAILED);
    assert_int_equal(error.code, PAWL_ECANCELLED);

    open_gate();
    assert_results_freed(1);
    close(cancel);
    close(gate);
}

static void test_abandoned_lookups_free_their_results(void **data) {
    (void)data;
    gate = eventfd(0, EFD_CLOEXEC);
    fake_addresses = "127.0.0.1";

    for (int i = 0; i < 50; i++) {
        struct address_list found;
        assert_int_equal(resolve(NULL, "db.example", 1, within(0, -1), &found, NULL), OP_FAILED);
    }

    open_gate();
    assert_results_freed(50);
    close(gate);
}

static void test_unknown_host_is_named_in_the_error(void **data) {
    (void)data;
    struct address_list found;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(resolve(NULL, "nosuch.example", 1, within(10000, -1), &found, &error),
                     OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);
    assert_non_null(strstr(error.message, "nosuch.example"));
    assert_non_null(strstr(error.message, gai_strerror(EAI_NONAME)));
}

static void test_excess_addresses_are_dropped(void **data) {
    (void)data;
    struct address_list found;
    fake_addresses =
        "10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4,10.0.0.5,10.0.0.6,10.0.0.7,::1,10.0.0.9,10.0.0.10";
    assert_int_equal(resolve(NULL, "db.example", 1, within(10000, -1), &found, NULL), OP_OK);
    assert_int_equal(found.n, RESOLVE_MAX);
    assert_int_equal(family(&found, 6), AF_INET);
    assert_int_equal(family(&found, 7), AF_INET6);
    assert_results_freed(1);
}

static int listen_on(const char *address, int backlog, int *port) {
    struct sockaddr_in endpoint = {.sin_family = AF_INET, .sin_port = htons((uint16_t)*port)};
    assert_int_equal(inet_pton(AF_INET, address, &endpoint.sin_addr), 1);
    socklen_t size = sizeof endpoint;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&endpoint, size), 0);
    if (backlog >= 0) assert_int_equal(listen(fd, backlog), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&endpoint, &size), 0);
    *port = ntohs(endpoint.sin_port);
    return fd;
}

static void test_connect_sets_socket_options(void **data) {
    (void)data;
    int port = 0;
    int fd = -1;
    int on = 0;
    socklen_t size = sizeof on;
    int server = listen_on("127.0.0.1", 5, &port);
    assert_int_equal(resolve_connect("127.0.0.1", port, within(5000, -1), &fd, NULL), OP_OK);
    assert_true(fcntl(fd, F_GETFD) & FD_CLOEXEC);
    assert_true(fcntl(fd, F_GETFL) & O_NONBLOCK);
    assert_int_equal(getsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, &size), 0);
    assert_int_not_equal(on, 0);

    close(fd);
    close(server);
}

static void test_connect_tries_the_next_address(void **data) {
    (void)data;
    int port = 0;
    int fd = -1;
    int server = listen_on("127.0.0.2", 5, &port); /* 127.0.0.3 refuses connections */
    fake_addresses = "127.0.0.3,127.0.0.2";
    assert_int_equal(resolve_connect("db.example", port, within(5000, -1), &fd, NULL), OP_OK);
    close(fd);
    close(server);
    assert_results_freed(1);
}

static void test_refused_connection_reports_the_endpoint(void **data) {
    (void)data;
    int port = 0;
    int fd = -77;
    char node[32];
    pawl_error error = PAWL_ERROR_INIT;
    int bound = listen_on("127.0.0.1", -1, &port);
    assert_int_equal(resolve_connect("127.0.0.1", port, within(5000, -1), &fd, &error), OP_FAILED);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);

    snprintf(node, sizeof node, "127.0.0.1:%d", port);
    assert_string_equal(error.node, node);
    assert_non_null(strstr(error.message, "Connection refused"));
    assert_int_equal(fd, -77);
    close(bound);
}

/* Creates a listener with a full backlog, so that the kernel drops further connection attempts. */
static int listen_unresponsive(const char *address, int *port, int filler[8]) {
    int server = listen_on(address, 0, port);
    struct sockaddr_in endpoint = {.sin_family = AF_INET, .sin_port = htons((uint16_t)*port)};
    assert_int_equal(inet_pton(AF_INET, address, &endpoint.sin_addr), 1);
    for (int i = 0; i < 8; i++) {
        filler[i] = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        connect(filler[i], (struct sockaddr *)&endpoint, sizeof endpoint);
    }
    return server;
}

static void close_unresponsive(int server, int filler[8]) {
    for (int i = 0; i < 8; i++)
        close(filler[i]);
    close(server);
}

static void test_blocked_connect_times_out_or_is_cancelled(void **data) {
    (void)data;
    int port = 0;
    int fd = -77;
    int filler[8];
    int cancel = eventfd(1, EFD_CLOEXEC);
    pawl_error error = PAWL_ERROR_INIT;
    int server = listen_unresponsive("127.0.0.1", &port, filler);
    int64_t started_ns = clock_now_ns();
    assert_int_equal(resolve_connect("127.0.0.1", port, within(50, -1), &fd, &error), OP_FAILED);

    int64_t elapsed_ns = clock_now_ns() - started_ns;
    assert_elapsed_ms(elapsed_ns / NS_PER_MS, 50, 150);
    assert_int_equal(error.code, PAWL_EUNREACHABLE);
    assert_non_null(strstr(error.message, "timed out"));
    assert_int_equal(resolve_connect("127.0.0.1", port, within(60000, cancel), &fd, &error),
                     OP_FAILED);
    assert_int_equal(error.code, PAWL_ECANCELLED);
    assert_int_equal(fd, -77);

    close(cancel);
    close_unresponsive(server, filler);
}

static void test_unresponsive_address_leaves_time_for_the_next(void **data) {
    (void)data;
    int port = 0;
    int fd = -1;
    int filler[8];
    int unresponsive = listen_unresponsive("127.0.0.3", &port, filler);
    int server = listen_on("127.0.0.2", 5, &port);
    fake_addresses = "127.0.0.3,127.0.0.2";
    assert_int_equal(resolve_connect("db.example", port, within(60000, -1), &fd, NULL), OP_OK);

    close(fd);
    close(server);
    close_unresponsive(unresponsive, filler);
    assert_results_freed(1);
}

static void test_connect_fails_for_an_unknown_host(void **data) {
    (void)data;
    int fd = -77;
    pawl_error error = PAWL_ERROR_INIT;
    assert_int_equal(resolve_connect("nosuch.example", 1, within(5000, -1), &fd, &error),
                     OP_FAILED);
    assert_non_null(strstr(error.message, "nosuch.example"));
    assert_int_equal(fd, -77);
}

/* Listens on `address`, connects to `host`, and checks the name that resolve_peer reports. */
static void assert_peer_name(int family, const char *address, const char *host,
                             const char *expected) {
    struct sockaddr_in ipv4 = {.sin_family = AF_INET};
    struct sockaddr_in6 ipv6 = {.sin6_family = AF_INET6};
    struct sockaddr *endpoint =
        family == AF_INET ? (struct sockaddr *)&ipv4 : (struct sockaddr *)&ipv6;
    socklen_t size = family == AF_INET ? sizeof ipv4 : sizeof ipv6;
    char name[64];
    int listener = socket(family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    int fd;
    inet_pton(family, address,
              family == AF_INET ? (void *)&ipv4.sin_addr : (void *)&ipv6.sin6_addr);
    if (listener < 0 || bind(listener, endpoint, size) != 0) {
        if (listener >= 0) close(listener);
        skip_unless(false, "the loopback interface lacks the address");
    }

    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(getsockname(listener, endpoint, &size), 0);
    int port = ntohs(family == AF_INET ? ipv4.sin_port : ipv6.sin6_port);
    assert_int_equal(resolve_connect(host, port, within(10000, -1), &fd, NULL), OP_OK);

    resolve_peer(fd, name);
    assert_string_equal(name, expected);
    close(fd);
    close(listener);
}

static void test_peer_name_distinguishes_local_from_remote(void **data) {
    (void)data;
    char name[64] = "x";
    assert_peer_name(AF_INET, "127.0.0.1", "127.0.0.1", THIS_MACHINE);
    assert_peer_name(AF_INET, "127.0.0.2", "127.0.0.2", "127.0.0.2"); /* counts as another host */
    resolve_peer(-1, name);
    assert_string_equal(name, "");
}

static void test_ipv6_loopback_is_this_machine(void **data) {
    (void)data;
    assert_peer_name(AF_INET6, "::1", "::1", THIS_MACHINE);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(test_ip_addresses_need_no_lookup, setup),
        cmocka_unit_test_setup(test_late_answer_is_used_once, setup),
        cmocka_unit_test_setup(test_blocked_lookup_times_out, setup),
        cmocka_unit_test_setup(test_lookup_can_be_cancelled, setup),
        cmocka_unit_test_setup(test_ipv6_loopback_is_this_machine, setup),
        cmocka_unit_test_setup(test_abandoned_lookups_free_their_results, setup),
        cmocka_unit_test_setup(test_unknown_host_is_named_in_the_error, setup),
        cmocka_unit_test_setup(test_excess_addresses_are_dropped, setup),
        cmocka_unit_test_setup(test_connect_sets_socket_options, setup),
        cmocka_unit_test_setup(test_connect_tries_the_next_address, setup),
        cmocka_unit_test_setup(test_refused_connection_reports_the_endpoint, setup),
        cmocka_unit_test_setup(test_blocked_connect_times_out_or_is_cancelled, setup),
        cmocka_unit_test_setup(test_unresponsive_address_leaves_time_for_the_next, setup),
        cmocka_unit_test_setup(test_connect_fails_for_an_unknown_host, setup),
        cmocka_unit_test_setup(test_peer_name_distinguishes_local_from_remote, setup),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
