"""Renders traces as an HTML report, and as the page docs/failures.md with its images."""

import functools
import importlib
import re
import time
from pathlib import Path
from xml.etree import ElementTree

import jinja2

from .stage import VARIANTS
from .timeline import Timeline

MODULES = "leases", "redis", "redlock", "postgresql", "etcd", "file"  # in the order of the report

_templates = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).parent / "templates"),
    autoescape=jinja2.select_autoescape(["html", "svg"]),
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    keep_trailing_newline=True,
)


def render(template, **values):
    return _templates.get_template(template).render(values)


@functools.cache
def catalogue():
    """Return all scenarios by name."""
    modules = [importlib.import_module(f"scenarios.test_{name}") for name in MODULES]
    return {
        test.scenario.name: test.scenario
        for module in modules
        for name, test in vars(module).items()
        if name.startswith("test_")
    }


def group(traces):
    """Return each scenario that has traces, and those traces."""
    traces = sorted(traces, key=lambda trace: VARIANTS.index(trace.variant))
    groups = [
        (scenario, [trace for trace in traces if trace.scenario == name])
        for name, scenario in catalogue().items()
    ]
    return [(scenario, traces) for scenario, traces in groups if traces]


def timelines(traces):
    """The variants of a scenario share one time scale, with a margin after the last event."""
    scale = 1.06 * max(0.001, *(trace.ended - trace.began for trace in traces))
    return [Timeline(trace, scale) for trace in traces]


def page(results):
    return render(
        "page.html",
        date=time.strftime("%e %B %Y, %H:%M UTC", time.gmtime()),
        results=[(scenario, timelines(traces)) for scenario, traces in results],
        total=len(catalogue()),
    )


def markdown():
    return render("failures.md.in", scenarios=list(catalogue().values()))


def story(image):
    """Return the verdict and the distinct events of each variant in a scenario's image.

    Times, tokens, ports and the number of repetitions differ in every run, so they are left out.
    So are the holds, because races decide which waiter wins and whether two holds overlap.
    """
    root = ElementTree.fromstring(image)
    verdicts = [verdict.text for verdict in root.findall("{*}text/{*}tspan")]
    paths = ".//{*}svg/{*}title", ".//*[@class='fault']/*", ".//*[@class='pause']/*"
    events = [
        {re.sub(r"\d+", "N", title.text) for path in paths for title in timeline.findall(path)}
        for timeline in root.findall("{*}svg")
    ]
    return verdicts, events


def write_docs(results, docs):
    """Replace an image only if its story has changed, and all verdicts were as expected."""
    (docs / "failures.md").write_text(markdown(), "utf-8")
    (docs / "failures/legend.svg").write_text(render("legend.svg"), "utf-8")
    for scenario, traces in results:
        if sum(trace.expected and trace.verdict != "skipped" for trace in traces) == len(VARIANTS):
            image = render("scenario.svg", timelines=timelines(traces))
            path = docs / f"failures/{scenario.name}.svg"
            if not path.exists() or story(path.read_text("utf-8")) != story(image):
                path.write_text(image, "utf-8")
