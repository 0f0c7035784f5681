/* Tests `pawl run` in an interactive bash. Most scenarios run first without pawl and then with it,
 * and must behave the same.
 *
 * PAWL_BIN and RUN_EDITOR are the paths of the programs. An optional argument selects tests by
 * name. */
#include "lab/harness/server.h"
#include "tests/c/system/run/terminal.h"
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

static char dir[] = "/tmp/pawl-run-pty.XXXXXX";
static char url[128];
static struct server redis;
static struct pty terminal = {.fd = -1};

/* Opens a shell in which $RUN is the prefix "pawl run OPTIONS n", or empty if `options` is NULL. */
static void open_shell(const char *options) {
    pty_open(&terminal);
    pty_line(&terminal, "cd %s; PAWL=%s; EDIT=%s", dir, getenv("PAWL_BIN"), getenv("RUN_EDITOR"));
    pty_prompt(&terminal);
    if (options)
        pty_line(&terminal, "RUN=\"$PAWL run %s n\"", options);
    else
        pty_line(&terminal, "RUN=");
    pty_prompt(&terminal);
}

static void expect_code(int code) {
    char text[32];
    pty_prompt(&terminal);
    pty_line(&terminal, "echo code=$?");
    snprintf(text, sizeof text, "code=%d\r\n", code);
    pty_expect(&terminal, text);
    pty_prompt(&terminal);
}

/* Counts `text` after offset `from`. It runs another command first to flush pending output. */
static int count_output(size_t from, const char *text) {
    pty_line(&terminal, "echo mark");
    pty_expect(&terminal, "mark\r\n");
    pty_prompt(&terminal);
    return pty_count(&terminal, from, terminal.cursor, text);
}

static void run_with_and_without_pawl(void (*scenario)(void)) {
    char options[160];
    open_shell(NULL);
    scenario();
    pty_close(&terminal);
    snprintf(options, sizeof options, "-u %s", url);
    open_shell(options);
    scenario();
    pty_close(&terminal);
}

/* --- signals --- */

/* Checks that `run_editor count` has received `n` signals. */
static void expect_count(int n) {
    char text[32];
    snprintf(text, sizeof text, "COUNT %d\r\n", n);
    pty_type(&terminal, "how many\r");
    pty_expect(&terminal, text);
}

static void interrupt(void) {
    pty_line(&terminal, "$RUN $EDIT count");
    pty_expect(&terminal, "READY");

    /* Repeat, because the kernel may merge a duplicate signal with the original. */
    for (int i = 1; i <= 20; i += 2) {
        pty_type(&terminal, "\003");
        pty_expect(&terminal, "^C");
        expect_count(i);
        pty_type(&terminal, "\034");
        pty_expect(&terminal, "^\\");
        expect_count(i + 1);
    }

    pty_type(&terminal, "end\r");
    expect_code(5);
}

/* A shell aborts a loop only if the command died of SIGINT. */
static void interrupt_ends_loop(void) {
    pty_line(
        &terminal,
        "for i in 1 2 3; do $RUN sh -c 'echo READY$0; exec sleep 30' $i; done; echo not''here");
    pty_expect(&terminal, "READY1");
    size_t from = terminal.cursor;
    pty_type(&terminal, "\003");
    expect_code(130);
    assert_int_equal(count_output(from, "READY"), 0);
    assert_int_equal(count_output(from, "nothere"), 0);
}

/* Returns the signal count of a `run_editor count` that reads from the FIFO. */
static int query_count(void) {
    pty_line(&terminal, "echo how many >&8");
    pty_expect(&terminal, "COUNT ");
    pty_expect(&terminal, "\r\n");
    return atoi(strrchr(terminal.transcript, 'C') + strlen("COUNT "));
}

static void kill_by_pid(void) {
    pty_line(&terminal, "[ -p fifo ] || mkfifo fifo; exec 8<>fifo; $RUN $EDIT count <fifo &");
    pty_expect(&terminal, "READY");
    pty_line(&terminal, "kill -USR1 $!; kill -TERM $!");
    int n = 0;
    for (int tries = 0; n < 2 && tries < 200; tries++)
        n = query_count();
    for (int i = 0; i < 10; i++)
        assert_int_equal(query_count(), 2);
    pty_line(&terminal, "echo end >&8; wait $!");
    expect_code(5);
}

/* Guarantees: run-8 */
static void test_keyboard_signals_arrive_once(void **state) {
    (void)state;
    run_with_and_without_pawl(interrupt);
}

static void test_ctrl_c_aborts_shell_loop(void **state) {
    (void)state;
    run_with_and_without_pawl(interrupt_ends_loop);
}

static void test_signals_sent_to_pid_arrive_once(void **state) {
    (void)state;
    run_with_and_without_pawl(kill_by_pid);
}

/* --- stopping --- */

/* Several cycles expose a wrapper that stops twice or misses a stop. */
static void fg_bg(void) {
    pty_line(&terminal,
             "$RUN sh -c 'echo READY; while read x && [ $x != end ]; do echo GOT-$x; done'");
    pty_expect(&terminal, "READY");
    for (int i = 0; i < 4; i++) {
        pty_type(&terminal, "\032");
        pty_expect(&terminal, "Stopped");
        pty_prompt(&terminal);
        pty_line(&terminal, "jobs");
        pty_expect(&terminal, "Stopped");
        pty_prompt(&terminal);
        pty_line(&terminal, "fg");
        pty_type(&terminal, "hello%d\r", i);
        pty_expect(&terminal, "GOT-hello");
        /* Let fg finish, or its SIGCONT could undo the next Ctrl-Z. */
        pty_idle(&terminal, 50);
    }

    pty_type(&terminal, "end\r");
    expect_code(0);
    pty_line(&terminal, "[ -p gate ] || mkfifo gate; $RUN sh -c 'exec <>gate; echo READY; read x'");
    pty_expect(&terminal, "READY");
    pty_type(&terminal, "\032");
    pty_expect(&terminal, "Stopped");
    pty_prompt(&terminal);
    pty_line(&terminal, "bg; echo >gate; wait $!; echo D\"\"ONE");
    pty_expect(&terminal, "DONE");
    pty_prompt(&terminal);
}

static void stops_itself(void) {
    pty_line(&terminal, "$RUN sh -c 'kill -STOP $$; echo AFTER; exit 3'");
    pty_expect(&terminal, "Stopped");
    pty_prompt(&terminal);
    pty_line(&terminal, "fg");
    pty_expect(&terminal, "AFTER");
    expect_code(3);
}

static void background_terminal(void) {
    pty_line(&terminal, "$RUN sh -c 'read x; echo GOT-$x' &");
    pty_prompt(&terminal);
    pty_line(&terminal, "until jobs | grep -q Stopped; do :; done; jobs");
    pty_expect(&terminal, "Stopped");
    pty_prompt(&terminal);
    pty_line(&terminal, "fg");
    pty_type(&terminal, "hello\r");
    pty_expect(&terminal, "GOT-hello\r\n");
    pty_prompt(&terminal);
    pty_line(&terminal, "stty tostop; $RUN sh -c 'echo O\\UT' &");
    pty_prompt(&terminal);
    size_t from = terminal.cursor;
    pty_line(&terminal, "until jobs | grep -q Stopped; do :; done; jobs");
    pty_expect(&terminal, "Stopped");
    pty_prompt(&terminal);
    assert_int_equal(count_output(from, "OUT\r\n"), 0);
    pty_line(&terminal, "fg");
    pty_expect(&terminal, "OUT\r\n");
    expect_code(0);
}

/* Guarantees: run-8 */
static void test_fg_and_bg_resume_stopped_job(void **state) {
    (void)state;
    run_with_and_without_pawl(fg_bg);
}

static void test_shell_sees_command_stop_itself(void **state) {
    (void)state;
    run_with_and_without_pawl(stops_itself);
}

/* Guarantees: run-8 */
static void test_background_terminal_io_stops_job(void **state) {
    (void)state;
    run_with_and_without_pawl(background_terminal);
}

/* --- programs --- */

static void editor(void) {
    pty_line(&terminal, "$RUN $EDIT");
    pty_expect(&terminal, "EDITOR");
    pty_type(&terminal, "a");
    pty_expect(&terminal, "KEY 97");
    pty_type(&terminal, "\003");
    pty_expect(&terminal, "KEY 3");
    pty_type(&terminal, "\032");
    pty_expect(&terminal, "Stopped");
    pty_prompt(&terminal);
    pty_line(&terminal, "echo between");
    pty_expect(&terminal, "between");
    pty_line(&terminal, "fg");
    pty_expect(&terminal, "EDITOR");
    pty_type(&terminal, "b");
    pty_expect(&terminal, "KEY 98");
    struct winsize size = {.ws_row = 40, .ws_col = 100};
    assert_int_equal(ioctl(terminal.fd, TIOCSWINSZ, &size), 0);
    pty_expect(&terminal, "SIZE 100x40 after 1\r\n");
    pty_type(&terminal, "q");
    expect_code(0);
}

static void pipeline(void) {
    pty_line(&terminal, "echo a''bc | $RUN cat | tr a-c A-C");
    pty_expect(&terminal, "ABC\r\n");
    pty_prompt(&terminal);
    pty_line(&terminal, "echo x | $RUN sh -c 'echo READY; read y </dev/tty; read z; echo T-$y-$z'");
    pty_expect(&terminal, "READY");
    pty_type(&terminal, "typed\r");
    pty_expect(&terminal, "T-typed-x\r\n");
    expect_code(0);
    pty_line(&terminal, "$RUN sh -c 'echo READY >&2; exec sleep 30' | cat");
    pty_expect(&terminal, "READY");
    pty_type(&terminal, "\003");
    pty_prompt(&terminal);
    pty_line(&terminal, "echo ${PIPESTATUS[0]}");
    pty_expect(&terminal, "130\r\n");
    pty_line(&terminal, "yes | $RUN head -1 | cat; echo ${PIPESTATUS[*]}");
    pty_expect(&terminal, "y\r\n141 0 0\r\n");
}

static void hang_up(void) {
    pty_line(&terminal,
             "rm -f hup; $RUN sh -c 'trap \"echo hup >>hup; exit 0\" HUP; echo READY; while :; "
             "do sleep 0.05; done'");
    pty_expect(&terminal, "READY");
    close(terminal.fd);
    terminal.fd = -1;
}

static bool hup_seen(void *data) {
    (void)data;
    struct stat st;
    return stat("hup", &st) == 0 && st.st_size > 0;
}

static void nohup(void) {
    pty_line(&terminal, "nohup $RUN sh -c 'kill -HUP $$; echo ALI\\VE; sed -n s/SigIgn/IGN/p "
                        "/proc/$$/status' | cat");
    pty_expect(&terminal, "ALIVE");
    pty_prompt(&terminal);
    pty_line(&terminal, "sh -c \"$RUN grep SigIgn /proc/self/status & wait\"");
    pty_expect(&terminal, "SigIgn:\t0000000000000006\r\n");
    pty_prompt(&terminal);
}

/* Guarantees: run-8 */
static void test_full_screen_program_works(void **state) {
    (void)state;
    run_with_and_without_pawl(editor);
}

/* Guarantees: run-8 */
static void test_command_works_in_pipeline(void **state) {
    (void)state;
    run_with_and_without_pawl(pipeline);
}

/* Guarantees: run-8 */
static void test_hangup_arrives_once_and_frees_lock(void **state) {
    char line[16] = "", options[160];
    (void)state;
    snprintf(options, sizeof options, "-u %s", url);
    open_shell(options);
    hang_up();
    pty_close(&terminal);
    assert_true(poll_until(hup_seen, NULL, 20000));
    FILE *file = fopen("hup", "r");
    assert_non_null(file);
    size_t n = fread(line, 1, sizeof line, file);
    fclose(file);
    assert_int_equal(n, 4);

    /* The lock must have been released. */
    char command[512];
    snprintf(command, sizeof command, "timeout 30 %s run -u %s n true", getenv("PAWL_BIN"), url);
    assert_int_equal(system(command), 0);
}

static void test_ignored_signals_stay_ignored(void **state) {
    (void)state;
    run_with_and_without_pawl(nohup);
}

/* --- behavior specific to pawl --- */

static void test_terminal_is_restored_after_frontend_is_killed(void **state) {
    char options[160];
    (void)state;
    snprintf(options, sizeof options, "-u %s", url);
    open_shell(options);
    pty_line(&terminal, "stty >modes; $RUN sh -c 'echo $PPID >supervisor; exec $0' $EDIT");
    pty_expect(&terminal, "EDITOR");
    pty_type(&terminal, "a");
    pty_expect(&terminal, "KEY 97");
    char command[512];
    snprintf(command, sizeof command, "kill -9 $(cut -d' ' -f4 /proc/$(cat %s/supervisor)/stat)",
             dir);
    assert_int_equal(system(command), 0);
    expect_code(137);
    pty_line(&terminal, "stty | cmp - modes && echo sa''me");
    pty_expect(&terminal, "same\r\n");
    pty_close(&terminal);
}

static void test_wait_shows_status_and_obeys_job_control(void **state) {
    char options[160];
    (void)state;
    snprintf(options, sizeof options, "-u %s", url);
    open_shell(options);
    pty_line(&terminal,
             "$RUN sh -c 'echo HELD; until [ -e free ] || [ ! -d locks ]; do sleep 0.05; done' &");
    pty_expect(&terminal, "HELD");
    pty_line(&terminal, "$RUN echo never");
    pty_expect(&terminal, "pawl: n: waiting ");
    pty_expect(&terminal, " s, 1st in line, held by sh (pid ");
    pty_expect(&terminal, "\r"
                          "pawl: n: waiting "); /* the line is redrawn */
    pty_type(&terminal, "\003");                /* Ctrl-C cancels the wait */
    expect_code(130);
    size_t from = terminal.cursor;
    pty_line(&terminal, "$RUN sh -c 'echo TO\\KEN'");
    pty_expect(&terminal, "waiting ");
    pty_type(&terminal, "\032");
    pty_expect(&terminal, "Stopped");
    pty_prompt(&terminal);
    pty_line(&terminal, "touch free; fg");
    pty_expect(&terminal, "TOKEN\r\n");
    expect_code(0);
    assert_int_equal(count_output(from, "never"), 0);
    pty_close(&terminal);
}

/* Stops the job for longer than the ttl, and checks that it still holds the lock. */
static void renewed_while_stopped(const char *setup_command, const char *extra_options) {
    char options[256];
    snprintf(options, sizeof options, "-u %s -t 4s --grace 0 %s", redis.url, extra_options);
    open_shell(options);
    pty_line(&terminal, "%s", setup_command);
    pty_prompt(&terminal);
    pty_line(&terminal, "$RUN sh -c 'echo READY; read x; echo GOT-$x'");
    pty_expect(&terminal, "READY");
    char *before = server_redis(redis.port, "GET pawl:n");
    assert_true(before && *before);
    pty_type(&terminal, "\032");
    pty_expect(&terminal, "Stopped");
    pty_idle(&terminal, 4500);
    char *after = server_redis(redis.port, "GET pawl:n");
    assert_string_equal(before, after);
    free(before);
    free(after);
    pty_line(&terminal, "fg");
    pty_type(&terminal, "on\r");
    pty_expect(&terminal, "GOT-on\r\n");
    expect_code(0);
    pty_close(&terminal);
}

static void test_lock_is_renewed_while_job_is_stopped(void **state) {
    (void)state;
    if (!redis.pid) skip();
    renewed_while_stopped(":", "");
    renewed_while_stopped("stty tostop", "-v");
}

static bool pid_written(void *data) {
    char text[16];
    (void)data;
    FILE *file = fopen("pid", "r");
    bool written = file && fgets(text, sizeof text, file) && strchr(text, '\n');
    if (file) fclose(file);
    return written;
}

/* Writes block on a terminal that is paused with Ctrl-S. That must not delay killing the job. */
static void test_blocked_terminal_does_not_delay_kill(void **state) {
    char options[256];
    (void)state;
    if (!redis.pid) skip();
    snprintf(options, sizeof options, "-v -u %s -t 3s", redis.url);
    open_shell(options);
    pty_line(
        &terminal,
        "rm -f pid; read x; $RUN sh -c 'echo $$ >pid; trap : TERM; while :; do sleep 0.05; done'");
    pty_type(&terminal, "\023\r"); /* Ctrl-S, before pawl logs the grant */
    assert_true(poll_until(pid_written, NULL, 20000));
    free(server_redis(redis.port, "DEL pawl:n"));
    char command[256];
    snprintf(command, sizeof command,
             "timeout 30 sh -c 'while kill -0 $(cat %s/pid) 2>/dev/null; do sleep 0.02; done'",
             dir);
    assert_int_equal(system(command), 0);
    pty_type(&terminal, "\021"); /* Ctrl-Q */
    pty_expect(&terminal, "LOST");
    expect_code(122);
    pty_close(&terminal);
}

static int set_up(void **state) {
    (void)state;
    if (!mkdtemp(dir) || chdir(dir)) return -1;
    if (mkdir("locks", 0700)) return -1;

    snprintf(url, sizeof url, "file:%s/locks", dir);
    if (!getenv("NO_REDIS")) server_start_redis(&redis, NULL);
    return 0;
}

static int tear_down(void **state) {
    char command[64];
    (void)state;
    if (redis.pid) server_stop(&redis);
    snprintf(command, sizeof command, "rm -rf %s", dir);
    return system(command);
}

/* Closes the shell so that a failed test does not keep the lock. */
static int close_shell(void **state) {
    (void)state;
    if (terminal.bash) pty_close(&terminal);
    return 0;
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_keyboard_signals_arrive_once, close_shell),
        cmocka_unit_test_teardown(test_ctrl_c_aborts_shell_loop, close_shell),
        cmocka_unit_test_teardown(test_signals_sent_to_pid_arrive_once, close_shell),
        cmocka_unit_test_teardown(test_fg_and_bg_resume_stopped_job, close_shell),
        cmocka_unit_test_teardown(test_shell_sees_command_stop_itself, close_shell),
        cmocka_unit_test_teardown(test_background_terminal_io_stops_job, close_shell),
        cmocka_unit_test_teardown(test_full_screen_program_works, close_shell),
        cmocka_unit_test_teardown(test_command_works_in_pipeline, close_shell),
        cmocka_unit_test_teardown(test_hangup_arrives_once_and_frees_lock, close_shell),
        cmocka_unit_test_teardown(test_ignored_signals_stay_ignored, close_shell),
        cmocka_unit_test_teardown(test_terminal_is_restored_after_frontend_is_killed, close_shell),
        cmocka_unit_test_teardown(test_wait_shows_status_and_obeys_job_control, close_shell),
        cmocka_unit_test_teardown(test_lock_is_renewed_while_job_is_stopped, close_shell),
        cmocka_unit_test_teardown(test_blocked_terminal_does_not_delay_kill, close_shell),
    };
    if (argc > 1) cmocka_set_test_filter(argv[1]);
    return cmocka_run_group_tests_name("run_pty", tests, set_up, tear_down);
}
