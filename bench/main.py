"""Measures pawl and other lock libraries. A complete run rewrites docs/benchmarks.md."""

import argparse
import datetime
import json
import os
import platform
import resource
import signal
import sys

import page
from libraries import BUILD, LIBRARIES, ROOT, build_worker
from measure import SECTIONS, SECTIONS_WITH_WORKERS, Session
from processes import Failure, progress

RESULTS = BUILD / "results.json"


def parse_arguments():
    parser = argparse.ArgumentParser(prog="bench/run", description=__doc__)
    parser.add_argument(
        "sections", nargs="*", metavar="SECTION", help=f"{', '.join(SECTIONS)} (default: all)"
    )
    parser.add_argument(
        "--only",
        action="append",
        metavar="LIBRARY",
        choices=[library.name for library in LIBRARIES],
        help="%(choices)s; repeatable (default: all)",
    )
    parser.add_argument("--quick", action="store_true", help="take short, imprecise measurements")
    parser.add_argument(
        "--render", action="store_true", help="write the page from the previous run's results"
    )

    arguments = parser.parse_intermixed_args()
    for section in arguments.sections:
        if section not in SECTIONS:
            parser.error(f"unknown section {section}; choose from {', '.join(SECTIONS)}")
    if arguments.render and (len(sys.argv) > 2 or not RESULTS.exists()):
        parser.error("--render needs a previous run and takes no other arguments")
    return arguments


def measure(arguments):
    sections = arguments.sections or list(SECTIONS)
    libraries = [one for one in LIBRARIES if not arguments.only or one.name in arguments.only]
    if SECTIONS_WITH_WORKERS.intersection(sections):
        for language in sorted({library.language for library in libraries}):
            progress(f"building the {language} worker")
            build_worker(language)

    kernel = platform.release().split("-")[0]
    results = {
        "command": " ".join(["bench/run", *sys.argv[1:]]),
        "date": datetime.date.today().isoformat(),
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Linux {kernel}",
    }
    with Session(libraries, arguments.quick) as session:
        for name in sections:
            rows = session.results[name] = list(SECTIONS[name](session))
            RESULTS.write_text(json.dumps(results | {"sections": session.results}, indent=1))
            print(f"\n## {name}\n\n{page.section_text(name, rows)}\n", flush=True)


def main():
    # Exit through the context managers, which stop the servers and the workers.
    for stop_signal in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop_signal, lambda number, _: sys.exit(128 + number))

    # The file backend needs one descriptor per lock.
    _, most_descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_descriptors, most_descriptors))

    arguments = parse_arguments()
    if not arguments.render:
        try:
            measure(arguments)
        except Failure as failure:
            return f"bench: {failure}"

    results = json.loads(RESULTS.read_text())
    complete = results["command"] == "bench/run" and len(results["sections"]) == len(SECTIONS)
    directory = ROOT / "docs" if complete else BUILD
    page.write(results, directory)
    progress(f"wrote {directory.relative_to(ROOT)}/benchmarks.md")

    rows = [row for section in results["sections"].values() for row in section]
    if any("error" in row or row.get("lost") for row in rows):
        return "bench: a measurement failed or lost a lock"

    missed = [row["target"] for row in rows if row.get("met") is False]
    if missed:
        progress(f"missed limits: {'; '.join(missed)}")
    return 3 if missed else 0


sys.exit(main())
