"""The pytest plugin that collects the traces of the scenarios, and writes the report.

Under xdist the scenarios run in other processes. Their traces arrive with the test results.
"""

import pickle

import pytest
from harness.process import BUILD, SOURCE

_traces = []


def pytest_addoption(parser):
    parser.addoption(
        "--scenario",
        action="append",
        default=[],
        metavar="NAME",
        help="run only this failure scenario, and print its steps",
    )
    parser.addoption(
        "--update-docs",
        action="store_true",
        help="write docs/failures.md, and the images of the scenarios that changed",
    )


def pytest_sessionstart(session):
    if names := session.config.option.scenario:
        from .report import catalogue

        if unknown := set(names) - catalogue().keys():
            raise pytest.UsageError(
                f"unknown scenario {', '.join(unknown)}; choose from {', '.join(catalogue())}"
            )


def pytest_collection_modifyitems(config, items):
    if names := config.option.scenario:
        items[:] = [
            item
            for item in items
            if any(marker.args[0] in names for marker in item.iter_markers("scenario"))
        ]


def pytest_runtest_logreport(report):
    if report.when == "call":
        _traces.extend(
            pickle.loads(value) for name, value in report.user_properties if name == "trace"
        )


def pytest_terminal_summary(terminalreporter, config):
    if not _traces or hasattr(config, "workerinput"):
        return

    from . import report

    results = report.group(_traces)
    if config.option.scenario:
        for _, traces in results:
            terminalreporter.line("\n".join(["", *(trace.transcript() for trace in traces)]))
    if config.option.update_docs:
        report.write_docs(results, SOURCE / "docs")

    path = BUILD / "report.html"
    path.write_text(report.page(results), "utf-8")
    total = len(report.catalogue())
    terminalreporter.line(f"report on {len(results)} of {total} scenarios: {path}")
