#!/usr/bin/env python3
"""Prints docs/troubleshooting.md with the current findings of pawl doctor.

A comment at each check describes its finding, in a line that starts with the ID and a colon. The
description ends with the comment, or at the next ID. With --write, this updates the page instead.
"""

import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PAGE = ROOT / "docs/troubleshooting.md"
MARKER = "<!-- tools/doctor_findings.py --write generates the rest of this page. -->\n"
DESCRIPTION = re.compile(r"^[/ ]\* ([A-Z]\d\d): (.*?)(?= \*/|\n \* [A-Z]\d\d: )", re.M | re.S)
TITLES = {
    "C": "All backends",
    "F": "[Files](backends/file.md)",
    "R": "[Redis](backends/redis.md), and in part each instance of Redlock",
    "L": "[Redlock](backends/redlock.md)",
    "P": "[PostgreSQL](backends/postgresql.md)",
    "M": "[MySQL](backends/mysql.md)",
    "E": "[etcd](backends/etcd.md)",
}

paths = [*ROOT.glob("src/**/doctor*.c"), *ROOT.glob("cli/**/doctor*.c")]
source = "".join(path.read_text() for path in paths)
findings = sorted(DESCRIPTION.findall(source))
reported = set(re.findall(r'"([A-Z]\d\d)"', source))
if unmatched := reported ^ {name for name, _ in findings}:
    sys.exit(f"doctor_findings: these IDs lack a description or a check: {sorted(unmatched)}")

tables = {
    letter: f"\n### {title}\n\n| ID | Finding |\n| --- | --- |\n"
    for letter, title in TITLES.items()
}
for name, text in findings:
    sentences = text.replace("\n * ", " ")
    tables[name[0]] += f"| {name} | {sentences} |\n"

page = PAGE.read_text().partition(MARKER)[0] + MARKER + "".join(tables.values())
if sys.argv[1:] == ["--write"]:
    PAGE.write_text(page)
else:
    print(page, end="")
