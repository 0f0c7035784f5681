"""embed.py SYMBOL OUT.sql OUT.c PART.sql...: concatenates the parts, as SQL and as a C string.

A line "-- include FILE" is replaced by that file, at the same indentation.
"""
import re
import sys
import textwrap
from pathlib import Path


def expand(path):
    def included(match):
        return textwrap.indent(expand(path.parent / match[2]), match[1])

    return re.sub(r"^( *)-- include (\S+)\n", included, path.read_text("ascii"), flags=re.M)


symbol, sql_path, c_path, *parts = sys.argv[1:]
text = "\n".join(expand(Path(part)) for part in parts)
Path(sql_path).write_text(text)
with open(c_path, "w") as out:
    out.write(f"extern const char {symbol}[];\nconst char {symbol}[] = {{\n")
    for line in text.splitlines(keepends=True):
        out.write("    " + " ".join(f"{ord(c)}," for c in line) + "\n")
    out.write("    0};\n")
