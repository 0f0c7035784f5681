/* Kills the wrapper that holds a lock for a command, and checks whether the command survives.
 * Compares `etcdctl lock` with `pawl run`. */
#include "lab/scenarios/fixture.h"
#include "os/clock.h"
#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

/* A command that writes ten times a second, and logs "NAME SECONDS.NS STATUS". */
static const char script[] =
    "echo $$ >%s/%s.pid; while :; do %s; echo \"%s $(date +%%s.%%N) $?\" >>%s/log; sleep 0.1; done";

struct job {
    const char *name;
    char pid_file[96];
    pid_t wrapper;
    pid_t command; /* 0 until the command has started */
    int hold;
};

static void start_job(struct fixture *fixture, struct job *job, const struct server *etcd) {
    char write[200];
    char line[700];
    char endpoint[64];

    snprintf(job->pid_file, sizeof job->pid_file, "%s/%s.pid", fixture_dir(fixture), job->name);
    if (fixture_variant(fixture) == VARIANT_GUARDED)
        snprintf(write, sizeof write,
                 "echo %s | '%s' guard put dir:%s/guard resource 2>>%s/refusals", job->name,
                 fixture_pawl(), fixture_dir(fixture), fixture_dir(fixture));
    else
        snprintf(write, sizeof write, "echo %s >%s/resource", job->name, fixture_dir(fixture));

    snprintf(line, sizeof line, script, fixture_dir(fixture), job->name, write, job->name,
             fixture_dir(fixture));
    snprintf(endpoint, sizeof endpoint, "--endpoints=127.0.0.1:%d", etcd->port);
    job->wrapper = fork();
    if (job->wrapper) return;

    signal(SIGTERM, SIG_DFL);
    signal(SIGINT, SIG_DFL);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (!freopen("/dev/null", "w", stdout) || !freopen("/dev/null", "w", stderr)) _exit(127);

    setenv("ETCDCTL_API", "3", 1);
    if (fixture_has_pawl(fixture))
        execl(fixture_pawl(), "pawl", "run", "-u", etcd->url, "-t", "2s", "lock", "--", "sh", "-c",
              line, (char *)NULL);
    else
        execlp("etcdctl", "etcdctl", endpoint, "lock", "--ttl=2", "lock", "--", "sh", "-c", line,
               (char *)NULL);
    _exit(127);
}

static bool has_started(void *data) {
    struct job *job = data;
    FILE *file = fopen(job->pid_file, "re");
    if (file && fscanf(file, "%d", &job->command) != 1) job->command = 0;
    if (file) fclose(file);
    return job->command > 0;
}

static void wait_for_start(struct fixture *fixture, struct job *job, int ms) {
    fixture_wait_until(fixture, has_started, job, ms, "the command to run");
    fixture_log(fixture, "%s's command runs (pid %d)", job->name, (int)job->command);
    trace_add_span(fixture_trace(fixture), SPAN_HOLD, job->name, clock_now_ns());
    job->hold = fixture_trace(fixture)->n_spans - 1;
}

static bool has_exited(void *data) {
    const struct job *job = data;
    char path[64];
    char state = 0;

    snprintf(path, sizeof path, "/proc/%d/stat", (int)job->command);
    FILE *file = fopen(path, "re");
    if (file && fscanf(file, "%*d (%*[^)]) %c", &state) != 1) state = 0;
    if (file) fclose(file);
    return !file || state == 'Z';
}

/* Adds the writes that the commands logged to the trace. */
static void read_log(struct fixture *fixture, const struct job jobs[2]) {
    char path[96];
    char name[8];
    long long seconds;
    long long ns;
    int status;
    int64_t offset = clock_now_ns() - clock_wall_us() * 1000;

    snprintf(path, sizeof path, "%s/log", fixture_dir(fixture));
    FILE *file = fopen(path, "re");
    while (file && fscanf(file, "%7s %lld.%lld %d", name, &seconds, &ns, &status) == 4) {
        bool accepted = status == 0;
        struct point *point =
            trace_add_point(fixture_trace(fixture), accepted ? POINT_ACCEPTED : POINT_REFUSED, name,
                            seconds * NS_PER_S + ns + offset);
        point->hold = strcmp(name, "A") == 0 ? jobs[0].hold : jobs[1].hold;
        snprintf(point->text, sizeof point->text, accepted ? "%s writes" : "%s is refused", name);
    }
    if (file) fclose(file);
}

static void run(struct fixture *fixture) {
    struct server *etcd = fixture_server(fixture);
    struct job jobs[2] = {{.name = "A"}, {.name = "B"}};
    struct job *a = &jobs[0];
    struct job *b = &jobs[1];

    server_start_etcd(etcd, NULL);
    prctl(PR_SET_CHILD_SUBREAPER, 1);
    fixture_log(fixture, fixture_has_pawl(fixture) ? "A: pawl run -t 2s lock -- sh -c ..."
                                                   : "A: etcdctl lock --ttl=2 lock -- sh -c ...");
    start_job(fixture, a, etcd);
    wait_for_start(fixture, a, 10000);
    start_job(fixture, b, etcd);
    fixture_sleep(300);
    kill(a->wrapper, SIGKILL);
    fixture_log(fixture, "A's wrapper is killed (SIGKILL)");
    snprintf(trace_add_point(fixture_trace(fixture), POINT_KILLED, "A", clock_now_ns())->text, 160,
             "the wrapper is killed");

    bool dead = poll_until(has_exited, a, 1000);
    fixture_trace(fixture)->spans[a->hold].to = dead ? clock_now_ns() : INT64_MAX;
    fixture_trace(fixture)->spans[a->hold].outcome = HISTORY_KILLED;
    fixture_log(fixture, dead ? "A's command has exited too" : "A's command keeps running");
    wait_for_start(fixture, b, 15000);
    fixture_sleep(500);

    for (int i = 0; i < 2; i++) {
        kill(jobs[i].wrapper, SIGKILL);
        if (jobs[i].command) kill(jobs[i].command, SIGKILL);
    }
    fixture_trace(fixture)->ended = clock_now_ns();
    read_log(fixture, jobs);
}

const struct scenario scenario_wrapper_killed = {
    .name = "wrapper-killed",
    .title = "the wrapper that holds the lock is killed, and its command keeps running",
    .summary = "A wrapper acquires the lock and runs a command. The wrapper receives SIGKILL, for "
               "example from the OOM killer. Its lease expires, and another host starts the same "
               "command while the first is still running.",
    .assumption = "The command runs only while the lock is held.",
    .explanation = "The command is a separate process and can outlive the wrapper. pawl run uses "
                   "two supervising processes. If either dies, the other kills the command's "
                   "process tree before the lock is released.",
    .service = "etcd",
    .needs = "etcd etcdctl",
    .naive = &naive_etcd,
    .naive_description = "etcdctl lock NAME CMD",
    .naive_breaks = true,
    .run = run};
