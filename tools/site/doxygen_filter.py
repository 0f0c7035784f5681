"""Marks up the plain comments of a public header for Doxygen, so that the header needs no markup.

The first comment describes the file, and `/* --- title ---` starts a topic. Any other comment
describes the declaration on its own line, or else the one or two functions that follow it.
"""

import re
import sys
from pathlib import Path

COMMENT = re.compile(r"^(.*?)/\*((?s:.*?))\*/", re.M)
SHARED_COMMENT = re.compile(r"^(/\*.*\n(?: \*.*\n)*)\w[^;{]*\);\n(?=\w.*\()", re.M)
TOPIC = re.compile(r" --- (.*) ---")
ERROR_ROW = re.compile(r"^ \*   (PAWL_\w+)  +", re.M)

header = Path(sys.argv[1])
source = SHARED_COMMENT.sub(r"\g<0>\1", header.read_text())


def group(title):
    return re.sub(r"\W", "_", title)


def mark_up(match):
    code, text = match.groups()
    text = re.sub(r"[<>@\\#%&]", r"\\\g<0>", text)
    if code.strip():
        return f"{code}/**<{text}*/"

    text = ERROR_ROW.sub(r" * - \1: ", text)
    text = re.sub(r"^ \* {10,}", " *   ", text, flags=re.M)  # the rest of such a row
    if match.start() == 0:
        page = "@mainpage libpawl" if header.name == "pawl.h" else "@file"
        groups = [header.stem, *map(group, TOPIC.findall(source))]
        contents = "".join(f" * - @ref {name}\n" for name in groups)
        return (
            f"/** {page}\n *{text}\n *\n{contents} *\n"
            ' * <a href="../../index.html">Back to the guides</a> */\n'
            f"/** @defgroup {header.stem} Basic types of {header.name}\n * @{{ */"
        )
    if topic := TOPIC.match(text):
        title, introduction = topic[1][0].upper() + topic[1][1:], text[topic.end() :]
        return f"/** @}} */\n/** @defgroup {group(topic[1])} {title}\n *{introduction}\n * @{{ */"
    return f"{code}/**{text}*/"


print(COMMENT.sub(mark_up, source), "/** @} */")
