/* pawl-lab torture: workers acquire locks and write while scheduled faults hit processes, networks
 * and servers. A single thread drives the workers and the faults, and check.c checks the
 * history. */
#include "lab/harness/sandbox.h"
#include "lab/harness/service.h"
#include "lab/lab.h"
#include "lab/scenarios/fixture.h"
#include "lab/torture/bank.h"
#include "lab/torture/workload.h"
#include "os/clock.h"
#include "pawl_guard.h"
#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

/* This limit only detects hangs, so it allows for an overloaded machine. */
enum { RECOVERY_TIMEOUT_MS = 180000 };

enum { DEFAULT_SLOTS = 3 };

static const char help[] =
    "usage: pawl-lab torture --backend NAME [options]\n"
    "  --backend NAME   file, redis, redis-sentinel, redis-cluster, redis-spread, redlock,\n"
    "                   postgresql, postgresql-standby, pgbouncer, mysql, etcd or kubernetes\n"
    "  --workload NAME  locks (default), slots, readers or sets use library clients;\n"
    "                   bank uses jobs under pawl run --seal\n"
    "  --slots N        slots per semaphore in the slots workload (default: 3)\n"
    "  --minutes N      duration, from 0.3 to 10000 (default: 1)\n"
    "  --rtt DUR        add this round-trip time for all clients, such as 5ms\n"
    "  --callers N      concurrent callers per client, half of them async (default: 1)\n"
    "  --hold DUR       add this time to each hold, such as 600ms\n"
    "  --seed S         random seed for the fault schedule (default: chosen at random)\n"
    "  --schedule       print the fault schedule and exit\n"
    "  --guard WHERE    dir (a local directory, default) or service (the lock service)\n"
    "                   for the bank workload: table (default) or none\n"
    "  --isolation L    for the bank workload: read-committed (default), repeatable-read\n"
    "                   or serializable\n"
    "  --save FILE      save the history for pawl-lab check\n"
    "  --json           print the result as a JSON object\n"
    "Exit status: 0 no violation, 1 violation, 125 error, 130 interrupted, 143 terminated.\n";

/* --- the history --- */

static void record_event(struct torture_run *run, const struct history_event *event) {
    char line[512];
    history_add(run->history, event);
    size_t n = run->save ? history_line(event, line, sizeof line) : 0;
    if (n) fwrite(line, 1, n, run->save);
    if (event->type != HISTORY_HOLD) return;

    run->holds = realloc(run->holds, ((size_t)run->n_holds + 1) * sizeof *run->holds);
    if (!run->holds) abort();

    run->holds[run->n_holds] = *event;
    run->holds[run->n_holds].lock = strdup(event->lock);
    run->holds[run->n_holds].semaphore = event->semaphore ? strdup(event->semaphore) : NULL;
    run->holds[run->n_holds++].worker = NULL;
}

static void record_holds(struct torture_run *run, const struct torture_worker *worker) {
    struct history_event hold = worker->hold;
    record_event(run, &hold);

    for (int i = 0; i < worker->acquire.n_also; i++) {
        hold.lock = worker->acquire.also[i];
        hold.token = (uint64_t)worker->grant.also_tokens[i];
        record_event(run, &hold);
    }
}

static void end_hold(struct torture_run *run, struct torture_worker *worker, int64_t at,
                     enum history_outcome outcome) {
    if (worker->hold.type != HISTORY_HOLD) return;
    int64_t lost_ns = worker_hold_end(worker->thread, at);
    worker->hold.end = lost_ns < at ? lost_ns : at;
    if (worker->hold.end < worker->hold.start) worker->hold.end = worker->hold.start;
    worker->hold.outcome = lost_ns < at ? HISTORY_LOST : outcome;
    run->lost += lost_ns < at;

    /* A paused caller can receive a lock that pawl_check already reports as lost. */
    if (lost_ns > worker->hold.start) record_holds(run, worker);
    worker->hold.type = HISTORY_TYPES;
}

/* --- the workers --- */

static int64_t pick_random(struct torture_worker *worker, int64_t low, int64_t high) {
    return torture_random_between(&worker->random, low, high);
}

static void start_client(struct torture_run *run, struct torture_client *client) {
    int index = (int)(client - run->clients);
    uint64_t seed =
        (uint64_t)run->options->seed * 1000003 + (uint64_t)(index * 1009 + client->incarnation);

    snprintf(client->name, sizeof client->name, "w%d.%d", index, client->incarnation++);
    client->config.name = client->name;
    client->stopped_until_ns = 0;
    worker_start_group(client->threads, run->options->callers, &client->config);

    for (int i = 0; i < run->options->callers; i++) {
        struct torture_worker *worker = &client->workers[i];
        snprintf(worker->name, sizeof worker->name, "%s/%d", client->name, i);
        worker->thread = &client->threads[i];
        worker->random = seed + ((uint64_t)i << 32);
        worker->state = IDLE;
        worker->hold.type = HISTORY_TYPES;
        worker->due_ns = clock_now_ns();
    }
}

static void kill_client(struct torture_run *run, struct torture_client *client) {
    /* End the holds first, because the kernel may release a lock as soon as the process dies. */
    for (int i = 0; i < run->options->callers; i++)
        end_hold(run, &client->workers[i], clock_now_ns(), HISTORY_KILLED);
    worker_destroy_group(client->threads, run->options->callers);
}

static void replace_crashed_client(struct torture_run *run, struct torture_client *client) {
    fprintf(stderr, "  crashed: %s\n", client->name);
    run->crashes++;
    kill_client(run, client);
    start_client(run, client);
}

/* Concurrent callers act in bursts. That fills the pipelines while the average load stays low. */
static int64_t next_request_ns(const struct torture_run *run, const struct torture_worker *worker) {
    int64_t period_ns = 100 * NS_PER_MS;
    if (run->options->callers == 1) return worker->due_ns;
    return (worker->due_ns / period_ns + 1) * period_ns;
}

static void send_request(struct torture_worker *worker, enum worker_op op,
                         enum worker_state state) {
    struct worker_request request = {.op = op};
    snprintf(request.lock, sizeof request.lock, "%s", worker->lock);
    snprintf(request.data, sizeof request.data, "%s", worker->name);
    worker->state = state;
    worker_send(worker->thread, &request);
}

/* Sends the worker its next random request. Recovered workers stop competing with the others. */
static void send_next_request(struct torture_run *run, struct torture_worker *worker, int64_t now) {
    if (worker->state == IDLE && !run->draining && !torture_has_recovered(run, worker)) {
        worker->acquire = workload_choose_acquire(run->options, &worker->random);
        memcpy(worker->lock, worker->acquire.lock, sizeof worker->lock);
        worker->requested_ns = now;
        worker->state = ACQUIRING;
        worker_send(worker->thread, &worker->acquire);
    } else if (worker->state == HOLDING) {
        int writes_in_four = run->options->callers == 1 ? 3 : 1;
        if (!worker->hold.shared && pick_random(worker, 0, 3) >= 4 - writes_in_four)
            send_request(worker, WORKER_WRITE, WRITING);
        else {
            end_hold(run, worker, now, HISTORY_RELEASED);
            send_request(worker, WORKER_RELEASE, RELEASING);
        }
    }
}

static bool is_quiet(const struct torture_run *run, int64_t now) {
    return now > clock_after_ms(run->began_ns, torture_length_ms(run->options) - TORTURE_QUIET_MS);
}

static void on_acquire_reply(struct torture_run *run, struct torture_worker *worker,
                             const struct worker_reply *reply) {
    if (reply->code) {
        run->busy += reply->code == PAWL_EBUSY || reply->code == PAWL_ETIMEOUT;
        run->failed += reply->code != PAWL_EBUSY && reply->code != PAWL_ETIMEOUT;
        if (reply->code != PAWL_EBUSY && reply->code != PAWL_ETIMEOUT)
            snprintf(run->last_failure, sizeof run->last_failure, "%.299s", reply->text);
        record_event(run, &(struct history_event){.type = HISTORY_WAIT,
                                                  .outcome = HISTORY_FAILED,
                                                  .worker = worker->name,
                                                  .lock = worker->lock,
                                                  .start = worker->requested_ns,
                                                  .end = reply->done_ns,
                                                  .requested = HISTORY_NEVER});
        worker->state = IDLE;
        worker->due_ns = reply->done_ns + pick_random(worker, 1, 50) * NS_PER_MS;
        return;
    }

    run->grants++;
    worker->grant = *reply;
    if (reply->slot) workload_slot_name(worker->acquire.lock, reply->slot, worker->lock);
    worker->last_grant_ns = reply->done_ns;
    worker->hold =
        (struct history_event){.type = HISTORY_HOLD,
                               .worker = worker->name,
                               .lock = worker->lock,
                               .token = (uint64_t)reply->token,
                               .start = reply->done_ns,
                               .requested = worker->requested_ns,
                               .shared = worker->acquire.shared,
                               .semaphore = worker->acquire.slots ? worker->acquire.lock : NULL,
                               .slots = worker->acquire.slots};
    if (fixture_bug_enabled("old-token"))
        worker->hold.token = (UINT64_C(1) << 53) - worker->hold.token;

    worker->state = HOLDING;
    /* Most holds are short. One in ten may last long enough to need renewals. */
    bool is_short = pick_random(worker, 0, 9) || is_quiet(run, reply->done_ns);
    int64_t max_hold_ms = is_short ? 40 : 2 * run->options->target->ttl_ms;
    worker->due_ns = reply->done_ns + pick_random(worker, 0, max_hold_ms) * NS_PER_MS;
    if (!is_quiet(run, reply->done_ns)) worker->due_ns += run->options->hold_ns;
}

static void on_write_reply(struct torture_run *run, struct torture_worker *worker,
                           const struct worker_reply *reply) {
    bool accepted = reply->code == PAWL_OK;
    run->accepted += accepted;
    run->refused += reply->code == PAWL_GSTALE;
    run->indeterminate += !accepted && reply->code != PAWL_GSTALE;
    if (!accepted && reply->code != PAWL_GSTALE)
        snprintf(run->last_failure, sizeof run->last_failure, "write: %.280s", reply->text);

    if (accepted || reply->code == PAWL_GSTALE)
        record_event(
            run, &(struct history_event){.type = HISTORY_WRITE,
                                         .outcome = accepted ? HISTORY_ACCEPTED : HISTORY_REFUSED,
                                         .worker = worker->name,
                                         .lock = worker->lock,
                                         .token = (uint64_t)reply->token,
                                         .start = reply->began_ns,
                                         .end = reply->done_ns,
                                         .requested = HISTORY_NEVER});
    worker->state = HOLDING;
    worker->due_ns = reply->done_ns + pick_random(worker, 0, 20) * NS_PER_MS;
}

static void receive_reply(struct torture_run *run, struct torture_worker *worker) {
    struct worker_reply reply;
    if (!worker_receive(worker->thread, 0, &reply)) return;

    switch (worker->state) {
    case ACQUIRING:
        on_acquire_reply(run, worker, &reply);
        break;
    case WRITING:
        on_write_reply(run, worker, &reply);
        break;
    case RELEASING:
        worker->state = IDLE;
        worker->due_ns = reply.done_ns + pick_random(worker, 0, 30) * NS_PER_MS;
        break;
    default:
        break;
    }
}

/* --- fault injection --- */

static void set_network_fault(struct torture_run *run, enum fault_kind kind, int i, bool on,
                              int64_t ms) {
    if (kind == FAULT_FREEZE) proxy_freeze(run->proxies[i], on);
    if (kind == FAULT_CUT) proxy_cut(run->proxies[i], on);
    if (kind == FAULT_DELAY) proxy_delay(run->proxies[i], PROXY_TO_CLIENT, on ? ms : 0);
}

static void inject_network_fault(struct torture_run *run, struct fault *fault,
                                 int64_t deadline_ns) {
    int servers = run->options->target->servers;
    for (int i = 0; i < servers; i++) {
        if (fault->index != i && fault->index != servers) continue;
        set_network_fault(run, fault->kind, i, true, fault->duration_ms);
        if (run->heal_ns[i][fault->kind] < deadline_ns) run->heal_ns[i][fault->kind] = deadline_ns;
    }
    fault->ended_ns = 0;
}

static void pause_server(struct torture_run *run, int i) {
    const struct torture_target *target = run->options->target;
    struct server *server = &run->servers[i];
    if (!server->pid || run->pauses[i] != NOT_PAUSED) return;

    bool can_resume = !target->can_resume || target->can_resume(server);
    run->pauses[i] = can_resume ? PAUSED : PAUSED_UNTIL_RESTART;
    server_kill(server, SIGSTOP);
}

static void resume_server(struct torture_run *run, int i) {
    struct server *server = &run->servers[i];
    if (run->pauses[i] == PAUSED_UNTIL_RESTART) {
        server_kill(server, SIGKILL);
        server_spawn(server);
    } else {
        server_kill(server, SIGCONT);
    }
    run->pauses[i] = NOT_PAUSED;
}

static void inject_fault(struct torture_run *run, struct fault *fault, int64_t now) {
    struct torture_client *client = &run->clients[fault->index % TORTURE_CLIENTS];
    struct server *server = &run->servers[fault->index % TORTURE_SERVERS];
    int64_t deadline = now + fault->duration_ms * NS_PER_MS;
    int64_t *heal_ns = &run->heal_ns[fault->index % TORTURE_SERVERS][fault->kind];

    if (fault->kind == FAULT_CRASH && run->failover.ops) {
        if (!failover_begin(&run->failover)) return;
        run->fault_counts[fault->kind]++;
        fault->began_ns = now;
        fault->ended_ns = clock_now_ns();
        return;
    }

    if (fault->kind >= FIRST_CLUSTER_FAULT) {
        if (!cluster_fault_begin(&run->cluster, fault)) return;
        run->fault_counts[fault->kind]++;
        fault->began_ns = now;
        *heal_ns = deadline;
        return;
    }

    run->fault_counts[fault->kind]++;
    fault->began_ns = fault->ended_ns = now;
    switch (fault->kind) {
    case FAULT_PAUSE:
        if (client->stopped_until_ns) return;
        worker_signal(client->threads, SIGSTOP);
        client->stopped_until_ns = deadline;
        return;
    case FAULT_KILL:
        kill_client(run, client);
        start_client(run, client);
        return;
    case FAULT_STOP:
        pause_server(run, fault->index);
        break;
    case FAULT_RESTART:
        if (run->heal_ns[fault->index][FAULT_STOP]) return;
        server_kill(server, server->stop_signal);
        break;
    case FAULT_DATA_LOSS:
        if (server->pid && !run->heal_ns[fault->index][FAULT_STOP])
            run->options->target->erase_data(server);
        fault->ended_ns = clock_now_ns(); /* the flush can be slow on a busy machine */
        return;
    default:
        inject_network_fault(run, fault, deadline);
        return;
    }
    if (*heal_ns < deadline) *heal_ns = deadline;
    fault->ended_ns = 0;
}

static void heal_fault(struct torture_run *run, int i, enum fault_kind kind) {
    run->heal_ns[i][kind] = 0;
    for (int n = 0; n < run->next_fault; n++) {
        struct fault *fault = &run->faults[n];
        bool open = fault->began_ns && !fault->ended_ns;
        if (open && fault->kind == kind &&
            (fault->index == i || fault->index == run->options->target->servers))
            fault->ended_ns = clock_now_ns();
    }

    if (kind >= FIRST_CLUSTER_FAULT)
        cluster_fault_end(&run->cluster, kind);
    else if (kind == FAULT_STOP)
        resume_server(run, i);
    else if (kind == FAULT_RESTART && !run->servers[i].pid)
        server_spawn(&run->servers[i]);
    else if (kind != FAULT_RESTART)
        set_network_fault(run, kind, i, false, 0);
}

/* Restarts servers that have exited, as a service manager would. PostgreSQL exits at startup if
 * processes of the previous instance are still running. */
static void restart_exited_servers(struct torture_run *run) {
    for (int i = 0; i < run->options->target->servers; i++) {
        struct server *server = &run->servers[i];
        if (server->pid && waitpid(server->pid, NULL, WNOHANG) == server->pid) server_spawn(server);
    }
}

/* Runs the faults, repairs and worker requests that are due. Returns the time of the next one. */
static int64_t run_due_events(struct torture_run *run, int64_t now) {
    int64_t due = INT64_MAX;
    for (; run->next_fault < run->n_faults; run->next_fault++) {
        int64_t at = run->began_ns + run->faults[run->next_fault].at_ms * NS_PER_MS;
        if (at > now) {
            due = at;
            break;
        }
        inject_fault(run, &run->faults[run->next_fault], now);
    }

    for (int i = 0; i < TORTURE_SERVERS; i++)
        for (int kind = 0; kind < FAULT_KINDS; kind++) {
            int64_t at = run->heal_ns[i][kind];
            if (at && at <= now)
                heal_fault(run, i, (enum fault_kind)kind);
            else if (at && at < due)
                due = at;
        }

    for (int i = 0; i < TORTURE_CLIENTS; i++) {
        struct torture_client *client = &run->clients[i];
        if (client->stopped_until_ns && client->stopped_until_ns <= now) {
            client->stopped_until_ns = 0;
            worker_signal(client->threads, SIGCONT);
        } else if (client->stopped_until_ns && client->stopped_until_ns < due)
            due = client->stopped_until_ns;
    }

    for (int i = 0; i < run->n_workers; i++) {
        struct torture_worker *worker = &run->workers[i];
        if (worker->state != IDLE && worker->state != HOLDING) continue;
        if (next_request_ns(run, worker) <= now)
            send_next_request(run, worker, now);
        else
            due = min_i64(due, next_request_ns(run, worker));
    }
    return due;
}

static void print_progress(const struct torture_run *run, int64_t now, int64_t end_ns) {
    fprintf(stderr,
            "torture %s: %" PRId64 " s of %" PRId64 ": %" PRIu64 " grants, %" PRIu64
            " lost, %" PRIu64 " writes, %" PRIu64 " rejected, %d faults injected (seed %" PRId64
            ")\n",
            run->options->target->name, (now - run->began_ns) / NS_PER_S,
            (end_ns - run->began_ns) / NS_PER_S, run->grants, run->lost, run->accepted,
            run->refused, run->next_fault, run->options->seed);
}

static bool has_active_fault(const struct torture_run *run) {
    for (int i = 0; i < run->next_fault; i++)
        if (run->faults[i].began_ns && !run->faults[i].ended_ns) return true;
    return false;
}

static bool is_over(const struct torture_run *run, int64_t now) {
    if (!run->recovery_ns) return false;
    return torture_count_stuck(run) == 0 ||
           now >= clock_after_ms(run->recovery_ns, RECOVERY_TIMEOUT_MS);
}

static void receive_replies(struct torture_run *run, int64_t deadline) {
    struct pollfd fds[TORTURE_CLIENTS * WORKER_MAX_GROUP];
    for (int i = 0; i < run->n_workers; i++)
        fds[i] = (struct pollfd){.fd = run->workers[i].thread->sock, .events = POLLIN};
    if (poll(fds, (nfds_t)run->n_workers, clock_poll_ms(clock_now_ns(), deadline)) <= 0) return;

    for (int i = 0; i < run->n_workers && !lab_interrupted; i++) {
        if (fds[i].revents & POLLHUP) {
            replace_crashed_client(run, &run->clients[i / run->options->callers]);
            return;
        }
        if (fds[i].revents) receive_reply(run, &run->workers[i]);
    }
}

static void run_workload(struct torture_run *run) {
    int64_t end = run->began_ns + torture_length_ms(run->options) * NS_PER_MS;
    int64_t report = run->began_ns + 10 * NS_PER_S;
    int64_t check = 0;

    for (int64_t now; !is_over(run, now = clock_now_ns()) && !lab_interrupted;) {
        int64_t due = run_due_events(run, now);
        if (!run->recovery_ns && now >= end && !has_active_fault(run)) run->recovery_ns = now;

        if (check < now) {
            restart_exited_servers(run);
            if (run->failover.ops) failover_poll(&run->failover);
            check = now + 200 * NS_PER_MS;
        }
        if (check < due) due = check;
        if (report < now) {
            print_progress(run, now, end);
            report += 10 * NS_PER_S;
        }
        if (report < due) due = report;
        if (now < end && end < due) due = end;
        receive_replies(run, due);
    }
}

static bool all_workers_idle(const struct torture_run *run) {
    for (int i = 0; i < run->n_workers; i++)
        if (run->workers[i].state != IDLE) return false;
    return true;
}

/* Deadlocked workers never become idle, so their locks count as leaked too. */
static void check_for_leaks(struct torture_run *run) {
    int64_t end = clock_now_ns() + 60 * NS_PER_S;
    run->draining = true;

    for (int64_t now; !all_workers_idle(run) && (now = clock_now_ns()) < end && !lab_interrupted;)
        receive_replies(run, min_i64(run_due_events(run, now), now + 200 * NS_PER_MS));
    run->leaked = workload_count_leaks(run);
}

/* --- set up and tear down --- */

/* Network faults affect half of the clients. */
static void configure_clients(struct torture_run *run) {
    const struct torture_target *target = run->options->target;
    bool naive = fixture_bug_enabled("plain");
    bool open = naive || fixture_bug_enabled("open-guard");
    struct proxy *const *reliable = run->options->rtt_ns ? run->reliable_proxies : NULL;

    run->n_workers = TORTURE_CLIENTS * run->options->callers;
    snprintf(run->file, sizeof run->file, "%s/resource", run->dir);
    for (int i = 0; i < TORTURE_CLIENTS; i++) {
        struct torture_client *client = &run->clients[i];
        struct proxy *const *proxies = i >= TORTURE_CLIENTS / 2 ? run->proxies : reliable;
        client->workers = &run->workers[i * run->options->callers];
        target_lock_url(target, run->servers, proxies, run->dir, client->url, sizeof client->url);
        if (run->options->guard_on_service && target->servers > 0)
            target_guard_url(target, run->servers, proxies, run->dir, client->guard,
                             sizeof client->guard);
        else
            snprintf(client->guard, sizeof client->guard, "dir:%s/guard", run->dir);

        /* The default guard timeout would keep a worker waiting for much of a short run. */
        client->config = (struct worker_config){.url = client->url,
                                                .naive = naive ? target->naive : NULL,
                                                .ttl_ms = target->ttl_ms,
                                                .lock = "lock",
                                                .guard = open ? NULL : client->guard,
                                                .guard_wait_ms = 2 * target->ttl_ms,
                                                .file = run->file};
    }
}

static int set_up(struct torture_run *run) {
    const struct torture_target *target = run->options->target;
    char guard[96];
    char locks[96];

    snprintf(run->dir, sizeof run->dir, "%.40s/run", getenv("TMPDIR"));
    snprintf(guard, sizeof guard, "%s/guard", run->dir);
    snprintf(locks, sizeof locks, "%s/locks", run->dir);
    if (mkdir(run->dir, 0700) || mkdir(guard, 0700) || mkdir(locks, 0700))
        return lab_error("cannot create %s: %s", run->dir, strerror(errno));

    target->start(run->servers);
    run->cluster = (struct cluster_faults){.nodes = run->servers, .prefix = target->cluster_prefix};
    run->failover = (struct failover){.ops = target->failover, .servers = run->servers};
    for (int i = 0; i < target->servers; i++) {
        int64_t rtt_ns = run->options->rtt_ns;
        run->proxies[i] = torture_start_proxy(&run->servers[i], rtt_ns);
        if (rtt_ns) run->reliable_proxies[i] = torture_start_proxy(&run->servers[i], rtt_ns);
    }
    configure_clients(run);

    int code = service_init(run->clients[0].url);
    if (code) return code;

    run->began_ns = clock_now_ns();
    for (int i = 0; i < TORTURE_CLIENTS; i++)
        start_client(run, &run->clients[i]);
    return LAB_OK;
}

static void tear_down(struct torture_run *run) {
    for (int i = 0; i < TORTURE_CLIENTS; i++)
        if (run->clients[i].threads[0].pid) kill_client(run, &run->clients[i]);

    for (int i = 0; i < TORTURE_SERVERS; i++) {
        proxy_stop(run->proxies[i]);
        proxy_stop(run->reliable_proxies[i]);
        if (run->servers[i].dir[0]) server_stop(&run->servers[i]);
    }
}

/* --- the subcommand --- */

static int print_schedule(const struct torture_options *options) {
    struct fault *faults;
    int n = torture_schedule(options->target, (uint64_t)options->seed, torture_length_ms(options),
                             &faults);

    printf("torture %s, %g minutes, seed %" PRId64 "\n", options->target->name, options->minutes,
           options->seed);
    for (int i = 0; i < n; i++)
        printf("%9.3f s  %-8s %d  %" PRId64 " ms\n", (double)faults[i].at_ms / 1e3,
               fault_name(faults[i].kind), faults[i].index, faults[i].duration_ms);
    free(faults);
    return LAB_OK;
}

static int run_torture(const void *data) {
    static struct torture_run run;
    const struct torture_options *options = data;

    lab_raise_fd_limit();
    run.options = options;
    run.history = history_new();
    run.n_faults = torture_schedule(options->target, (uint64_t)options->seed,
                                    torture_length_ms(options), &run.faults);
    if (options->save && !(run.save = fopen(options->save, "we")))
        return lab_error("cannot write %s: %s", options->save, strerror(errno));

    int code = set_up(&run);
    if (code == LAB_OK) run_workload(&run);
    if (run.cluster.prefix) cluster_count_failovers(&run.cluster);
    if (code == LAB_OK) check_for_leaks(&run);
    tear_down(&run);
    if (run.save && fclose(run.save))
        code = lab_error("cannot write %s: %s", options->save, strerror(errno));
    if (lab_interrupted) return LAB_INTERRUPTED;
    if (code) return code;

    code = torture_check(&run);
    history_free(run.history);
    return code;
}

static int check_bank_options(struct torture_options *options, const char *guard) {
    options->unguarded = strcmp(guard, "none") == 0;
    if (!options->unguarded && strcmp(guard, "table") != 0)
        return lab_error("--guard must be table or none for the bank workload, not %s", guard);
    if (!options->isolation) options->isolation = "read-committed";
    if (!bank_isolation_sql(options->isolation))
        return lab_error(
            "--isolation must be read-committed, repeatable-read or serializable, not %s",
            options->isolation);
    if (options->schedule || options->save || options->callers > 1)
        return lab_error("the bank workload does not support --callers, --schedule or --save");
    if (options->target->failover)
        return lab_error("the bank workload has no failovers; use --backend redis or postgresql");
    if (options->target->servers == 0)
        return lab_error("the bank workload needs a network backend: a file lock cannot expire");
    return LAB_OK;
}

static int check_options(struct torture_options *options, const char *guard) {
    if (options->rtt_ns && !options->target->servers)
        return lab_error("--rtt needs a network backend");
    if (options->slots && options->workload != WORKLOAD_SLOTS)
        return lab_error("--slots needs --workload slots");
    if (options->hold_ns && options->workload == WORKLOAD_BANK)
        return lab_error("--hold does not apply to --workload bank");
    if (options->isolation && options->workload != WORKLOAD_BANK)
        return lab_error("--isolation needs --workload bank");
    if (!options->slots && options->workload == WORKLOAD_SLOTS) options->slots = DEFAULT_SLOTS;
    if (options->workload == WORKLOAD_READERS && options->target->no_shared_mode)
        return lab_error("the %s backend has no shared mode; use another backend for readers",
                         options->target->name);
    if (options->workload == WORKLOAD_BANK)
        return check_bank_options(options, guard ? guard : "table");

    options->guard_on_service = guard && strcmp(guard, "service") == 0;
    if (options->guard_on_service && (options->target->cluster_prefix || options->target->failover))
        return lab_error("%s can lose guard records in a failover; use --guard dir",
                         options->target->name);
    if (options->guard_on_service && options->target->no_guard)
        return lab_error("the %s backend has no guard; use --guard dir", options->target->name);
    if (guard && !options->guard_on_service && strcmp(guard, "dir") != 0)
        return lab_error("--guard must be dir or service, not %s", guard);
    return LAB_OK;
}

static int parse_workload(const char *name, enum workload *ret) {
    for (enum workload workload = 0; workload < WORKLOADS; workload++) {
        if (strcmp(name, workload_names[workload]) != 0) continue;
        *ret = workload;
        return LAB_OK;
    }
    return lab_error("--workload must be locks, slots, readers, sets or bank, not %s", name);
}

static int parse_options(int argc, char **argv, struct torture_options *options) {
    enum {
        BACKEND = 256,
        WORKLOAD,
        MINUTES,
        RTT,
        HOLD,
        CALLERS,
        SLOTS,
        SEED,
        SCHEDULE,
        GUARD,
        ISOLATION,
        SAVE,
        JSON
    };
    static const struct option long_options[] = {{"backend", required_argument, NULL, BACKEND},
                                                 {"minutes", required_argument, NULL, MINUTES},
                                                 {"rtt", required_argument, NULL, RTT},
                                                 {"hold", required_argument, NULL, HOLD},
                                                 {"callers", required_argument, NULL, CALLERS},
                                                 {"slots", required_argument, NULL, SLOTS},
                                                 {"seed", required_argument, NULL, SEED},
                                                 {"schedule", no_argument, NULL, SCHEDULE},
                                                 {"guard", required_argument, NULL, GUARD},
                                                 {"isolation", required_argument, NULL, ISOLATION},
                                                 {"save", required_argument, NULL, SAVE},
                                                 {"json", no_argument, NULL, JSON},
                                                 {"help", no_argument, NULL, 'h'},
                                                 {"workload", required_argument, NULL, WORKLOAD},
                                                 {0}};
    const char *guard = NULL;
    int option;
    char *end;
    opterr = 0;
    while ((option = getopt_long(argc, argv, ":h", long_options, NULL)) != -1)
        switch (option) {
        case BACKEND:
            for (int i = 0; torture_targets[i]; i++)
                if (strcmp(torture_targets[i]->name, optarg) == 0)
                    options->target = torture_targets[i];
            if (!options->target)
                return lab_error("--backend must be file, redis, redis-sentinel, redis-cluster, "
                                 "redis-spread, redlock, postgresql, postgresql-standby, "
                                 "pgbouncer, mysql, etcd or kubernetes, not %s",
                                 optarg);
            break;
        case MINUTES:
            options->minutes = strtod(optarg, &end);
            if (*end || !(options->minutes >= .3 && options->minutes <= 10000))
                return lab_error("--minutes must be a number from 0.3 to 10000, not %s", optarg);
            break;
        case RTT:
            if (lab_option_duration("--rtt", &options->rtt_ns)) return LAB_FAILED;
            break;
        case HOLD:
            if (lab_option_duration("--hold", &options->hold_ns)) return LAB_FAILED;
            break;
        case CALLERS:
            if (lab_option_int("--callers", 1, WORKER_MAX_GROUP, &options->callers))
                return LAB_FAILED;
            break;
        case SLOTS:
            if (lab_option_int("--slots", 1, PAWL_MAX_SLOTS, &options->slots)) return LAB_FAILED;
            break;
        case SEED:
            if (!lab_parse_int(optarg, 0, INT64_MAX, &options->seed))
                return lab_error("--seed must be an integer from 0 to %" PRId64 ", not %s",
                                 (int64_t)INT64_MAX, optarg);
            break;
        case SCHEDULE:
            options->schedule = true;
            break;
        case GUARD:
            guard = optarg;
            break;
        case ISOLATION:
            options->isolation = optarg;
            break;
        case WORKLOAD:
            if (parse_workload(optarg, &options->workload)) return LAB_FAILED;
            break;
        case SAVE:
            options->save = optarg;
            break;
        case JSON:
            options->json = true;
            break;
        case 'h':
            fputs(help, stdout);
            exit(LAB_OK);
        default:
            return lab_option_error(option, argv[optind - 1]);
        }
    if (optind != argc || !options->target)
        return lab_error("torture requires --backend\n%s", help);
    return check_options(options, guard);
}

int lab_torture(int argc, char **argv) {
    struct torture_options options = {
        .minutes = 1, .callers = 1, .seed = clock_wall_us() % 1000000};
    int code = parse_options(argc, argv, &options);
    if (code || options.schedule) return code ? code : print_schedule(&options);
    return sandbox_run(options.workload == WORKLOAD_BANK ? bank_run : run_torture, &options, true);
}
