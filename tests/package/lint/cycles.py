#!/usr/bin/python3
"""Checks with nm(1) that the object files of the library and its modules form no cycle.

Usage: cycles.py BUILD_DIR   prints one TAP line per library or module under src/"""
import graphlib
import json
import subprocess
import sys
from collections import defaultdict
from pathlib import Path


def objects_by_target(build):
    """Uses the compilation database, because the directory can contain obsolete objects."""
    targets = defaultdict(list)
    for entry in json.loads((build / "compile_commands.json").read_text()):
        output = Path(entry["output"])
        if output.parts[0] == "src":
            targets[output.parent].append(build / output)
    return targets


def dependency_graph(objects):
    """Maps each object to the objects that define its undefined symbols."""
    listing = subprocess.check_output(["nm", "-A", "-P", "-g", *objects], text=True)
    definers = {}
    uses = defaultdict(set)
    for line in listing.splitlines():
        path, fields = line.rsplit(": ", 1)
        symbol, kind = fields.split()[:2]
        if kind == "U":
            uses[Path(path).name].add(symbol)
        else:
            definers[symbol] = Path(path).name
    return {user: {definers[s] for s in used if s in definers} for user, used in uses.items()}


def find_cycle(graph):
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        return " -> ".join(reversed(error.args[1]))
    return None


def main():
    assert find_cycle({"a": {"b"}, "b": {"a"}})
    targets = objects_by_target(Path(sys.argv[1]))
    print(f"1..{len(targets)}")

    for number, (target, objects) in enumerate(sorted(targets.items()), 1):
        title = f"{number} - no cycle in {target.stem}"
        if not all(path.exists() for path in objects):
            print(f"ok {title} # SKIP not built")
        elif cycle := find_cycle(dependency_graph(objects)):
            print(f"not ok {title}\n# {cycle}")
        else:
            print(f"ok {title}")


if __name__ == "__main__":
    main()
