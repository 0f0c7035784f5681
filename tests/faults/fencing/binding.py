"""Imports the Python binding as `pawl`, with the native module of the build directory."""

import importlib.util
import sys
from pathlib import Path

import pytest

from harness.process import BUILD

TOP = Path(__file__).parents[3]
_source, _built = TOP / "bindings/python/src/pawl", BUILD / "tests/faults/fencing"
if not (_built / "_native.so").exists():
    pytest.skip("the build has no Python binding; install python3-dev", allow_module_level=True)

_spec = importlib.util.spec_from_file_location(
    "pawl", _source / "__init__.py", submodule_search_locations=[str(_source), str(_built)]
)
pawl = sys.modules["pawl"] = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(pawl)
importlib.import_module("pawl.testing")
