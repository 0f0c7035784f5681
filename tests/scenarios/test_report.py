"""The stage detects real faults, and the report shows them safely."""

import re
import xml.dom.minidom

import pytest
from harness.process import SOURCE, run
from harness.servers.base import find_program

from . import report
from .actor import Resource, Worker
from .stage import VARIANTS
from .trace import Trace


def play(name, variant):
    return report.catalogue()[name].play(Trace(name, variant))


@pytest.fixture
def results():
    return report.group(play("file-removed", variant) for variant in VARIANTS)


def test_disabled_fence_changes_the_verdict(monkeypatch):
    monkeypatch.setattr(Resource, "refusal", lambda *_: None)
    trace = play("zombie", "fenced")
    assert (trace.verdict, trace.stale_accepted, trace.expected) == ("broke", 1, False)


def test_decreasing_tokens_change_the_verdict(monkeypatch):
    acquire = Worker.acquire
    monkeypatch.setattr(Worker, "acquire", lambda *arguments: 2**53 - acquire(*arguments))
    trace = play("partition", "pawl")
    assert (trace.verdict, trace.token_regressions, trace.expected) == ("broke", 1, False)


def test_scenario_that_cannot_finish_has_no_result(monkeypatch):
    monkeypatch.setattr(Worker, "acquire", lambda *_: 1 / 0)
    trace = Trace("file-removed", "plain")
    with pytest.raises(EOFError):
        report.catalogue()[trace.scenario].play(trace)
    assert "failed (not expected)" in report.page(report.group([trace]))


def test_report_is_self_contained_and_escapes_text(results):
    [(_, traces)] = results
    traces[0].violation("<script>why</script>")
    traces[0].fault("<script>", "<script>").end = traces[0].ended

    page = report.page(results)
    assert page.count('role="img"') == len(VARIANTS)
    assert "&lt;script&gt;why" in page
    assert not re.search(r"<script|<link|src=|@import|url\(http", page)


def test_documentation_is_current(results, directory):
    """./check report --update-docs regenerates it."""
    (directory / "failures").mkdir()
    report.write_docs(results, directory)
    xml.dom.minidom.parse(str(directory / "failures/file-removed.svg"))
    for name in "failures.md", "failures/legend.svg":
        assert (SOURCE / "docs" / name).read_text() == (directory / name).read_text()

    images = list((SOURCE / "docs/failures").iterdir())
    assert {image.stem for image in images} == {"legend", *report.catalogue()}
    for image in images:
        xml.dom.minidom.parse(str(image))


def test_only_a_changed_scenario_gets_a_new_image(results, directory):
    image = directory / "failures/file-removed.svg"
    image.parent.mkdir()
    report.write_docs(results, directory)
    first = image.read_text()

    [(_, traces)] = results
    traces[0].ended += 1
    [refusal] = traces[-1].points_of("refused")
    refusal.text = re.sub(r"\d+", "7", refusal.text)
    report.write_docs(results, directory)
    assert image.read_text() == first

    traces[0].spans_of("fault")[0].text = "another fault"
    report.write_docs(results, directory)
    assert "another fault" in image.read_text()


@pytest.mark.full
def test_report_fits_a_narrow_window_and_prints(results, directory):
    script = "<script>document.title = document.documentElement.scrollWidth + '/' + innerWidth"
    page = directory / "page.html"
    page.write_text(report.page(results).replace("</body>", f"{script}</script></body>"))
    browser = [
        find_program("chromium"),
        "--headless",
        "--no-sandbox",
        "--disable-gpu",
        "--hide-scrollbars",
        "--user-data-dir=profile",
        page.as_uri(),
    ]

    for width in 500, 1000:
        document = run(*browser, f"--window-size={width},900", "--dump-dom")
        assert re.search(r"<title>(\d+)/\1<", document)
    run(*browser, "--print-to-pdf=page.pdf")
    assert (directory / "page.pdf").read_bytes().startswith(b"%PDF-")
    run(*browser, "--window-size=500,2000", "--screenshot=page.png")
    assert (directory / "page.png").stat().st_size > 50000
