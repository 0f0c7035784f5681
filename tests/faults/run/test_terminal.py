"""`pawl run` in an interactive bash. Most tests also run without pawl, and expect the same."""

import os
import re
import signal
import struct
import subprocess
import termios
from fcntl import ioctl
from pathlib import Path

import pytest
from harness.libpawl import Client
from harness.process import BUILD, PAWL, children, defer
from harness.servers import Redis
from harness.timing import PATIENCE, readable, stays, wait_until

CTRL_C, CTRL_Q, CTRL_S, CTRL_Z, CTRL_BACKSLASH = "\x03", "\x11", "\x13", "\x1a", "\x1c"
PROMPT = "PS> "
URL = "file:."


class Terminal:
    """A shell in which $RUN is "pawl run OPTIONS n", or empty without options."""

    def __init__(self, options=None):
        self.master, slave = os.openpty()
        self.file = open(self.master, "r+b", buffering=0)
        self.resize(200, 30)
        self.output, self.cursor = "", 0
        self.bash = subprocess.Popen(
            "setpriv --pdeathsig=KILL setsid --ctty env --default-signal -u PROMPT_COMMAND "
            "bash --norc --noprofile --noediting -i".split(),
            stdin=slave,
            stdout=slave,
            stderr=slave,
            env=os.environ
            | {
                "PS1": PROMPT,
                "TERM": "dumb",
                "LC_ALL": "C",
                "HISTFILE": "",
                "EDIT": BUILD / "tests/faults/run/editor",
                "RUN": f"{PAWL} run {options} n" if options else "",
            },
        )
        os.close(slave)
        defer(self.hang_up)
        self.expect(PROMPT)

    def hang_up(self):
        """Only the kernel signals the job. A shell that noticed the hangup would do so too."""
        self.bash.kill()
        self.bash.wait()
        self.file.close()

    def resize(self, columns, rows):
        ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def expect(self, *texts):
        """Wait for each text after the previous one. Return the output before the last one."""
        for text in texts:
            while (position := self.output.find(text, self.cursor)) < 0:
                assert readable([self.master], PATIENCE), f"no {text!r} in:\n{self.output}"
                self.output += self.file.read(4096).decode(errors="replace")
            skipped, self.cursor = self.output[self.cursor : position], position + len(text)
        return skipped

    def type(self, keys, *expected):
        self.file.write(keys.encode())
        return expected and self.expect(*expected)

    def run(self, command, *expected):
        """Type a command and skip its echo.

        Earlier commands may still print, and their output can split the echo at any byte. The
        marker is therefore one byte that no command prints.
        """
        return self.type(f"{command} #`\r", "`", "\r\n", *expected)

    def expect_status(self, status):
        self.expect(PROMPT)
        assert self.run("echo status=$?", "status=", "\r\n") == str(status), self.output
        self.expect(PROMPT)

    def suspend(self):
        self.type(CTRL_Z, "Stopped", PROMPT)

    def await_idle(self):
        """Wait until no process of the shell is running or stopped."""

        def is_asleep(pid):
            state = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
            return state == "S" and all(map(is_asleep, children(pid)))

        wait_until(lambda: is_asleep(self.bash.pid) and is_asleep(self.bash.pid))


@pytest.fixture(params=[None, f"-u {URL}"], ids=["plain", "pawl"])
def terminal(request):
    return Terminal(request.param)


def read_pid(name):
    path = Path(name)
    return int(wait_until(lambda: path.exists() and path.read_text()))


# Guarantees: run-8
def test_keyboard_signals_arrive_once(terminal):
    """The kernel usually merges a duplicate signal with the original, so this repeats often."""
    terminal.run("$RUN $EDIT count", "READY")
    for count, (key, echo) in enumerate(250 * [(CTRL_C, "^C"), (CTRL_BACKSLASH, "^\\")], 1):
        terminal.type(key, echo)
        assert terminal.type("how many\r", "COUNT ", "\r\n") == str(count)
    terminal.type("end\r")
    terminal.expect_status(5)


def test_ctrl_c_aborts_a_shell_loop(terminal):
    """A shell aborts a loop only if the command died of SIGINT."""
    terminal.run(
        "for i in 1 2 3; do $RUN sh -c 'echo READY$0; exec cat' $i; done; echo not''here", "READY1"
    )
    terminal.type(CTRL_C)
    terminal.expect_status(130)
    assert not re.search("READY2|nothere", terminal.output)


def test_signals_sent_to_the_pid_arrive_once(terminal):
    def count():
        return int(terminal.run("echo how many >&8", "COUNT ", "\r\n"))

    terminal.run("mkfifo fifo; exec 8<>fifo; $RUN $EDIT count <fifo &", "READY")
    terminal.run("kill -USR1 $!; kill -TERM $!")
    wait_until(lambda: count() >= 2)
    assert [count() for _ in range(10)] == 10 * [2]
    assert terminal.run("echo end >&8; wait $!; echo status=$?", "status=", "\r\n") == "5"


# Guarantees: run-8
def test_fg_and_bg_resume_a_stopped_job(terminal):
    """Several cycles expose a wrapper that stops twice or misses a stop."""
    terminal.run(
        "$RUN sh -c 'echo READY; while read x && [ $x != end ]; do echo GOT-$x; done'", "READY"
    )
    for i in range(4):
        terminal.suspend()
        terminal.run("jobs", "Stopped", PROMPT)
        terminal.run("fg")
        terminal.type(f"hello{i}\r", f"GOT-hello{i}")
        terminal.await_idle()  # A late SIGCONT could undo the next Ctrl-Z.
    terminal.type("end\r")
    terminal.expect_status(0)

    terminal.run("mkfifo gate; $RUN sh -c 'exec <>gate; echo READY; read x'", "READY")
    terminal.suspend()
    terminal.run("bg; echo >gate; wait $!; echo D''ONE", "DONE", PROMPT)


def test_shell_sees_the_command_stop_itself(terminal):
    terminal.run("$RUN sh -c 'kill -STOP $$; echo AF\\TER; exit 3'", "Stopped", PROMPT)
    terminal.run("fg", "AFTER")
    terminal.expect_status(3)


# Guarantees: run-8
def test_terminal_io_stops_a_background_job(terminal):
    def start_and_await_stop(command):
        terminal.run(f"{command} &", PROMPT)
        wait_until(lambda: "Stopped" in terminal.run("jobs", PROMPT))

    start_and_await_stop("$RUN sh -c 'read x; echo GOT-$x'")
    terminal.run("fg")
    terminal.type("hello\r", "GOT-hello\r\n", PROMPT)

    start_and_await_stop(r"stty tostop; $RUN sh -c 'echo O\UT'")
    assert "OUT\r\n" not in terminal.output
    terminal.run("fg", "OUT\r\n")
    terminal.expect_status(0)


# Guarantees: run-8
def test_full_screen_program_works(terminal):
    terminal.run("$RUN $EDIT", "EDITOR")
    terminal.type("a", "KEY 97")
    terminal.type(CTRL_C, "KEY 3")
    terminal.suspend()
    terminal.run("echo between", "between")
    terminal.run("fg", "EDITOR")
    terminal.type("b", "KEY 98")
    terminal.resize(100, 40)
    terminal.expect("SIZE 100x40 after 1\r\n")
    terminal.type("q")
    terminal.expect_status(0)


# Guarantees: run-8
def test_command_works_in_a_pipeline(terminal):
    terminal.run("echo abc | $RUN cat | tr a-c A-C", "ABC\r\n", PROMPT)
    terminal.run(
        "echo x | $RUN sh -c 'echo READY; read y </dev/tty; read z; echo T-$y-$z'", "READY"
    )
    terminal.type("typed\r", "T-typed-x\r\n")
    terminal.expect_status(0)

    terminal.run("$RUN sh -c 'echo READY >&2; exec cat' | cat", "READY")
    terminal.type(CTRL_C, PROMPT)
    terminal.run("echo ${PIPESTATUS[0]}", "130\r\n")
    terminal.run("yes | $RUN head -1 | cat; echo ${PIPESTATUS[*]}", "y\r\n141 0 0\r\n")


def test_ignored_signals_stay_ignored(terminal):
    terminal.run(r"nohup $RUN sh -c 'kill -HUP $$; echo ALI\VE' | cat", "ALIVE", PROMPT)
    mask = terminal.run('sh -c "$RUN grep SigIgn /proc/self/status & wait"', "SigIgn:", "\r\n")
    assert int(mask, 16) % 2**31 == 0b110  # SIGINT and SIGQUIT; libc owns the next two signals


# Guarantees: run-8
def test_hangup_arrives_once_and_frees_the_lock():
    terminal = Terminal(f"-u {URL}")
    terminal.run(
        """$RUN sh -c 'trap "echo hup >>hup; exit 0" HUP; echo READY; """
        "while :; do sleep 0.05; done'",
        "READY",
    )
    terminal.hang_up()
    Client(URL).cycle()
    assert Path("hup").read_text() == "hup\n"


def test_terminal_is_restored_after_the_frontend_is_killed():
    terminal = Terminal(f"-u {URL}")
    terminal.run("stty >modes; $RUN $EDIT", "EDITOR")
    terminal.type("a", "KEY 97")
    os.kill(*children(terminal.bash.pid), signal.SIGKILL)
    terminal.expect_status(137)
    terminal.run("stty | cmp - modes && echo sa''me", "same\r\n")


@pytest.mark.slow
def test_wait_shows_its_status_and_obeys_job_control():
    terminal = Terminal(f"-u {URL}")
    terminal.run("mkfifo gate; $RUN sh -c 'exec <>gate; echo HELD; read x' &", "HELD")
    terminal.run(
        "$RUN echo ne''ver",
        "pawl: n: waiting ",
        " s, 1st in line, held by sh (pid ",
        "\rpawl: n: waiting ",
    )  # The line is redrawn.
    terminal.type(CTRL_C)
    terminal.expect_status(130)

    terminal.run(r"$RUN sh -c 'echo TO\KEN'", "waiting ")
    terminal.suspend()
    terminal.run("echo >gate; fg", "TOKEN\r\n")
    terminal.expect_status(0)
    assert "never" not in terminal.output


@pytest.mark.slow
@pytest.mark.parametrize("setup, option", [(":", ""), ("stty tostop", "-v")])
def test_lock_is_renewed_while_the_job_is_stopped(setup, option):
    redis = Redis()
    terminal = Terminal(f"-u {redis.url} -t 9s --grace 0 {option}")
    terminal.run(f"{setup}; $RUN sh -c 'echo READY; read x; echo GOT-$x'", "READY")
    owner = redis("GET", "pawl:n")
    terminal.suspend()
    assert owner and stays(lambda: redis("GET", "pawl:n") == owner, 9.5)

    terminal.run("fg")
    terminal.type("on\r", "GOT-on\r\n")
    terminal.expect_status(0)


@pytest.mark.slow
def test_blocked_terminal_does_not_delay_the_kill():
    """After Ctrl-S, pawl blocks when it logs the grant."""
    redis = Redis()
    terminal = Terminal(f"-v -u {redis.url} -t 9s --grace 1s")
    terminal.run("read x; $RUN sh -c 'echo $$ >pid; trap : TERM; while :; do sleep 0.05; done'")
    terminal.type(CTRL_S + "\r")
    command = Path(f"/proc/{read_pid('pid')}")

    redis("DEL", "pawl:n")
    wait_until(lambda: not command.exists())
    terminal.type(CTRL_Q, "LOST")
    terminal.expect_status(122)
