/* Injects one fault at a time and checks that doctor reports exactly the expected findings. */
#include "lab/harness/skew.h"
#include "os/clock.h"
#include "pawl_private.h"
#include "tests/c/lib/active_clock.h"
#include "tests/c/lib/timing.h"
#include "tests/c/system/redlock/cluster.h"
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <cmocka.h>

struct findings {
    char problems[400]; /* the ID and level of each problem, as in "L01 warning " */
    char texts[6000];   /* one line per finding */
    int passed;
    int with_advice; /* the number of problems that have both a reason and a fix */
};

static const char *level_name(int level) {
    if (level == PAWL_CHECK_UNSAFE) return "unsafe";
    return level == PAWL_CHECK_WARNING ? "warning" : "skipped";
}

static int record_finding(const pawl_finding *finding, void *data) {
    struct findings *findings = data;

    /* Other tests cover the findings that all backends share. */
    if (finding->id[0] == 'C') return 0;
    snprintf(findings->texts + strlen(findings->texts),
             sizeof findings->texts - strlen(findings->texts), "%s: %s; %s\n", finding->subject,
             finding->observed, finding->fix);
    if (finding->level == PAWL_CHECK_OK) {
        findings->passed++;
        return 0;
    }

    snprintf(findings->problems + strlen(findings->problems),
             sizeof findings->problems - strlen(findings->problems), "%s %s ", finding->id,
             level_name(finding->level));
    findings->with_advice += *finding->reason && *finding->fix;
    return 0;
}

static struct server replica;
static void add_replica(void) {
    memset(&replica, 0, sizeof replica);
    server_start_redis(&replica, NULL);
    free(server_redis(replica.port, "REPLICAOF 127.0.0.1 %d", servers[0].port));
    await_info(servers[0].port, "connected_slaves:1");
}

static void stop_third(void) {
    server_kill(&servers[2], SIGSTOP);
}

static void kill_second(void) {
    server_kill(&servers[1], SIGKILL);
}

static void flush_and_recover_second(void) {
    pawl_client *client = open_client(cluster_url, 60000);
    flush_instance(1);
    recover_instance(1, client, "recover");
    pawl_close(client);
}

static void flush_majority(void) {
    for (int i = 1; i < 3; i++)
        flush_instance(i);
}

static void flush_all_and_kill_second(void) {
    flush_all_instances();
    kill_second();
}

static void make_save_fail(void) {
    char command[96];
    snprintf(command, sizeof command, "rm -r '%s'", servers[1].dir);
    assert_int_equal(system(command), 0);

    free(server_redis(servers[1].port, "BGSAVE"));
    await_info(servers[1].port, "rdb_last_bgsave_status:err");
}

static void step_clock(void) {
    servers[2].preload = skew_library();
    server_restart(&servers[2]);
    skew_set(&servers[2], 5000);
}

static void delay_third(void) {
    proxy_delay(proxies[2], PROXY_TO_CLIENT, 80);
}

static void use_long_ttl(void) {
    initialize_cluster(10000);

    /* The holder of a lease of 20 minutes has crashed. */
    for (int i = 0; i < INSTANCE_COUNT; i++)
        free(server_redis(servers[i].port, "ZADD pawl:%%r:leases %lld pawl:long",
                          (long long)time(NULL) * 1000 + 1200000));
}

static const struct scenario {
    const char *name;
    int instance; /* receives the command */
    const char *command;
    void (*inject_fault)(void);
    const char *parameter;
    const char *problems; /* always includes L08, because the instances share a host */
    const char *expected_text;
    int64_t wait_ms; /* 0 selects a generous default */
} scenarios[] = {
    {"healthy instances pass", 0, NULL, NULL, "", "L08 warning ",
     "quorum: 3 of 3 instances vote, 2 are needed"},
    {"an eviction policy causes a warning", 1, "CONFIG SET maxmemory-policy allkeys-lru", NULL, "",
     "R03 warning L08 warning ", "policy allkeys-lru"},
    {"an eviction policy with maxmemory is unsafe", 1,
     "CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru", NULL, "", "R03 unsafe L08 warning ",
     "maxmemory 104857600"},
    /* Guarantees: redlock-6 */
    {"a recovered instance shows its voting delay", 0, NULL, flush_and_recover_second, "",
     "L01 warning L07 warning L08 warning ", "votes again in "},
    {"data loss on a majority is unsafe", 0, NULL, flush_majority, "",
     "L01 warning L01 warning L07 unsafe L08 warning ",
     "does not vote; no quorum has the token counter; run pawl init URL --floor N"},
    {"an incomplete first start is explained", 0, NULL, flush_all_and_kill_second, "",
     "L01 warning L01 warning L01 warning L07 unsafe L08 warning ",
     "is empty and does not vote; a first start needs all instances"},
    {"a stopped instance causes a warning", 0, NULL, stop_third, "",
     "L01 warning L07 warning L08 warning ", "timed out"},
    {"a stopped instance is found within a short deadline", 0, NULL, stop_third, "",
     "L01 warning L07 warning L08 warning ", "quorum: 2 of 3 instances vote", 4000},
    {"a killed instance causes a warning", 0, NULL, kill_second, "",
     "L01 warning L07 warning L08 warning ", "quorum: 2 of 3 instances vote"},
    {"durable=yes without appendfsync always is unsafe", 0, "CONFIG SET appendonly yes", NULL,
     "?durable=yes", "L05 unsafe L05 unsafe L05 unsafe L08 warning ",
     "appendonly yes, appendfsync everysec, durable=yes"},
    {"a failed save is unsafe", 1, NULL, make_save_fail, "", "R06 unsafe L08 warning ",
     ": failed;"},
    {"a replica causes a warning", 0, NULL, add_replica, "", "L02 warning L08 warning ",
     ": 1 replicas"},
    {"clock skew causes a warning", 0, NULL, step_clock, "",
     "L01 warning L07 warning L08 warning L09 warning ", " is ahead of "},
    {"corrupt metadata causes a warning", 1, "SET pawl:%r junk", NULL, "",
     "L01 warning L07 warning L08 warning ", "the key 'pawl:%r' is damaged"},
    {"the permissions of a distant instance are checked", 2, "ACL SETUSER default -scan",
     delay_third, "", "L08 warning R12 warning ", ": +scan;"},
    {"a long TTL causes a warning", 0, NULL, use_long_ttl, "", "L08 warning L10 warning ",
     "longest lease that may be held is 1"},
};

static void test_scenario_has_expected_findings(void **state) {
    const struct scenario *scenario = *state;
    struct findings findings = {.passed = 0};
    initialize_cluster(60000);

    if (scenario->command)
        free(server_redis(servers[scenario->instance].port, "%s", scenario->command));
    if (scenario->inject_fault) scenario->inject_fault();
    pawl_client *client = open_client_with(scenario->parameter, 60000);

    int64_t start_ns = active_clock_ns();
    if (pawl_doctor(client, scenario->wait_ms ? scenario->wait_ms : 20000, record_finding,
                    &findings, &error))
        fail_msg("%s: %s", scenario->name, error.message);

    /* Doctor waits for a stopped instance only once. */
    if (scenario->inject_fault == stop_third)
        assert_elapsed_ms(active_elapsed_ms(start_ns), 0, 4000);
    pawl_close(client);

    int problem_count = 0;
    for (const char *match = findings.problems; (match = strpbrk(match, "LR")); match++)
        problem_count++;
    if (strcmp(findings.problems, scenario->problems) != 0 ||
        !strstr(findings.texts, scenario->expected_text) || findings.with_advice != problem_count)
        fail_msg("%s: expected %s with '%s', found %s:\n%s", scenario->name, scenario->problems,
                 scenario->expected_text, findings.problems, findings.texts);
    assert_true(findings.passed > 0);
}

static void test_each_missing_permission_is_reported(void **state) {
    static const char *const permissions[] = {
        "eval", "evalsha", "time", "mget",   "getrange", "set",     "setrange",  "del", "pexpire",
        "pttl", "zadd",    "zrem", "zrange", "zrank",    "publish", "subscribe", "scan"};
    char app_url[300];
    char granted[400] = "";
    (void)state;
    initialize_cluster(10000);

    for (size_t i = 0; i < sizeof permissions / sizeof *permissions; i++)
        snprintf(granted + strlen(granted), sizeof granted - strlen(granted), " +%s",
                 permissions[i]);
    snprintf(app_url, sizeof app_url, "redlock://app:secret@%s",
             cluster_url + strlen("redlock://"));

    for (size_t i = 0; i <= sizeof permissions / sizeof *permissions; i++) {
        /* The last iteration revokes a permission that pawl does not need. */
        const char *revoked = i < sizeof permissions / sizeof *permissions ? permissions[i] : "acl";
        struct findings findings = {.passed = 0};
        for (int k = 0; k < INSTANCE_COUNT; k++)
            free(server_redis(servers[k].port,
                              "ACL SETUSER app reset on >secret ~pawl:* &pawl:* +info +get%s -%s",
                              granted, revoked));
        pawl_client *client = open_client(app_url, 60000);
        if (pawl_doctor(client, 20000, record_finding, &findings, &error))
            fail_msg("%s: %s", revoked, error.message);
        pawl_close(client);
        for (int k = 0; k < INSTANCE_COUNT; k++) {
            char expected[160];
            snprintf(expected, sizeof expected,
                     strcmp(revoked, "acl")
                         ? "permissions at 127.0.0.1:%d: +%s; ACL SETUSER ... +%s\n"
                         : "permissions at 127.0.0.1:%d: all required permissions are granted",
                     proxy_port(proxies[k]), revoked, revoked);
            if (!strstr(findings.texts, expected))
                fail_msg("expected '%s' in the findings:\n%s", expected, findings.texts);
        }
        if (strcmp(revoked, "pexpire") == 0 || strcmp(revoked, "zrange") == 0)
            assert_non_null(strstr(findings.problems, "R12 unsafe R12 unsafe R12 unsafe "));
        if (strcmp(revoked, "scan") == 0)
            assert_non_null(strstr(findings.problems, "R12 warning R12 warning R12 warning "));
    }
}

static int teardown(void **state) {
    if (replica.port) server_stop(&replica);
    replica.port = 0;
    return cluster_stop(state);
}

int main(void) {
    struct CMUnitTest tests[sizeof scenarios / sizeof *scenarios + 1];
    for (size_t i = 0; i < sizeof scenarios / sizeof *scenarios; i++)
        tests[i] = (struct CMUnitTest){scenarios[i].name, test_scenario_has_expected_findings,
                                       cluster_start, teardown, (void *)&scenarios[i]};
    tests[sizeof scenarios / sizeof *scenarios] = (struct CMUnitTest){
        "each missing permission is reported", test_each_missing_permission_is_reported,
        cluster_start, cluster_stop, NULL};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
