"""Checks with nm(1) that the object files of the library and its modules form no cycle."""

import graphlib
import json
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest
from harness.process import BUILD

pytestmark = [pytest.mark.lint, pytest.mark.quick]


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


def test_a_cycle_is_found():
    assert find_cycle({"a": {"b"}, "b": {"a"}})


@pytest.mark.parametrize(
    "objects",
    [
        pytest.param(objects, id=target.stem)
        for target, objects in objects_by_target(BUILD).items()
        if all(path.exists() for path in objects)
    ],
)
def test_objects_form_no_cycle(objects):
    assert not find_cycle(dependency_graph(objects))
