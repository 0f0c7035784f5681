"""Compiles the port for Windows with the headers of Linux's dependencies, so that it cannot rot.

./check windows builds and runs it.
"""

import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness.process import BUILD, SOURCE, run
from harness.servers.base import find_program

pytestmark = [pytest.mark.lint, pytest.mark.slow]

OMITTED = re.compile(
    r"src/(os/(posix|linux)/|backends/(file|mysql)/|api/(directory|loader_dlopen))"
    r"|cli/(supervisor/|cmd/(demo|hold|run|fence_)|common/(hold_socket|system_posix))"
)
ADDED = [
    "src/os/windows/*.c",
    "src/os/portable/poller.c",
    "src/backends/file/windows/*.c",
    "src/api/loader_linked.c",
    "cli/*/*_windows.c",
    "bindings/common/*.c",
]
DEPENDENCIES = ["hiredis", "jansson*", "nghttp2", "openssl", "protobuf-c", "postgresql/*.h"]


def symbols(option, objects):
    return set(run("nm", "--format=just-symbols", "--extern-only", option, *objects).split())


def test_port_compiles_and_defines_what_it_uses(directory):
    compiler = find_program("clang-19")
    commands = json.loads((BUILD / "compile_commands.json").read_text())
    linux = [each for each in commands if re.match("(src|cli)/", each["output"])]
    sources = {
        (BUILD / each["file"]).resolve() for each in linux if not OMITTED.search(each["file"])
    }
    sources |= {path for pattern in ADDED for path in SOURCE.glob(pattern)}

    # The other headers in these directories belong to Linux's C library.
    include = Path("/usr/include")
    for pattern in DEPENDENCIES:
        for path in include.glob(pattern):
            (directory / path.name).symlink_to(path)
    (directory / "multiarch").mkdir()
    (directory / "multiarch/openssl").symlink_to(next(include.glob("*-linux-*/openssl")))

    options = ["--target=x86_64-w64-mingw32", "-std=gnu11", "-Wall", "-Wextra", "-Werror"]
    options += ["-Wno-missing-field-initializers", "-include", "os/windows/libc.h"]
    options += [
        "-D_GNU_SOURCE",
        "-D_UCRT",
        "-DPORTABLE_LAYER",
        "-DLINKED_MODULES=",
        '-DPAWL_VERSION_TEXT=""',
    ]
    options += [f"-I{path}" for path in (SOURCE, SOURCE / "src", SOURCE / "include", BUILD / "src")]
    options += [f"-I{BUILD}/src/backends/{name}" for name in ("etcd", "redis", "redlock")]
    options += ["-isystem", "/usr/x86_64-w64-mingw32/include"]
    options += ["-isystem", directory, "-isystem", directory / "multiarch"]

    def compile_file(number, source):
        command = [compiler, *options, "-c", source, "-o", f"{number}.obj"]
        return subprocess.run(command, capture_output=True, text=True).stderr

    with ThreadPoolExecutor(2) as threads:
        assert not "".join(threads.map(compile_file, range(len(sources)), sources))

    objects = list(directory.glob("*.obj"))
    own = symbols(
        "--defined-only",
        [BUILD / each["output"] for each in linux if (BUILD / each["output"]).exists()],
    )
    assert not symbols("--undefined-only", objects) & own - symbols("--defined-only", objects)
