#include "tests/c/system/etcd/common.h"
#include <poll.h>

struct server members[3];
char url[512];
const char *const fast_election_options[] = {"--heartbeat-interval=50", "--election-timeout=500",
                                             NULL};

int start_one_member(void **state) {
    (void)state;
    server_start_etcd(&members[0], fast_election_options);
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d/locks/", members[0].port);
    return 0;
}

int start_three_members(void **state) {
    (void)state;
    server_start_etcd_cluster(members, 3, fast_election_options);
    snprintf(url, sizeof url, "etcd://127.0.0.1:%d,127.0.0.1:%d,127.0.0.1:%d/locks/",
             members[0].port, members[1].port, members[2].port);
    return 0;
}

int stop_members(void **state) {
    (void)state;
    for (int i = 0; i < 3; i++)
        server_stop(&members[i]);
    return 0;
}

pawl_client *open_client(const char *client_url, int64_t ttl_ms) {
    pawl_options options = PAWL_OPTIONS_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_client *client;
    options.ttl_ms = ttl_ms;
    if (pawl_open(client_url, &options, &client, &error)) fail_msg("%s", error.message);
    return client;
}

pawl_client *open_client_via(struct proxy *proxy, int64_t ttl_ms) {
    char proxy_url[64];
    snprintf(proxy_url, sizeof proxy_url, "etcd://127.0.0.1:%d/locks/", proxy_port(proxy));
    return open_client(proxy_url, ttl_ms);
}

pawl_lock *must_acquire(pawl_client *client, const char *name, int64_t wait_ms) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_error error = PAWL_ERROR_INIT;
    pawl_lock *lock = NULL;
    options.wait_ms = wait_ms;
    if (pawl_acquire(client, name, &options, &lock, &error)) fail_msg("%s", error.message);
    return lock;
}

int try_and_release(pawl_client *client, const char *name, pawl_error *error) {
    pawl_acquire_options options = PAWL_ACQUIRE_INIT;
    pawl_lock *lock;
    options.wait_ms = 0;
    int code = pawl_acquire(client, name, &options, &lock, error);
    if (code == PAWL_OK) pawl_release(lock, 5000, NULL);
    return code;
}

int64_t wait_for_grant(pawl_client *client, int timeout_ms) {
    struct pollfd events = {.fd = pawl_event_fd(client), .events = POLLIN};
    pawl_event event = PAWL_EVENT_INIT;

    assert_int_equal(poll(&events, 1, timeout_ms), 1);
    assert_int_equal(pawl_next_event(client, &event), 1);
    if (event.type != PAWL_EVENT_GRANTED)
        fail_msg("expected a grant, got event %d: %s", event.type, event.message);
    return event.token;
}

int ignore_entry(const pawl_entry *entry, void *data) {
    (void)entry;
    (void)data;
    return 0;
}

void assert_no_event(pawl_client *client) {
    pawl_event event = PAWL_EVENT_INIT;
    assert_int_equal(pawl_next_event(client, &event), 0);
}

bool has_no_lock_keys(void *data) {
    (void)data;
    return count_lock_keys("/locks/") == 0;
}

bool file_exists(void *path) {
    return access(path, F_OK) == 0;
}

static int count_waiting(const pawl_entry *entry, void *data) {
    *(int *)data += !entry->held;
    return 0;
}

bool has_one_waiter(void *client) {
    int n = 0;
    return pawl_inspect(client, "n", 20000, count_waiting, &n, NULL) == PAWL_OK && n == 1;
}

static bool has_key_count(void *count) {
    return count_lock_keys("/locks/n/") == *(int *)count;
}

void wait_for_keys(int count) {
    assert_true(poll_until(has_key_count, &count, 60000));
}

bool lost_within(pawl_lock *lock, int ms) {
    struct pollfd events = {.fd = pawl_lost_fd(lock), .events = POLLIN};
    return poll(&events, 1, ms) == 1;
}

bool stays_held(pawl_lock *lock, int ms) {
    return !lost_within(lock, ms) && pawl_check(lock) == PAWL_OK;
}

void shell(const char *format, ...) {
    char command[4096];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(command, sizeof command, format, arguments);
    va_end(arguments);
    if (system(command)) fail_msg("command failed: %s", command);
}

const char *etcdctl(const char *format, ...) {
    static char output[65536];
    char command[2048];
    int n =
        snprintf(command, sizeof command,
                 "ETCDCTL_API=3 timeout 40 etcdctl --command-timeout=20s --endpoints=127.0.0.1:%d ",
                 members[0].port);
    va_list arguments;

    va_start(arguments, format);
    vsnprintf(command + n, sizeof command - (size_t)n, format, arguments);
    va_end(arguments);
    FILE *stream = popen(command, "r");
    size_t used = stream ? fread(output, 1, sizeof output - 1, stream) : 0;
    output[used] = 0;
    if (!stream || pclose(stream)) fail_msg("command failed: %s: %s", command, output);
    return output;
}

int count_lock_keys(const char *prefix) {
    int n = 0;
    char text[65536];
    snprintf(text, sizeof text, "%s", etcdctl("get --prefix --keys-only '%s'", prefix));
    for (char *rest, *line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest))
        if (!strstr(line, "%token")) n++;
    return n;
}

/* Omits the leases from which connections read the start time. They have etcd's minimum TTL, which
 * no test asks for, and may expire at any moment. */
static int list_leases(char ret_last[LEASE_ID_SIZE]) {
    char list[65536];
    int n = 0;
    etcdctl("put barrier 1"); /* The list of leases is not linearizable. */
    snprintf(list, sizeof list, "%s", etcdctl("lease list"));
    assert_non_null(strstr(strtok(list, "\n"), "found "));

    for (const char *id; (id = strtok(NULL, "\n"));) {
        int ttl_s = 0;
        sscanf(etcdctl("lease timetolive %s", id), "lease %*s granted with TTL(%d", &ttl_s);
        if (ttl_s <= 2) continue;
        snprintf(ret_last, LEASE_ID_SIZE, "%s", id);
        n++;
    }
    return n;
}

int count_leases(void) {
    char id[LEASE_ID_SIZE];
    return list_leases(id);
}

void get_only_lease(char ret_id[LEASE_ID_SIZE]) {
    assert_int_equal(list_leases(ret_id), 1);
}

double metric_at(const struct server *server, const char *name, const char *label) {
    char command[256];
    char line[1024];
    double sum = 0;

    snprintf(command, sizeof command, "curl -s -m 5 http://127.0.0.1:%d/metrics", server->port);
    FILE *stream = popen(command, "r");
    while (stream && fgets(line, sizeof line, stream))
        if (strncmp(line, name, strlen(name)) == 0 && strstr(line, label))
            sum += atof(strrchr(line, ' '));
    if (!stream || pclose(stream)) fail_msg("cannot read the member's metrics");
    return sum;
}

double metric(const char *name, const char *label) {
    return metric_at(&members[0], name, label);
}

int count_requests(const char *method) {
    char label[64];
    snprintf(label, sizeof label, "grpc_method=\"%s\"", method);
    return (int)metric("grpc_server_started_total", label);
}

int64_t store_revision(void) {
    const char *field = strstr(etcdctl("get x -w json"), "\"revision\":");
    return field ? atoll(field + strlen("\"revision\":")) : -1;
}

int etcd_version(void) {
    int major;
    int minor;
    int patch;
    const char *field = strstr(etcdctl("endpoint status -w json"), "\"version\":");
    assert_non_null(field);
    assert_int_equal(sscanf(field, "\"version\":\"%d.%d.%d", &major, &minor, &patch), 3);
    return major * 10000 + minor * 100 + patch;
}

int run_group(const char *name, const struct CMUnitTest tests[], size_t n) {
    if (access("/usr/bin/etcd", X_OK)) {
        printf("1..0 # SKIP etcd is not installed\n");
        return 0;
    }
    if (getenv("ONLY")) cmocka_set_test_filter(getenv("ONLY"));
    return _cmocka_run_group_tests(name, tests, n, NULL, NULL);
}
