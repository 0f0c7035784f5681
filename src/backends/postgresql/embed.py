"""embed.py SYMBOL OUT.sql OUT.c PART.sql...: concatenates the parts, as SQL and as a C string.

A line "-- include FILE" is replaced by that file, at the same indentation.
@NAME@ is replaced by the value of that macro in one of the HEADERS.
Text between two $pawl_script$ becomes an ordinary string literal. Schema tools that do not know
dollar quoting would split it at each semicolon, and would remove its line breaks.
"""

import re
import sys
import textwrap
from pathlib import Path

HERE = Path(__file__).resolve().parent
SHARED = "backend.h", "base/holder_info.h", "base/revision.h", "base/token.h", "blocking/blocking.h"
HEADERS = [HERE / "constants.h", *(HERE.parents[1] / name for name in SHARED)]
SOURCE = "".join(header.read_text() for header in HEADERS)
MACROS = dict(re.findall(r"^#define (\w+) +(.+?) *(?:/\*.*)?$", SOURCE, flags=re.M))


def sql_literal(name):
    """Returns the value of a string or integer macro."""
    definition = MACROS[name]
    if definition.startswith('"'):
        return f"'{definition[1:-1]}'"

    expression = re.sub(r"\bU?INT64_C\b", "", definition)
    expression = re.sub(r"\b[A-Z]\w+", lambda match: sql_literal(match[0]), expression)
    return str(eval(expression, {"__builtins__": {}}))


def expand_includes(path):
    def included(match):
        return textwrap.indent(expand_includes(path.parent / match[2]), match[1])

    return re.sub(r"^( *)-- include (\S+)\n", included, path.read_text("ascii"), flags=re.M)


def quoted(match):
    return "E'" + match[1].replace("\\", "\\\\").replace("'", "''") + "'"


symbol, sql_path, c_path, *parts = sys.argv[1:]
text = "\n".join(expand_includes(Path(part)) for part in parts)
text = re.sub(r"@(\w+)@", lambda match: sql_literal(match[1]), text)
text = re.sub(r"\$pawl_script\$(.*)\$pawl_script\$", quoted, text, flags=re.S)

Path(sql_path).write_text(text)
with open(c_path, "w") as out:
    out.write(f"extern const char {symbol}[];\nconst char {symbol}[] = {{\n")
    for line in text.splitlines(keepends=True):
        out.write("    " + " ".join(f"{ord(character)}," for character in line) + "\n")
    out.write("    0};\n")
