/* When each process of `pawl run` signals the job, and what it reports. See virtual_run.h.
 *
 * A lease that was confirmed at 0 is safe until 14848. deadlines.c explains the other times. */
#include "tests/command/virtual_run.h"
#include <errno.h>
#include <stdio.h>
#include <string.h>

#define EXIT(status) ((status) << 8)

struct story {
    const char *rule;
    struct scenario scenario;
    const char *transcript;
};

static const struct story supervisor_stories[] = {
    {"a job that outlasts the TTL is left alone",
     {.exit_ms = 40000, .status = EXIT(3)},
     "0: try, start; 40000: release within 5000, close, ran, status 0x300, held 40000"},
    {"without renewals, the job is dead before the expiry",
     {.renewals_fail_ms = 1},
     "0: try, start; "
     "12748: SIGTERM before 14748; "
     "14748: SIGKILL, release within 200, close, lost, expired, status 0x9, held 14748, terminated "
     "at 12748, ended at 14748, 'no renewal was confirmed in time'"},
    {"the times count from the last renewal",
     {.renewals_fail_ms = 11000, .cleanup_ms = 300},
     "0: try, start; "
     "22748: SIGTERM before 24748; "
     "23048: release within 200, close, lost, expired, status 0xf, held 23048, terminated at "
     "22748, ended at 23048, 'no renewal was confirmed in time'"},
    {"a large job is killed earlier",
     {.renewals_fail_ms = 1, .kill_duration_ms = 500},
     "0: try, start; "
     "12748: SIGTERM before 14748; "
     "14248: SIGKILL, release within 200, close, lost, expired, status 0x9, held 14248, terminated "
     "at 12748, ended at 14248, 'no renewal was confirmed in time'"},
    {"--on-lost kill sends no SIGTERM",
     {.options.kill_on_loss = true, .renewals_fail_ms = 1},
     "0: try, start; "
     "14748: SIGKILL, release within 200, close, lost, expired, status 0x9, held 14748, ended at "
     "14748, 'no renewal was confirmed in time'"},
    {"a revoked lock leaves the job its grace",
     {.revoked_ms = 1000},
     "0: try, start; "
     "1000: SIGTERM before 14748; "
     "3000: SIGKILL, release within 200, close, lost, revoked, status 0x9, held 3000, terminated "
     "at 1000, ended at 3000, 'the library says so'"},
    {"so does a removed lock file",
     {.kind = LOCAL_FILE, .options.grace_ms = 30000, .revoked_ms = 1000},
     "0: try, start; "
     "1000: SIGTERM; "
     "31000: SIGKILL, release within 200, close, lost, revoked, status 0x9, held 31000, terminated "
     "at 1000, ended at 31000, 'the library says so'"},
    {"a loss at the moment of the exit counts",
     {.exit_ms = 1000, .revoked_ms = 1000},
     "0: try, start; "
     "1000: release within 200, close, lost, expired, held 1000, 'the command ran past the lock's "
     "last confirmed deadline'"},
    {"so does the frontend's SIGTERM",
     {.peer_terminates_ms = 1000},
     "0: try, start; "
     "4500: SIGKILL, release within 200, close, lost, expired, status 0x9, held 4500, ended at "
     "4500, 'no renewal was confirmed in time'"},
    {"even if the job has ended since",
     {.peer_terminates_ms = 1000, .exit_ms = 1100},
     "0: try, start; "
     "1100: release within 200, close, lost, expired, held 1100, 'no renewal was confirmed in "
     "time'"},
    {"the death of the frontend kills the job at once",
     {.peer_dies_ms = 1000},
     "0: try, start; "
     "1000: SIGKILL, release within 200, close, report, lost, supervision, status 0x9, held 1000, "
     "ended at 1000, 'the main pawl process was killed'"},
    {"--max-hold counts from the grant",
     {.options.max_hold_ms = 3000, .reply_ms = 100},
     "0: try; "
     "100: start; "
     "3100: SIGTERM before 14748; "
     "5100: SIGKILL, release within 200, close, lost, max hold, status 0x9, waited 100, held 5000, "
     "terminated at 3100, ended at 5100, 'held for as long as --max-hold allows'"},
    {"a loss cuts its grace short",
     {.options = {.max_hold_ms = 1000, .kill_on_loss = true}, .revoked_ms = 1500},
     "0: try, start; "
     "1000: SIGTERM before 14748; "
     "1500: SIGKILL, release within 200, close, lost, max hold, status 0x9, held 1500, terminated "
     "at 1000, ended at 1500, 'held for as long as --max-hold allows'"},
    {"the lock is kept while a process survives",
     {.peer_dies_ms = 1000, .killable_ms = 1250},
     "0: try, start; "
     "1000: SIGKILL, warn of a survivor; "
     "1100: SIGKILL; "
     "1200: SIGKILL; "
     "1250: release within 200, close, report, lost, supervision, status 0x9, held 1250, ended at "
     "1250, 'the main pawl process was killed'"},
    {"a lost lock is not",
     {.revoked_ms = 1000, .killable_ms = 50000},
     "0: try, start; "
     "1000: SIGTERM before 14748; "
     "3000: SIGKILL, release within 200, close, lost, revoked, held 3000, terminated at 1000, "
     "ended at 3000, has a survivor, 'the library says so'"},

    {"a descendant outlives a normal exit",
     {.exit_ms = 1000, .has_descendant = true},
     "0: try, start; "
     "1000: signal 18 to the frontend, leave the descendant, release within 5000, close, ran, held "
     "1000"},
    {"but not a fatal signal",
     {.exit_ms = 1000, .status = SIGSEGV, .has_descendant = true},
     "0: try, start; "
     "1000: signal 18 to the frontend, SIGTERM before 14748; "
     "3000: SIGKILL, warn 'killed descendants that did not end in time; "
     "see --grace', release within 5000, close, ran, status 0xb, held 3000"},
    {"it gets the signal that has ended the command",
     {.signal = SIGINT,
      .signal_ms = 100,
      .exit_ms = 9000,
      .has_descendant = true,
      .cleanup_ms = 300},
     "0: try, start; "
     "9000: signal 18 to the frontend, SIGINT before 19748; "
     "9300: release within 5000, close, ran, held 9300"},
    {"even if the frontend has yet to read it",
     {.signal = SIGINT,
      .is_unread = true,
      .exit_ms = 100,
      .has_descendant = true,
      .cleanup_ms = 300},
     "0: try, start; "
     "100: signal 18 to the frontend, SIGINT before 14748; "
     "400: release within 5000, close, ran, held 400"},
    {"a reload counts if the command exits within the grace",
     {.signal = SIGUSR1,
      .signal_ms = 100,
      .exit_ms = 2099,
      .has_descendant = true,
      .cleanup_ms = 300},
     "0: try, start; "
     "2099: signal 18 to the frontend, SIGTERM before 14748; "
     "2399: release within 5000, close, ran, held 2399"},
    {"and not afterwards",
     {.signal = SIGUSR1, .signal_ms = 100, .exit_ms = 2100, .has_descendant = true},
     "0: try, start; "
     "2100: signal 18 to the frontend, leave the descendant, release within 5000, close, ran, held "
     "2100"},

    {"a failed acquire starts nothing",
     {.acquire_code = PAWL_EBUSY, .reply_ms = 100},
     "0: try; "
     "100: signal 9 to the command, close, not acquired, code 1, waited 100, 'failed on purpose'"},
    {"nor does a grant without time for the grace",
     {.reply_ms = 12748, .renewals_fail_ms = 1},
     "0: try; "
     "12748: signal 9 to the command, release within 5000, close, not acquired, code 5, waited "
     "12748, was granted, 'granted too late: only 2100 ms of the 15000 ms ttl remain, which is too "
     "short to run and stop the command; "
     "use a larger ttl'"},
    {"nor one that is already lost",
     {.reply_ms = 100, .revoked_ms = 100},
     "0: try; "
     "100: signal 9 to the command, release within 200, close, lost, revoked, waited 100, 'the "
     "lock was lost before the command was started'"},
    {"a cancelled acquire counts as SIGTERM",
     {.acquire_code = PAWL_ECANCELLED},
     "0: try, signal 9 to the command, close, cancelled, code 3, status 0xf, 'failed on purpose'"},
    {"a recent session needs no verification",
     {.kind = SESSION, .reply_ms = 1500, .exit_ms = 1},
     "0: try; "
     "1500: start; "
     "1501: release within 5000, close, ran, waited 1500, held 1"},
    {"an older one does",
     {.kind = SESSION, .reply_ms = 1501, .exit_ms = 1},
     "0: try; "
     "1501: verify, start; "
     "1502: release within 5000, close, ran, waited 1501, held 1"},
    {"a stopped frontend gives the lock back",
     {.options.wait_ms = 1000, .peer_stopped_until_ms = 250, .exit_ms = 1},
     "0: acquire within 1000, release within 5000; "
     "300: acquire within 700, start; "
     "301: release within 5000, close, ran, waited 300, held 1"},
    {"a wait that has ended since asks once more",
     {.options.wait_ms = 100, .peer_stopped_until_ms = 250, .exit_ms = 1},
     "0: acquire within 100, release within 5000; "
     "300: acquire within 1, start; "
     "301: release within 5000, close, ran, waited 300, held 1"},
    {"and a try stays a try",
     {.peer_stopped_until_ms = 250, .exit_ms = 1},
     "0: try, release within 5000; "
     "300: try, start; "
     "301: release within 5000, close, ran, waited 300, held 1"},

    {"a failed release is reported",
     {.exit_ms = 1, .release_code = PAWL_EUNREACHABLE},
     "0: try, start; "
     "1: release within 5000, ran, code 5, held 1, 'failed on purpose'"},
    {"--receipt needs its confirmation",
     {.options.receipt = "file", .exit_ms = 1, .release_code = PAWL_EDENIED},
     "0: try, start; "
     "1: release within 5000, close, ran, code 6, held 1, unconfirmed, 'failed on purpose'"},
    {"--hold-at-least delays the release of a lease",
     {.options.hold_at_least_ms = 1001, .exit_ms = 1000},
     "0: try, start; "
     "1000: release after 1, close, ran, held 1000"},
    {"unless it has passed",
     {.options.hold_at_least_ms = 1000, .exit_ms = 1000},
     "0: try, start; "
     "1000: release within 5000, close, ran, held 1000"},
    {"or the command could not be run",
     {.options.hold_at_least_ms = 9000, .exit_ms = 1, .exec_errno = ENOENT},
     "0: try, start; 1: release within 5000, close, cannot exec, held 1, was granted"},
    {"without a lease, the supervisor waits",
     {.kind = SESSION, .options.hold_at_least_ms = 9000, .exit_ms = 1000},
     "0: try, start; "
     "9000: release within 5000, close, ran, held 9000"},
    {"until a signal",
     {.kind = SESSION,
      .options.hold_at_least_ms = 9000,
      .exit_ms = 1000,
      .signal = SIGINT,
      .signal_ms = 2000},
     "0: try, start; "
     "2000: warn 'released before --hold-at-least has passed, because a lock without a lease ends "
     "with its process', release within 5000, close, ran, held 2000"},
    {"or a loss",
     {.kind = SESSION, .options.hold_at_least_ms = 9000, .exit_ms = 1000, .revoked_ms = 2000},
     "0: try, start; "
     "2000: release within 5000, close, ran, code 4, held 2000, 'failed on purpose'"},
    {"--once-per waits for one period, and records a success",
     {.options = {.period_ms = 60000, .wait_ms = PAWL_FOREVER}, .exit_ms = 1000},
     "0: connect within 0, acquire within 60000, check the period within 0, start; "
     "1000: signal 18 to the frontend, record the period, release within 5000, close, ran, held "
     "1000, recorded"},
    {"but not an interrupted job",
     {.options.period_ms = 60000, .exit_ms = 1000, .signal = SIGINT, .signal_ms = 100},
     "0: try, check the period within 0, start; "
     "1000: signal 18 to the frontend, release within 5000, close, ran, held 1000, interrupted by "
     "2"},
    {"nor a failed one",
     {.options.period_ms = 60000, .exit_ms = 1000, .status = EXIT(1)},
     "0: try, check the period within 0, start; "
     "1000: release within 5000, close, ran, status 0x100, held 1000"},
    {"a failure to record it is reported",
     {.options.period_ms = 60000, .exit_ms = 1000, .commit_code = PAWL_EDENIED},
     "0: try, check the period within 0, start; "
     "1000: signal 18 to the frontend, record the period, release within 5000, close, ran, held "
     "1000, not recorded"},
    {"a period that is done starts nothing",
     {.options.period_ms = 60000, .period_is_done = true},
     "0: try, check the period within 0, signal 9 to the command, release within 5000, close, "
     "done, was granted"},
    {"nor does one that was skipped",
     {.options.period_ms = 60000, .period_code = PAWL_ESKIPPED},
     "0: try, check the period within 0, signal 9 to the command, release within 5000, close, "
     "not acquired, code 14, was granted, 'failed on purpose'"},
    {"nor one that cannot be checked",
     {.options.period_ms = 60000, .period_code = PAWL_EDENIED},
     "0: try, check the period within 0, signal 9 to the command, release within 5000, close, "
     "not acquired, code 6, 'failed on purpose'"},
    {"--rerun clears the period first",
     {.options = {.period_ms = 60000, .rerun = true}, .exit_ms = 1},
     "0: try, clear the period within 0, check the period within 0, start; "
     "1: signal 18 to the frontend, record the period, release within 5000, close, ran, held 1, "
     "recorded"},
    {"and stops if it cannot",
     {.options = {.period_ms = 60000, .rerun = true}, .period_code = PAWL_EDENIED},
     "0: try, clear the period within 0, signal 9 to the command, release within 5000, close, "
     "not acquired, code 6, 'failed on purpose'"},

    {"the command starts when the status is erased",
     {.status_erased_ms = 100, .exit_ms = 1},
     "0: try; 100: start; 101: release within 5000, close, ran, held 101"},
    {"or after 0.3 s",
     {.status_erased_ms = 5000, .exit_ms = 1},
     "0: try; 300: start; 301: release within 5000, close, ran, held 301"},
    {"a signal in that time cancels the start",
     {.status_erased_ms = 5000, .signal = SIGINT, .signal_ms = 100},
     "0: try; "
     "100: signal 9 to the command, release within 5000, close, cancelled, status 0x2, held 100, "
     "was granted"},
    {"even if it follows the confirmation",
     {.status_erased_ms = 100, .signal = SIGINT, .signal_ms = 100},
     "0: try; "
     "100: signal 9 to the command, release within 5000, close, cancelled, status 0x2, held 100, "
     "was granted"},
    {"a wait has a status, and a conflict names the holder",
     {.status_kind = STATUS_LOG, .acquire_code = PAWL_EBUSY},
     "0: start the progress, try, stop the progress, look up the holder, signal 9 to the command, "
     "close, not acquired, code 1, 'failed on purpose'"},
    {"so does a timeout",
     {.status_kind = STATUS_LOG, .acquire_code = PAWL_ETIMEOUT},
     "0: start the progress, try, stop the progress, look up the holder, signal 9 to the command, "
     "close, not acquired, code 2, 'failed on purpose'"},
    {"but no other failure",
     {.status_kind = STATUS_LOG, .acquire_code = PAWL_EDENIED},
     "0: start the progress, try, stop the progress, signal 9 to the command, close, not acquired, "
     "code 6, 'failed on purpose'"},
    {"the grant is reported, and a loss names the successor",
     {.notes_reports = true, .reply_ms = 100, .revoked_ms = 6000, .cleanup_ms = 1},
     "0: try; "
     "100: say 'held, token 0, after 100 ms', start; "
     "6000: SIGTERM before 19748; "
     "6001: look up the successor, release within 200, close, lost, revoked, status 0xf, waited "
     "100, held 5901, terminated at 6000, ended at 6001, at least 12248 remained, 'the library "
     "says so'"},
    {"an orphan records the outcome itself",
     {.notes_reports = true, .peer_dies_ms = 100},
     "0: try, say 'held, token 0, after 0 ms', start; "
     "100: SIGKILL, look up the successor, release within 200, close, report, record the outcome, "
     "lost, supervision, status 0x9, held 100, ended at 100, at least 14748 remained, 'the main "
     "pawl process was killed'"},
    {"a release gets at least 2 s",
     {.options.common.ttl_ms = 3000, .exit_ms = 1},
     "0: try, start; 1: release within 2000, close, ran, held 1"},
    {"and not much longer with a long TTL",
     {.options.common.ttl_ms = 600000, .exit_ms = 1},
     "0: try, start; 1: release within 10000, close, ran, held 1"},
    {"a start needs spare descriptors",
     {.kind = LOCAL_FILE, .n_free_fds = 1, .exit_ms = 1},
     "0: try, signal 9 to the command, release within 5000, close, not acquired, code 10, was "
     "granted, 'too few file descriptors remain to supervise the command; "
     "raise ulimit -n'"},
    {"and a process for the command",
     {.cannot_fork = true},
     "0: no outcome, 'cannot fork: Resource temporarily unavailable'"},

    {"a stale seal starts nothing",
     {.seal_code = PAWL_ESTALE, .reply_ms = 1, .revoked_ms = 1},
     "0: try; "
     "1: signal 9 to the command, release within 5000, close, not acquired, code 101, waited 1, "
     "'failed on purpose'"},
    {"with --repeat, it counts as a loss if the lock has passed on",
     {.options.repeat = true, .seal_code = PAWL_ESTALE, .reply_ms = 1, .revoked_ms = 1},
     "0: try; "
     "1: verify, signal 9 to the command, release within 5000, close, not acquired, code 4, waited "
     "1, 'failed on purpose'"},
    {"but not otherwise",
     {.options.repeat = true, .seal_code = PAWL_ESTALE},
     "0: try, verify, signal 9 to the command, release within 5000, close, not acquired, code 101, "
     "'failed on purpose'"},
    {"another failure of a seal needs no verification",
     {.options.repeat = true, .seal_code = PAWL_EDENIED},
     "0: try, signal 9 to the command, release within 5000, close, not acquired, code 6, 'failed "
     "on purpose'"},
    {"a lock from a ticket is kept for a stopped frontend",
     {.options.ticket = "ticket", .peer_stopped_until_ms = 250, .exit_ms = 1},
     "0: try, start; 1: release within 5000, close, ran, held 1"},
    {"the frontend gets the descriptors of the lock",
     {.kind = SESSION, .n_session_fds = FDS_PER_MESSAGE, .exit_ms = 1},
     "0: try, start, pass 128 descriptors; 1: release within 5000, close, ran, held 1"},
    {"in several messages if necessary",
     {.kind = SESSION, .n_session_fds = FDS_PER_MESSAGE + 1, .exit_ms = 1},
     "0: try, start, pass 128 descriptors, pass 1 descriptors; "
     "1: release within 5000, close, ran, held 1"},
    {"a stop and a continuation of the command reach the frontend",
     {.stops_ms = 100, .continues_ms = 200, .exit_ms = 300},
     "0: try, start; "
     "100: report signal 20; "
     "200: signal 18 to the frontend; "
     "300: release within 5000, close, ran, held 300"},
    {"a frontend that is about to stop is woken repeatedly",
     {.has_terminal = true, .stops_ms = 100, .continues_ms = 200, .exit_ms = 300},
     "0: try, start; "
     "100: signal 18 to the frontend, report signal 20; "
     "200: signal 18 to the frontend; "
     "210: signal 18 to the frontend; "
     "300: release within 5000, close, ran, held 300"},
    {"an exit status above 128 counts as a signal",
     {.exit_ms = 1, .status = EXIT(129), .has_descendant = true, .cleanup_ms = 1},
     "0: try, start; "
     "1: signal 18 to the frontend, SIGTERM before 14748; "
     "2: release within 5000, close, ran, status 0x8100, held 2"},
    {"up to that of the last signal",
     {.exit_ms = 1, .status = EXIT(192), .has_descendant = true, .cleanup_ms = 1},
     "0: try, start; "
     "1: signal 18 to the frontend, SIGTERM before 14748; "
     "2: release within 5000, close, ran, status 0xc000, held 2"},
    {"128 does not",
     {.exit_ms = 1, .status = EXIT(128), .has_descendant = true},
     "0: try, start; "
     "1: signal 18 to the frontend, leave the descendant, release within 5000, close, ran, status "
     "0x8000, held 1"},
    {"nor does 193",
     {.exit_ms = 1, .status = EXIT(193), .has_descendant = true},
     "0: try, start; "
     "1: signal 18 to the frontend, leave the descendant, release within 5000, close, ran, status "
     "0xc100, held 1"},
};

static const struct story frontend_stories[] = {
    {"the frontend leaves a renewed job alone",
     {.exit_ms = 40000, .status = EXIT(3)},
     "0: fork, start; "
     "40000: ran, status 0x300"},
    {"it takes over from a stopped supervisor",
     {.peer_stops_ms = 6000},
     "0: fork, start; "
     "17798: SIGTERM before 19798; "
     "19798: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 19798, "
     "terminated at 17798, ended at 19798, 'the supervisor process (pid 5000002) was stopped or "
     "hung'"},
    {"it kills a large job earlier",
     {.peer_stops_ms = 1, .kill_duration_ms = 500},
     "0: fork, start; "
     "12798: SIGTERM before 14798; "
     "14298: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 14298, "
     "terminated at 12798, ended at 14298, 'the supervisor process (pid 5000002) was stopped or "
     "hung'"},
    {"it obeys --on-lost kill",
     {.options.kill_on_loss = true, .peer_stops_ms = 1},
     "0: fork, start; "
     "14798: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 14798, ended "
     "at 14798, 'the supervisor process (pid 5000002) was stopped or hung'"},
    {"it sends no second SIGTERM",
     {.peer_stops_ms = 1, .peer_terminates_ms = 1},
     "0: fork, start; "
     "14798: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 14798, ended "
     "at 14798, 'the supervisor process (pid 5000002) was stopped or hung'"},
    {"it reacts to a closed session",
     {.kind = SESSION, .peer_stops_ms = 1, .revoked_ms = 1000},
     "0: fork, start; "
     "1300: SIGTERM before 3300; "
     "3300: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 3300, "
     "terminated at 1300, ended at 3300, 'the supervisor process (pid 5000002) was stopped or "
     "hung'"},
    {"it continues a supervisor that has no deadline",
     {.kind = LOCAL_FILE, .peer_stops_ms = 1000, .peer_dies_ms = 20000},
     "0: fork, start; "
     "6000: signal 18 to the supervisor; "
     "20000: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 20000, ended "
     "at 20000, 'the supervisor process (pid 5000002) was killed by signal 9 (Killed)'"},
    {"it kills the job of a dead supervisor",
     {.reply_ms = 100, .peer_dies_ms = 1000},
     "0: fork; "
     "100: start; "
     "1000: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 1000, ended "
     "at 1000, 'the supervisor process (pid 5000002) was killed by signal 9 (Killed)'"},
    {"a death during the wait is no loss",
     {.reply_ms = 9000, .peer_dies_ms = 1000},
     "0: fork; "
     "1000: signal 9 to the supervisor, SIGKILL, no outcome, 'the supervisor process (pid 5000002) "
     "was killed by signal 9 (Killed)'"},
    {"it keeps a lock file while a process survives",
     {.kind = LOCAL_FILE, .peer_dies_ms = 1000, .killable_ms = 1250},
     "0: fork, start; "
     "1000: signal 9 to the supervisor, SIGKILL, warn of a survivor; "
     "1100: SIGKILL; "
     "1200: SIGKILL; "
     "1300: SIGKILL, lost, supervision, status 0x9, held 1300, ended at 1300, 'the supervisor "
     "process (pid 5000002) was killed by signal 9 (Killed)'"},
    {"it cannot keep a lease",
     {.peer_dies_ms = 1000, .killable_ms = 1250},
     "0: fork, start; "
     "1000: signal 9 to the supervisor, SIGKILL, lost, supervision, held 1000, ended at 1000, has "
     "a survivor, 'the supervisor process (pid 5000002) was killed by signal 9 (Killed)'"},
    {"nor a closed session",
     {.kind = SESSION, .revoked_ms = 900, .peer_dies_ms = 1000, .killable_ms = 1250},
     "0: fork, start; "
     "1000: signal 9 to the supervisor, SIGKILL, lost, supervision, held 1000, ended at 1000, has "
     "a survivor, 'the supervisor process (pid 5000002) was killed by signal 9 (Killed)'"},

    {"it forwards a signal from a process",
     {.exit_ms = 400, .signal = SIGCONT, .signal_ms = 100},
     "0: fork, start; 100: forward signal 18; 400: ran"},
    {"but not the terminal's, which the command has got too",
     {.exit_ms = 400, .signal = SIGCONT, .signal_ms = 100, .is_from_terminal = true},
     "0: fork, start; 400: ran"},
    {"the terminal's interrupt is recorded for the group",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGINT, .is_from_terminal = true},
     "0: fork, start; 400: ran, signalled at 100, group ended by 2"},
    {"so is its hangup",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGHUP, .is_from_terminal = true},
     "0: fork, start; 400: ran, signalled at 100, group ended by 1"},
    {"and its quit",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGQUIT, .is_from_terminal = true},
     "0: fork, start; 400: ran, signalled at 100, group ended by 3"},
    {"a new window size ends nothing",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGWINCH, .is_from_terminal = true},
     "0: fork, start; 400: ran"},
    {"nor does Ctrl-Z",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGTSTP, .is_from_terminal = true},
     "0: fork, start; 400: ran"},
    {"another signal from the kernel is forwarded",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGXCPU, .is_from_terminal = true},
     "0: fork, start; 100: forward signal 24; 400: ran, signalled at 100"},
    {"a queued signal keeps its value",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGUSR1, .is_queued = true},
     "0: fork, start; "
     "100: forward signal 10 with its value; "
     "400: ran, signalled at 100"},
    {"on a terminal, only a stopped frontend forwards SIGCONT",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGCONT, .has_terminal = true},
     "0: fork, start; 400: ran"},
    {"the command may handle a signal that pawl ignores",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGINT, .is_ignored = true},
     "0: fork, start; 100: forward signal 2; 400: ran, signalled at 100, ended by 2"},
    {"unless it ignores it too",
     {.exit_ms = 400,
      .signal_ms = 100,
      .signal = SIGINT,
      .is_ignored = true,
      .command_ignores_signal = true},
     "0: fork, start; 100: forward signal 2; 400: ran, signalled at 100"},
    {"a flush is confirmed after the pending signals",
     {.exit_ms = 400, .signal_ms = 100, .signal = SIGTERM, .flush_ms = 100},
     "0: fork, start; "
     "100: forward signal 15, confirm the flush; "
     "400: ran, signalled at 100, ended by 15"},

    {"a signal cancels a wait",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGALRM},
     "0: fork; 100: cancelled, status 0xe"},
    {"after SIGINT, the frontend dies of that signal",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGINT},
     "0: fork; "
     "100: cancelled, status 0x2, ended by 2, signal 2 to the frontend, exit status 0x8200"},
    {"so it does if SIGINT has killed the command",
     {.exit_ms = 1, .status = SIGINT},
     "0: fork, start; 1: ran, status 0x2, signal 2 to the frontend, exit status 0x8200"},
    {"but not for the exit status 130",
     {.exit_ms = 1, .status = EXIT(130)},
     "0: fork, start; 1: ran, status 0x8200, exit status 0x8200"},
    {"an ignored signal cancels nothing",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGHUP, .is_ignored = true},
     "0: fork; 200: start; 201: ran"},
    {"nor does SIGUSR1",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGUSR1},
     "0: fork; 200: start; 201: ran"},
    {"nor does SIGUSR2",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGUSR2},
     "0: fork; 200: start; 201: ran"},
    {"nor does SIGPIPE",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGPIPE},
     "0: fork; 200: start; 201: ran"},
    {"nor does SIGURG",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGURG},
     "0: fork; 200: start; 201: ran"},
    {"nor does SIGWINCH",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGWINCH},
     "0: fork; 200: start; 201: ran"},
    {"nor does SIGCONT",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGCONT},
     "0: fork; 200: start; 201: ran"},
    {"Ctrl-Z stops a waiting frontend",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGTSTP},
     "0: fork; 100: signal 20 to the frontend; 200: start; 201: ran"},
    {"so does a read in the background",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGTTIN},
     "0: fork; 100: signal 21 to the frontend; 200: start; 201: ran"},
    {"and a write",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGTTOU},
     "0: fork; 100: signal 22 to the frontend; 200: start; 201: ran"},
    {"unless it ignores the signal",
     {.reply_ms = 200, .exit_ms = 1, .signal_ms = 100, .signal = SIGTTOU, .is_ignored = true},
     "0: fork; 200: start; 201: ran"},

    {"on a terminal, it stops with the command, and continues it",
     {.has_terminal = true, .stops_ms = 100, .exit_ms = 400},
     "0: fork, start; 100: signal 20 to the frontend, forward signal 18; 400: ran"},
    {"with SIGSTOP, if it ignores the command's signal",
     {.has_terminal = true,
      .stops_ms = 100,
      .exit_ms = 400,
      .signal = SIGTSTP,
      .signal_ms = 900,
      .is_ignored = true},
     "0: fork, start; 100: signal 19 to the frontend, forward signal 18; 400: ran"},
    {"the supervisor's SIGCONT is not passed back",
     {.has_terminal = true, .stops_ms = 100, .continues_ms = 200, .exit_ms = 400},
     "0: fork, start; 100: signal 20 to the frontend; 400: ran"},
    {"an outdated report of a stop is ignored",
     {.has_terminal = true, .stops_ms = 100, .continues_ms = 100, .exit_ms = 400},
     "0: fork, start; 400: ran"},
    {"so is any without a terminal", {.stops_ms = 100, .exit_ms = 400}, "0: fork, start; 400: ran"},

    {"a status line appears after 2 s, and is erased at the grant",
     {.status_kind = STATUS_LINE, .status_text_ms = 2500, .reply_ms = 4500, .exit_ms = 2000},
     "0: fork; "
     "2000: show '' after 2000; "
     "3000: show 'held by a rival' after 3000; "
     "4000: show 'held by a rival' after 4000; "
     "4500: start, erase the status, confirm that; "
     "6500: ran"},
    {"or at the end of the wait",
     {.status_kind = STATUS_LINE, .reply_ms = 9000, .signal = SIGTERM, .signal_ms = 2500},
     "0: fork; "
     "2000: show '' after 2000; "
     "2500: erase the status, cancelled, status 0xf, ended by 15"},
    {"a log gets each text once",
     {.status_kind = STATUS_LOG, .status_text_ms = 2250, .reply_ms = 5000, .exit_ms = 1},
     "0: fork; "
     "2300: show 'held by a rival' after 2300; "
     "5000: start, erase the status, confirm that; "
     "5001: ran"},
    {"a short wait shows nothing",
     {.status_kind = STATUS_LINE, .reply_ms = 1999, .exit_ms = 2000},
     "0: fork; 1999: start; 3999: ran"},

    {"the exit of the supervisor is described",
     {.peer_dies_ms = 100, .peer_status = EXIT(7)},
     "0: fork, start; "
     "100: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 100, ended at "
     "100, 'the supervisor process (pid 5000002) exited with status 7'"},
    {"so is a seccomp filter",
     {.peer_dies_ms = 100, .peer_status = SIGSYS},
     "0: fork, start; "
     "100: signal 9 to the supervisor, SIGKILL, lost, supervision, status 0x9, held 100, ended at "
     "100, 'the supervisor process (pid 5000002) was killed by signal 31 (Bad system call); "
     "a seccomp filter, such as systemd's SystemCallFilter=, forbids a call that pawl needs'"},
    {"the frontend records the outcome of each run",
     {.notes_reports = true, .exit_ms = 1},
     "0: fork, start; 1: ran, record the outcome"},
    {"a failed fork is an error",
     {.cannot_fork = true},
     "0: fork, error 'cannot start the supervisor: Resource temporarily unavailable', exit status "
     "0x7d00"},

    {"--repeat starts once a second, until a signal",
     {.options.repeat = true, .exit_ms = 400, .signal = SIGTERM, .signal_ms = 1100},
     "0: fork, start; "
     "400: ran; "
     "1000: fork, start; "
     "1100: forward signal 15; "
     "1400: ran, signalled at 1100, ended by 15"},
    {"it pauses after a failure",
     {.options.repeat = true,
      .exit_ms = 400,
      .status = EXIT(1),
      .signal = SIGQUIT,
      .signal_ms = 4000},
     "0: fork, start; "
     "400: ran, status 0x100, report the failure; "
     "3400: fork, start; "
     "3800: ran, status 0x100, report the failure"},
    {"it waits for a survivor",
     {.options.repeat = true,
      .peer_dies_ms = 100,
      .killable_ms = 250,
      .signal = SIGHUP,
      .signal_ms = 900},
     "0: fork, start; "
     "100: signal 9 to the supervisor, SIGKILL, lost, supervision, held 100, ended at 100, has a "
     "survivor, 'the supervisor process (pid 5000002) was killed by signal 9 (Killed)', SIGKILL, "
     "warn of a survivor; "
     "200: SIGKILL; "
     "300: SIGKILL"},
    {"it retries an unreachable service",
     {.options.repeat = true,
      .acquire_code = PAWL_EUNREACHABLE,
      .signal = SIGTERM,
      .signal_ms = 1500},
     "0: fork, not acquired, code 5; "
     "1000: fork, not acquired, code 5"},
    {"and a timeout",
     {.options.repeat = true, .acquire_code = PAWL_ETIMEOUT, .signal = SIGTERM, .signal_ms = 1500},
     "0: fork, not acquired, code 2; "
     "1000: fork, not acquired, code 2"},
    {"and a busy lock",
     {.options.repeat = true, .acquire_code = PAWL_EBUSY, .signal = SIGTERM, .signal_ms = 1500},
     "0: fork, not acquired, code 1; 1000: fork, not acquired, code 1"},
    {"and a lost one",
     {.options.repeat = true, .acquire_code = PAWL_ELOST, .signal = SIGTERM, .signal_ms = 1500},
     "0: fork, not acquired, code 4; 1000: fork, not acquired, code 4"},
    {"but not a first denial",
     {.options.repeat = true, .acquire_code = PAWL_EDENIED},
     "0: fork, not acquired, code 6"},
    {"nor an unsafe service",
     {.options.repeat = true, .acquire_code = PAWL_EUNSAFE},
     "0: fork, not acquired, code 7"},
};

static int n_tests;
static int n_failures;

static void check(const struct story *story, const char *transcript) {
    bool ok = strcmp(transcript, story->transcript) == 0;
    printf("%s %d - %s\n", ok ? "ok" : "not ok", ++n_tests, story->rule);
    if (!ok) printf("# expected: %s\n# actual:   %s\n", story->transcript, transcript);
    n_failures += !ok;
}

int main(void) {
    char transcript[TRANSCRIPT_SIZE];
    for (size_t i = 0; i < sizeof supervisor_stories / sizeof *supervisor_stories; i++) {
        virtual_run_supervisor(&supervisor_stories[i].scenario, transcript);
        check(&supervisor_stories[i], transcript);
    }
    for (size_t i = 0; i < sizeof frontend_stories / sizeof *frontend_stories; i++) {
        virtual_run_frontend(&frontend_stories[i].scenario, transcript);
        check(&frontend_stories[i], transcript);
    }

    printf("1..%d\n", n_tests);
    return n_failures > 0;
}
