"""Static checks of the source tree: the project's rules, and external checkers."""

import json
import re
import subprocess

import pytest
from harness.process import BUILD, SOURCE, run
from harness.servers.base import find_program
from package.lint.lint import CLEAN_TREE, RULES, VIOLATIONS, headers_stand_alone

pytestmark = [pytest.mark.lint, pytest.mark.quick]
DIRECTORIES = ".ci bench bindings cli completions examples include models src tests tools".split()


@pytest.mark.parametrize(
    "rule",
    [
        pytest.param(rule, marks=[pytest.mark.slow] * (rule is headers_stand_alone))
        for rule in RULES
    ],
)
def test_tree_follows_the_rule(rule):
    assert not list(rule(SOURCE)), rule.__doc__


@pytest.mark.parametrize(
    "rule, path, text",
    [*VIOLATIONS, (None, "src/ok.h", "int f(void);\n")],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_only_the_right_rule_detects_a_violation(directory, rule, path, text):
    for name, content in (CLEAN_TREE | {path: text}).items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(content)
    assert [each for each in RULES if list(each(directory))] == ([rule] if rule else [])


def sources(pattern):
    """Return the files whose path matches, apart from fuzz inputs and build products."""
    paths = [path for directory in DIRECTORIES for path in (SOURCE / directory).rglob("*")]
    ignored = re.compile(r"/(corpus|node_modules|target|build[^/]*|\.venv)/")
    return [
        path
        for path in paths
        if re.search(pattern, str(path))
        and path.is_file()
        and not ignored.search(f"/{path.relative_to(SOURCE)}")
    ]


def check(*command, **options):
    find_program(command[0])
    result = subprocess.run(command, cwd=SOURCE, capture_output=True, text=True, **options)
    assert result.returncode == 0, result.stdout + result.stderr


def test_c_is_formatted():
    find_program("clang-format-19")
    check(SOURCE / "format", "--check", "c")


@pytest.mark.parametrize("arguments", ["format --diff", "check"])
def test_python_passes_ruff(arguments):
    check(SOURCE / "build-lint/bin/ruff", *arguments.split())


@pytest.mark.slow
def test_c_passes_clang_tidy(directory):
    """The build compiles some files several times. One command for each is enough."""
    commands = json.loads((BUILD / "compile_commands.json").read_text())
    by_path = {(BUILD / command["file"]).resolve(): command for command in commands}
    (directory / "compile_commands.json").write_text(json.dumps(list(by_path.values())))

    paths = [path for path in sources(r"\.c$") if path in by_path]
    check("clang-tidy-19", "--quiet", "--extra-arg=-w", "-p", directory, *paths)


@pytest.mark.slow
def test_scripts_pass_shellcheck():
    scripts = [
        path
        for path in sources(r"(/[^./]+|\.sh)$")
        if re.match(rb"#!.*sh\b", path.read_bytes()) or path.suffix
    ]
    check(
        "shellcheck",
        "--external-sources",
        "--severity=warning",
        "check",
        "format",
        "release",
        "run",
        "setup",
        *scripts,
        *sources(r"\.bash$"),
    )


@pytest.mark.slow
def test_bats_files_pass_shellcheck():
    check("shellcheck", "--severity=error", *sources(r"\.bats$"))


@pytest.mark.slow
def test_lua_passes_luacheck(directory):
    """Line numbers refer to the output of `embed.py --print SCRIPT`."""
    for script in (scripts := sorted(SOURCE.glob("src/backends/*/lua/*.lua"))):
        # An included file is checked as part of the scripts that include it.
        siblings = [each for each in scripts if each.parent == script.parent]
        if not any(f"--@include {script.name}" in each.read_text() for each in siblings):
            text = run(
                "/usr/bin/python3", "-S", SOURCE / "src/net/resp/embed.py", "--print", script
            )
            (directory / f"{script.parts[-3]}-{script.name}").write_text(text)

    check(
        "luacheck",
        *directory.glob("*.lua"),
        "--no-config",
        "--formatter",
        "plain",
        "--codes",
        "--std",
        "lua51",
        "--no-max-line-length",
        "--read-globals",
        "redis",
        "KEYS",
        "ARGV",
    )
