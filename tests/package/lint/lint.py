#!/usr/bin/python3
"""Checks project rules that the compiler cannot check, and prints the violations.

A rule is a generator of "file:line: problem" strings. test_lint.py runs each rule as a test.
"""

import os
import re
import subprocess
import sys

EXCEPTIONS = {
    # (rule, file): why
    ("clocks", "src/os/posix/clock.c"): "implements the clock functions",
    ("clocks", "src/os/portable/thread.c"): "POSIX has no other wait for a semaphore",
    (
        "library_side_effects",
        "src/backends/file/token.c",
    ): "poll(2) cannot wait for 50 microseconds",
    (
        "library_side_effects",
        "src/backends/mysql/library.c",
    ): "restores the handler that libmariadb replaces",
    ("clocks", "tests/harness/skew.c"): "emulates a wrong clock for servers",
    ("clocks", "bench/c/measure.c"): "reads the CPU clocks of servers",
    ("headers_stand_alone", "src/backends/etcd/identity.h"): "includes a generated header",
    ("headers_stand_alone", "src/backends/etcd/token.h"): "includes a generated header",
    ("headers_stand_alone", "src/backends/etcd/txn.h"): "includes a generated header",
    ("library_side_effects", "src/os/posix/process.c"): "implements process_getenv",
    ("library_side_effects", "src/os/posix/zone.c"): "reads the variables of tzset",
    ("clocks", "src/os/wasm/clock.c"): "implements the clock functions",
    ("layers", "src/os/wasm/mariadb.c"): "replaces libmariadb",
    ("layers", "src/os/wasm/tls.c"): "replaces OpenSSL",
    ("library_side_effects", "src/os/wasm/clock.c"): "implements nanosleep",
    ("library_side_effects", "src/os/wasm/process.c"): "implements getenv",
    ("library_side_effects", "src/os/wasm/zone.c"): "reads TZ",
    ("portable_code", "bindings/common/exit.c"): "needs at_quick_exit, and cannot call src/os",
    (
        "no_sleeps_in_tests",
        "tests/faults/run/worker.c",
    ): "paces a workload; no assertion depends on it",
}
CODE = ("include", "src", "cli", "bench/c")
ALL = CODE + ("tests",)

# The headers that each directory may include, in addition to its own, base/ and os/.
LAYERS = {
    "src/os": (),
    "src/base": (),
    "src/net": ("net/",),
    "src/fence": (),
    "src/core": (),
    "src/api": ("core/", "fence/", "backends/file/fence.h", "backends/file/directory.h"),
    "src/blocking": (),
    "src/backends": ("blocking/", "fence/", "net/"),
    "cli/common": (),
    "cli/supervisor": ("cli/common/",),
    "cli/cmd": ("cli/common/", "cli/supervisor/"),
    "bench/c": (
        "net/",
        "cli/common/secrets.h",
        "backends/etcd/etcd.pb-c.h",
        "tests/c/lib/grpc_blocking.h",
    ),
}

# Headers, macros and functions that only some of Linux, glibc, musl and macOS have. Sockets and
# threads must come from src/os, which sets their flags and stack sizes.
SYSTEM_SPECIFIC = (
    r"<(linux/|asm/|mach/|(link|elf|endian|malloc|mntent|semaphore|libproc)\.h)",
    r"<sys/(epoll|eventfd|timerfd|signalfd|inotify|pidfd|prctl|syscall|sysmacros|vfs|statfs|xattr|auxv|random|event"
    r"|sysctl|mount)\.h",
    r"\b(__linux__|__APPLE__|__MACH__|__GLIBC__|program_invocation\w+|\w+_np)\b",
    r"\b(EPOLL|EFD_|TFD_|SYS_|MADV_|STATX_|TCP_KEEP|SO_PEER)\w+",
    r"\b(CLOCK_BOOTTIME|SOCK_CLOEXEC|SOCK_NONBLOCK|POLLRDHUP|TCP_INFO|TCP_USER_TIMEOUT|MSG_MORE|O_PATH|O_TMPFILE"
    r"|AT_EMPTY_PATH|HOST_NAME_MAX)\b",
    r"(?<![\w.>])((epoll|eventfd|timerfd|pidfd)\w*|syscall|ppoll|pipe2|accept4|dup3|getrandom|statx|renameat2|fstatfs"
    r"|close_range|fallocate|fdatasync|prctl|gettid|qsort_r|rawmemchr|basename|strerror_r|socket|pthread_create)\(",
)

# The headers that every system has. The library includes any other one only through src/os.
COMMON_HEADERS = (
    r"(assert|ctype|errno|inttypes|limits|std\w+|strings?|time|pthread|sys/types|jansson|libpq-fe|pawl)\.h"
    r"|(hiredis|nghttp2|openssl|protobuf-c)/"
)

# What those headers, or the ones of src/os, declare on only some systems.
POSIX_SPECIFIC = (
    rf"#include <(?!{COMMON_HEADERS})\S+",
    r'#include "os/(posix|linux|portable|windows|wasm)/',
    r"\b(_WIN32|pollfd|POLL(IN|OUT|HUP|ERR)|MSG_[A-Z]+|SO_[A-Z]+|tm_gmtoff)\b",
    r"(?<![\w.>*])(send|recv|connect|[gs]etsockopt|getpeername|getsockname|shutdown|poll|close|open"
    r"|read|write|fcntl|fopen|open_memstream|getpid|gethostname|pthread_atfork|tzset|localtime_r)\(",
)

# These parts are written for POSIX. A port replaces or omits them.
POSIX_PARTS = (
    "src/os/",
    "src/backends/file/",
    "src/backends/mysql/library.c",
    "src/backends/mysql/session.c",
    "src/api/directory.c",
    "src/api/loader_dlopen.c",
)


def files(root, directories, suffixes):
    for directory in directories:
        for at, subdirectories, names in os.walk(os.path.join(root, directory)):
            subdirectories.sort()
            for name in sorted(names):
                if name.endswith(suffixes):
                    yield os.path.relpath(os.path.join(at, name), root)


def read(root, path):
    with open(os.path.join(root, path), encoding="utf-8", errors="replace") as file:
        return file.read()


def code_only(text):
    """Blanks comments and string contents, and keeps the line numbers."""

    def blank(match):
        found = match.group(0)
        if found[0] in "\"'":
            return found[0] + " " * (len(found) - 2) + found[0]
        return re.sub(r"[^\n]", " ", found)

    return re.sub(
        r'/\*.*?\*/|//[^\n]*|"(?:\\.|[^"\\\n])*"|\'(?:\\.|[^\'\\\n])*\'', blank, text, flags=re.S
    )


def grep(root, rule, directories, pattern, why, suffixes=(".c", ".h")):
    for path in files(root, directories, suffixes):
        if (rule, path) in EXCEPTIONS:
            continue
        text = read(root, path)
        text = code_only(text) if suffixes == (".c", ".h") else text
        for number, line in enumerate(text.splitlines(), 1):
            match = re.search(pattern, line)
            if match:
                yield f"{path}:{number}: {match.group(0).strip()}: {why}"


def clocks(root):
    """only the clock.c of src/os reads a clock"""
    yield from grep(
        root,
        "clocks",
        CODE,
        r"\b(CLOCK_REALTIME\w*|gettimeofday|clock_gettime|pthread_cond_(timed|clock)wait|sem_timedwait|ftime"
        r"|(?<![\w.>])time\s*\(\s*(NULL|0|&))",
        "use clock_now_ns, or clock_wall_us for timestamps and tokens",
    )
    yield from grep(
        root, "clocks", ALL, r"\bCLOCK_MONOTONIC\w*", "excludes suspended time; use CLOCK_BOOTTIME"
    )


def portable_code(root):
    """outside src/os, the library uses nothing that is specific to a system"""
    found = grep(
        root,
        "portable_code",
        ("src", "include", "bindings/common"),
        "|".join(SYSTEM_SPECIFIC),
        "is specific to a system; use or extend src/os",
    )
    yield from (problem for problem in found if not problem.startswith("src/os/"))

    for path in files(root, ("src",), (".c", ".h")):
        if path.startswith(POSIX_PARTS):
            continue
        text = read(root, path)
        for number, (line, code) in enumerate(
            zip(text.splitlines(), code_only(text).splitlines(), strict=True), 1
        ):
            code = line if line.startswith("#include") else code
            if match := re.search("|".join(POSIX_SPECIFIC), code):
                yield f"{path}:{number}: {match[0]}: is not on every system; use or extend src/os"

    for path in files(root, ("src", "include"), (".c", ".h")):
        if not path.startswith("src/os/linux/") and '#include "os/linux/' in read(root, path):
            yield f"{path}: only src/os/linux may include its headers"


def library_side_effects(root):
    """the library never prints, reads the environment, installs a handler, exits or sleeps"""
    yield from grep(
        root,
        "library_side_effects",
        ("src", "include"),
        r"(?<![\w.>])(printf|vprintf|fprintf|vfprintf|dprintf|puts|fputs"
        r"|putchar|perror|getenv|secure_getenv|setenv|exit|_exit|abort|system|popen"
        r"|signal|sigaction|sleep|usleep|nanosleep|syslog)\s*\(",
        "not allowed in the library",
    )


def no_sleeps_in_tests(root):
    """tests wait for an event or poll a condition instead of sleeping"""
    yield from grep(
        root,
        "no_sleeps_in_tests",
        ("tests",),
        r"(?<![\w.>])(sleep|usleep|nanosleep|clock_nanosleep)\s*\(",
        "wait for an event",
    )
    yield from grep(
        root,
        "no_sleeps_in_tests",
        ("tests",),
        r"^\s*sleep\s+([1-9]|0?\.[1-9])",
        "wait for an event",
        (".bats", ".bash"),
    )


def headers_stand_alone(root):
    """each header compiles by itself; pawl.h as C++ too"""
    include = [f"-I{os.path.join(root, directory)}" for directory in ("include", "src", ".")]
    libpq = subprocess.run(["pkg-config", "--cflags", "libpq"], capture_output=True, text=True)
    include += libpq.stdout.split()
    compilers = (("cc", "c", "-std=gnu11", ALL), ("g++", "c++", "-std=c++11", ("include",)))
    for compiler, language, standard, directories in compilers:
        for path in files(root, directories, (".h",)):
            if ("headers_stand_alone", path) in EXCEPTIONS or re.search("/(windows|wasm)/", path):
                continue
            done = subprocess.run(
                [
                    compiler,
                    "-x",
                    language,
                    standard,
                    "-D_GNU_SOURCE",
                    "-Wall",
                    "-Wextra",
                    "-Werror",
                    "-Wno-unused-function",
                    "-fsyntax-only",
                    *include,
                    "-include",
                    os.path.join(root, path),
                    "/dev/null",
                ],
                capture_output=True,
                text=True,
            )
            if done.returncode:
                yield (
                    f"{path}: does not compile alone as {language}: "
                    f"{(done.stderr.strip() or '?').splitlines()[0]}"
                )


def api_is_documented(root):
    """every public function has a comment, and the headers name no private or missing function"""
    headers = {path: read(root, path) for path in files(root, ("include",), (".h",))}
    declared = set(re.findall(r"\bpawl_\w+", "".join(map(code_only, headers.values()))))
    for path, text in headers.items():
        for paragraph in text.split("\n\n"):
            function = re.search(r"^[a-z][\w *]*?\b(pawl_\w+)\(", paragraph, flags=re.M)
            if function and not paragraph.startswith("/*"):
                yield f"{path}: {function[1]} has no comment"
        # The list of metrics is indented.
        for name in re.findall(r"(?<!\*   )\bpawl_\w+\b(?!\.h)", text):
            if name not in declared:
                yield f"{path}: {name} is not public"


def nothing_unfinished(root):
    """no file has a marker of unfinished work"""
    yield from grep(
        root,
        "nothing_unfinished",
        ALL + ("docs", "man", "tools", "examples"),
        r"\b(TODO|FIXME|XXX|HACK)\b",
        "finish it, or say so in the docs",
        (".c", ".h", ".sh", ".md", ".bats", ".lua", ".sql", ".build", ".1", ".3", ".7"),
    )


def links_resolve(root):
    """every relative link in the documents leads to a file, and every anchor to a heading"""
    documents = [name for name in sorted(os.listdir(root)) if name.endswith(".md")]
    documents += list(files(root, ("docs", "models", "examples"), (".md",)))
    for path in documents:
        text = re.sub(r"```.*?```", "", read(root, path), flags=re.S)
        for target in re.findall(r"\]\(([^)\s]+)\)", text):
            if re.match(r"[a-z]+:", target):
                continue
            name, _, anchor = target.partition("#")
            full = (
                os.path.normpath(os.path.join(root, os.path.dirname(path), name))
                if name
                else os.path.join(root, path)
            )
            if not os.path.exists(full):
                yield f"{path}: link to {target}: no such file"
            elif anchor and full.endswith(".md"):
                headings = re.findall(r"^#+ (.*)$", read("", full), flags=re.M)
                made = {
                    re.sub(r"[^\w\- ]", "", heading.lower()).strip().replace(" ", "-")
                    for heading in headings
                }
                if anchor not in made:
                    yield f"{path}: link to {target}: no such heading"


def guarantees_exist(root):
    """each guarantee that a test names is in docs/internals/guarantee-index.md"""
    index = read(root, "docs/internals/guarantee-index.md")
    ids = "|".join(re.findall(r"^\| (\w+-\d+) ", index, re.M))
    yield from grep(
        root,
        "guarantees_exist",
        ("tests",),
        rf"(#|/\*) Guarantees:.*? (?!({ids})\b)\w+-\d+",
        "not in docs/internals/guarantee-index.md",
        (".c", ".bats", ".py"),
    )


def every_test_is_registered(root):
    """every C test file is named in the meson.build of its directory"""
    for path in files(root, ("tests",), (".c",)):
        directory, name = os.path.split(path)
        if directory == "tests/c/lib" or "/windows" in path:  # see tests/windows/build
            continue
        build = (
            read(root, f"{directory}/meson.build")
            if os.path.exists(os.path.join(root, directory, "meson.build"))
            else ""
        )
        stem = name.rsplit(".", 1)[0]
        if not re.search(
            rf"'([^']*/)?({re.escape(name)}|{re.escape(stem)}"
            rf"|{re.escape(re.sub('^(test|fuzz)_', '', stem))})'",
            build,
        ):
            other = os.path.dirname(directory)
            above = (
                read(root, f"{other}/meson.build")
                if os.path.exists(os.path.join(root, other, "meson.build"))
                else ""
            )
            if f"{os.path.basename(directory)}/{name}" not in above:
                yield f"{path}: not in {directory}/meson.build"


def reporting_statements(text, name):
    """Returns the C statements that report the finding with this ID."""
    return [
        text[text.rfind(";", 0, at.start()) + 1 : text.find(";", at.start())]
        for at in re.finditer(f'"{name}"[,;]', text)
    ]


def findings_are_tested(root):
    """a test triggers every doctor finding that can be a warning or unsafe"""
    code = {
        path: read(root, path)
        for path in files(root, ("src", "cli"), ("doctor.c", "doctor_cluster.c"))
    }
    tests = "".join(
        read(root, path)
        for path in files(
            root, ("tests/command", "tests/faults", "tests/c/system"), (".bats", ".c", ".py")
        )
    )
    tested = set(re.findall(r"\b([A-Z]\d\d) (?:warning|unsafe)\b", tests))
    known = set()
    for path, text in code.items():
        for name in sorted(set(re.findall(r'"([A-Z]\d\d)"', text))):
            known.add(name)
            statements = reporting_statements(text, name)
            informational = statements and not any(
                re.search(r"WARNING|UNSAFE|level", one) for one in statements
            )
            if name not in tested and not informational:
                yield f"{path}: no test triggers {name}"
    for name in sorted(tested - known):
        yield f"a test expects {name}, which doctor never reports"


def c_tests_do_not_return(root):
    """a cmocka test that stops early calls skip_unless(); a return would report success"""
    for path in files(root, ("tests",), (".c", ".h")):
        text = code_only(read(root, path))
        test = r"^static void\s\w+\(\s*void \*\*\w+\) \{\n.*?^\}"
        macro = r"^#define(?:[^\n]*\\\n)*[^\n]*"
        for body in re.finditer(f"{test}|{macro}", text, flags=re.M | re.S):
            for found in re.finditer(r"\breturn(;|$)", body.group(0)):
                number = text.count("\n", 0, body.start() + found.start()) + 1
                yield f"{path}:{number}: return in a test: use skip_unless()"
        if re.search(r"\bskip\(\)", text) and "#define skip_unless" not in text:
            yield f"{path}: skip() gives no reason: use skip_unless()"


def bats_statements(text):
    """Yields (line number, statement) for the @test blocks, without quoted text and comments."""
    opaque = (
        r"(?<!<)<<-?'?(\w+)'?.*?^\s*\1$|(?<!\S)#[^\n]*|\\.|'[^']*'|\[\[ .*? \]\]"
        r'|"(?:\\.|\$\([^()]*\)|[^"\\])*"'
    )
    for test in re.finditer(r"^@test [^\n]*[^}\n]\n(.*?)^\}$", text, flags=re.M | re.S):
        # A carriage return stands for a line break inside a statement.
        body = re.sub(
            opaque,
            lambda found: "_" + "\r" * found.group(0).count("\n"),
            test.group(1),
            flags=re.M | re.S,
        )
        body = re.sub(r"(&&|\|)( _)?\n(?=        )", "\\1\r", body)
        number = text.count("\n", 0, test.start(1)) + 1
        for line in body.split("\n"):
            for statement in line.split(";"):
                yield number, re.sub(r"^\s*((do|then|else) )?", "", statement)
            number += 1 + line.count("\r")


def bats_checks_can_fail(root):
    """every check in a bats test can fail the test"""
    mistakes = (
        (r"! (?!.*\|\|)", "bash ignores the status of `! cmd`: add `|| return 1`"),
        (
            r"(\[|_|test|grep|jq|cmp|diff) (?!.*\|\|).*&& (?!return|break|continue|skip)",
            "bash ignores a failure before &&: write one check per line",
        ),
        (r".*\breturn 0", "an early return reports success: use skip"),
        (r"for \w+ in \$\((?!seq)", "the list may be empty: assign it and check it first"),
        (r"(\w+) \|\| \1\b", "a failed check must not be retried"),
    )
    for path in files(root, ("tests",), (".bats",)):
        for number, statement in bats_statements(read(root, path)):
            for pattern, advice in mistakes:
                if re.match(pattern, statement):
                    yield f"{path}:{number}: {advice}"


def layers(root):
    """each directory includes only the layers below it, and no backend includes another"""
    for path in files(root, CODE, (".c", ".h")):
        directory = os.path.dirname(path)
        layer = next((name for name in LAYERS if f"{directory}/".startswith(f"{name}/")), None)
        if not layer or ("layers", path) in EXCEPTIONS:
            continue

        allowed = ("base/", "os/", directory.removeprefix("src/") + "/", *LAYERS[layer])
        for header in re.findall(r'^#include "(.*/.*)"', read(root, path), flags=re.M):
            if not header.startswith(allowed):
                yield f"{path}: {layer} must not include {header}"


def one_version(root):
    """the header, manual pages, changelogs and bindings have the version of meson.build"""
    version = re.search(r" version: '(.+?)'", read(root, "meson.build"))[1]
    number = "0x" + "".join(f"{int(part):02x}" for part in version.split("."))

    # Python reads meson.build, and Go reports the version of the library.
    places = [
        ("include/pawl.h", r"#define PAWL_VERSION (\w+)", number),
        ("include/pawl.h", r"version of this header, (\S+)\.", version),
        ("CHANGELOG.md", r"\n## (\d\S+)", version),
        ("debian/changelog", r"pawl \((.+?)\)", version),
        ("docs/installing.md", r"dist/pawl-([\d.]+)-", version),
        ("bindings/java/pom.xml", r"<version>(.+?)<", version),
        ("bindings/java/README.md", r"<version>(.+?)<", version),
        ("bindings/java/README.md", r"pawl-([\d.]+)\.jar", version),
        ("bindings/go/README.md", r"pawl-go-([\d.]+)\.tar", version),
        ("bindings/node/package.json", r'"version": "(.+?)"', version),
    ]
    for page in files(root, ("man",), (".1", ".3", ".5", ".7")):
        if not read(root, page).startswith(".so "):
            places.append((page, r"\.Os pawl (\S+)", version))

    for path, pattern, expected in places:
        if not os.path.exists(os.path.join(root, path)):
            continue
        match = re.search(pattern, read(root, path))
        if not match or match[1] != expected:
            yield f"{path}: the version must be {expected}"


def one_name(root):
    """the Go module and the Maven group have the names of go.mod and pom.xml everywhere"""
    for source, declaration, use in (
        (
            "bindings/go/go.mod",
            r"module (\S+)",
            r"\b\w+\.[a-z]+/(?:[\w-]+/)?pawl(?=[\"@= ]|/tests|$)",
        ),
        ("bindings/java/pom.xml", r"<groupId>(.+?)<", r"(?<=<groupId>)[\w.]*pawl[\w.]*"),
    ):
        if not os.path.exists(os.path.join(root, source)):
            continue
        name = re.search(declaration, read(root, source))[1]
        yield from grep(
            root,
            "one_name",
            ("bench/go", "bindings/go", "bindings/java", "examples"),
            rf"(?!{re.escape(name)}\b){use}",
            f"{source} has {name}",
            (".go", ".mod", ".md"),
        )


RULES = (
    layers,
    clocks,
    portable_code,
    library_side_effects,
    no_sleeps_in_tests,
    headers_stand_alone,
    nothing_unfinished,
    links_resolve,
    guarantees_exist,
    every_test_is_registered,
    findings_are_tested,
    api_is_documented,
    c_tests_do_not_return,
    bats_checks_can_fail,
    one_version,
    one_name,
)

VIOLATIONS = (  # rule, file, text
    (one_name, "examples/a.go", 'import "example.org/pawl"\n'),
    (one_version, "debian/changelog", "pawl (1.2.2) unstable; urgency=medium\n"),
    (one_version, "man/a.1", ".Os\n"),
    (layers, "src/backends/redlock/a.c", '#include "backends/redis/redis.h"\n'),
    (layers, "src/core/a.c", '#include "api/registry.h"\n'),
    (clocks, "src/a.c", "int64_t f(void) { return time(NULL); }\n"),
    (clocks, "src/a.c", "    clock_gettime(CLOCK_REALTIME, &t);\n"),
    (clocks, "tests/a.c", "    clock_gettime(CLOCK_MONOTONIC_RAW, &t);\n"),
    (clocks, "cli/a.c", "    gettimeofday(&t, NULL);\n"),
    (portable_code, "src/net/a.c", "#include <sys/epoll.h>\n"),
    (portable_code, "src/core/a.c", "    eventfd_write(fd, 1);\n"),
    (portable_code, "src/core/a.c", "#ifdef __APPLE__\n"),
    (portable_code, "src/core/a.c", "#ifdef _WIN32\n"),
    (portable_code, "src/core/a.c", "#include <unistd.h>\n"),
    (portable_code, "src/api/a.c", '#include "os/posix/fs.h"\n'),
    (portable_code, "src/net/a.c", "    n = send(fd, data, size, 0);\n"),
    (portable_code, "bindings/common/a.c", "    pthread_setname_np(thread, name);\n"),
    (portable_code, "src/os/portable/a.c", '#include "os/linux/syscalls.h"\n'),
    (portable_code, "include/a.h", "int timerfd_create(int, int);\n"),
    (library_side_effects, "src/x/a.c", '    fprintf(stderr, "x");\n'),
    (library_side_effects, "src/a.c", 'const char *f(void) { return getenv("HOME"); }\n'),
    (library_side_effects, "src/a.c", "    signal(SIGPIPE, SIG_IGN);\n"),
    (no_sleeps_in_tests, "tests/a.c", "    usleep(1000);\n"),
    (no_sleeps_in_tests, "tests/a.bats", "    sleep 1\n"),
    (c_tests_do_not_return, "tests/a.c", "static void t(void **state) {\n    if (x) return;\n}\n"),
    (c_tests_do_not_return, "tests/a.c", "#define FULL_ONLY() \\\n    if (!full) return\n"),
    (bats_checks_can_fail, "tests/a.bats", "@test x {\n    ! grep a b\n}\n"),
    (bats_checks_can_fail, "tests/a.bats", "@test x {\n    [ -e a ] && [ -e b ]\n}\n"),
    (bats_checks_can_fail, "tests/a.bats", "@test x {\n    command -v a || return 0\n}\n"),
    (bats_checks_can_fail, "tests/a.bats", "@test x {\n    for a in $(b); do c; done\n}\n"),
    (bats_checks_can_fail, "tests/a.bats", "@test x {\n    check || check\n}\n"),
    (headers_stand_alone, "src/a.h", "int64_t f(void);\n"),
    (headers_stand_alone, "include/a.h", "struct a { int class; };\nint f(struct a *new);\n"),
    (api_is_documented, "include/a.h", "int pawl_a(void);\n"),
    (api_is_documented, "include/a.h", "/* See pawl_b. */\nint pawl_a(void);\n"),
    (nothing_unfinished, "src/a.c", "/* TODO: the rest */\n"),
    (links_resolve, "docs/a.md", "see [b](b.md)\n"),
    (links_resolve, "docs/a.md", "# one\nsee [b](#two)\n"),
    (guarantees_exist, "tests/a.py", "# Guarantees: all-1 all-10\n"),
    (every_test_is_registered, "tests/c/a.c", "\n"),
    (
        findings_are_tested,
        "src/x/doctor.c",
        '    report(doctor, "E99", bad(old, PAWL_CHECK_WARNING), "version", seen, "", "");\n',
    ),
    (
        findings_are_tested,
        "src/api/doctor.c",
        '    pawl_finding f = {sizeof f, PAWL_CHECK_UNSAFE, "C99", "a", seen, "", ""};\n',
    ),
    (
        findings_are_tested,
        "tests/command/doctor.bats",
        '    assert_doctor_finds "a fault" "E99 warning"\n',
    ),
)
CLEAN_TREE = {
    "bindings/go/go.mod": "module example.com/pawl\n",
    "meson.build": "project('pawl', 'c', version: '1.2.3')\n",
    "src/ok.c": '/* time(NULL), getenv("x") */\nint f(void) {\n'
    '    log->printf("time(NULL)");\n    uptime(0);\n'
    '    snprintf(a, b, "printf()");\n}\n',
    "src/os/posix/clock.c": "    clock_gettime(CLOCK_REALTIME, &t);\n"
    "    timerfd_settime(fd, 0, &t, NULL);\n",
    "src/api/doctor.c": '    report(doctor, "E01", PAWL_CHECK_OK, "version", seen, "", "");\n',
    "tests/meson.build": "files('cli/doctor.bats')\ntest('ok', bats, args: files('ok.bats'))\n"
    "test('a', files('a.c', 'a.bats'))\n",
    "docs/internals/guarantee-index.md": "| all-1 | Locks exclude. |\n",
    "tests/ok.bats": "    pawl run n -- sleep 60 &\n",
    "docs/ok.md": "# A heading: with `code`\n[x](#a-heading-with-code) [y](ok.md) "
    "[z](https://example.org/#q) [`sleep`](../tests/ok.bats)\n",
}


if __name__ == "__main__":
    sys.exit("\n".join(problem for rule in RULES for problem in rule(".")) or 0)
