"""Preprocesses Lua scripts and embeds them in C.

    embed.py OUT.c NAME.lua... PREFIX   defines a struct resp_script PREFIX_NAME for each script
    embed.py --print NAME.lua           prints the text that is sent to the server

Comments and indentation are removed. Scripts can use these directives:

    --@include FILE       inserts another Lua file
    --@define NAME VALUE  defines a constant
    --@constants FILE.h   imports every one-line "#define NAME VALUE" of a C header

A VALUE is a string or an integer expression, and may use earlier constants. NAME and tostring(NAME)
are replaced by literals, because Redis would initialize Lua variables again on every call.
"""

import hashlib
import json
import re
import sys
from pathlib import Path

C_COMMENT = re.compile(r"/\*.*?\*/", re.S)
C_DEFINE = re.compile(r"^#define (\w+) +(\S.*)$", re.M)
LUA_TOKEN = re.compile(
    r"""  '(?:\\.|[^'\\])*' | "(?:\\.|[^"\\])*"
        | (?P<comment>--.*)
        | tostring\((?P<stringified>\w+)\)
        | (?P<name>\w+)""",
    re.X,
)


def define(constants, name, expression):
    value = eval(expression, {"__builtins__": {}, "INT64_C": int, "UINT64_C": int}, constants)
    if constants.setdefault(name, value) != value:
        sys.exit(f"embed.py: {name} is defined twice with different values")


def substitute(line, constants):
    """Replaces constants and removes the comment. String literals are left unchanged."""

    def replace(token):
        if token["comment"]:
            return ""
        if token["stringified"] in constants:
            return repr(str(constants[token["stringified"]]))
        if token["name"] in constants:
            literal = repr(constants[token["name"]])
            # After a minus sign, a bare negative number would start a comment.
            return f"({literal})" if literal.startswith("-") else literal
        return token[0]

    return LUA_TOKEN.sub(replace, line).strip()


def expand(path, constants):
    """Yields the preprocessed lines of a script."""
    for line in path.read_text("ascii").splitlines():
        directive, _, argument = line.strip().partition(" ")
        if directive == "--@include":
            yield from expand(path.parent / argument, constants)
        elif directive == "--@define":
            name, expression = argument.split(maxsplit=1)
            define(constants, name, substitute(expression, {}))
        elif directive == "--@constants":
            header = C_COMMENT.sub("", (path.parent / argument).read_text("ascii"))
            for name, expression in C_DEFINE.findall(header):
                define(constants, name, expression)
        elif directive.startswith("--@"):
            sys.exit(f"{path}: unknown directive {directive}")
        elif code := substitute(line, constants):
            yield code + "\n"


def write_c(out, paths, prefix):
    out.write('#include "net/resp/script.h"\n')
    # ISO C guarantees string literals of only 4095 characters.
    out.write('#pragma GCC diagnostic ignored "-Woverlength-strings"\n')

    for index, path in enumerate(paths):
        lines = list(expand(path, {}))
        sha = hashlib.sha1("".join(lines).encode()).hexdigest()
        text = "\n    ".join(json.dumps(line) for line in lines)
        out.write(f"const struct resp_script {prefix}_{path.stem} = {{\n")
        out.write(f'    "{sha}", {1 << index}u,\n    {text}}};\n')


def main(target, *arguments):
    if target == "--print":
        sys.stdout.writelines(expand(Path(arguments[0]), {}))
    else:
        *scripts, prefix = arguments
        with open(target, "w", encoding="ascii") as out:
            write_c(out, map(Path, scripts), prefix)


if __name__ == "__main__":
    main(*sys.argv[1:])
