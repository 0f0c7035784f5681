"""The record of one variant of a scenario, and its verdict. Times are from time.monotonic."""

from dataclasses import dataclass, field
from time import monotonic as now

from . import history


@dataclass(eq=False)
class Span:
    """An interval in one lane of the timeline."""

    kind: str  # hold, wait, pause or fault
    who: str  # a client, or a part of the service
    start: float
    requested: float  # for a hold, when the wait for it began
    text: str = ""
    end: float = None
    token: int = 0
    lost: bool = False


@dataclass(eq=False)
class Point:
    kind: str  # accepted, stale or refused for a write; killed or lost
    who: str
    at: float
    text: str = ""
    hold: Span = None  # the hold on which a write relies


@dataclass
class Trace:
    scenario: str
    variant: str
    spans: list = field(default_factory=list)
    points: list = field(default_factory=list)
    steps: list = field(default_factory=list)  # of (time, text)
    problems: list = field(default_factory=list)  # the reasons for any verdict but "held"

    # `judge` sets the remaining fields.
    began: float = 0
    ended: float = 0
    verdict: str = None  # held, broke, skipped or failed
    expected: bool = False
    holds: int = 0
    overlaps: int = 0
    stale_accepted: int = 0
    stale_refused: int = 0
    token_regressions: int = 0
    longest_gap: float = 0  # for how long the lock was free while a client waited

    def log(self, text, at=None):
        self.steps.append((at or now(), text))

    def begin(self, kind, who, text="", at=None):
        at = at or now()
        self.spans.append(Span(kind, who, at, at, text))
        return self.spans[-1]

    def end(self, span, text):
        span.end = now()
        self.log(text, span.end)

    def fault(self, component, text):
        """Begin a fault, which lasts until `end`. `component` labels its lane."""
        self.log(text)
        return self.begin("fault", component, text)

    def mark(self, kind, who, at, text=""):
        self.points.append(Point(kind, who, at, text))

    def record_write(self, hold, at, value, refusal):
        kind = "refused" if refusal else "accepted"
        self.points.append(Point(kind, hold.who, at, refusal or value, hold))

    def violation(self, text):
        """Record a problem that the history does not show, such as a lock that is never freed."""
        self.problems.append(text)
        self.log(text)

    def spans_of(self, *kinds):
        return [span for span in self.spans if span.kind in kinds]

    def points_of(self, *kinds):
        return [point for point in self.points if point.kind in kinds]

    def judge(self, ended):
        """Close the open spans, count the violations, and set the verdict."""
        waits = [span for span in self.spans_of("wait") if span.end]
        for span in self.spans:
            span.end = span.end or ended
        self.steps.sort(key=lambda step: step[0])
        self.began, self.ended = self.steps[0][0] if self.steps else ended, ended

        # Naive tokens are missing or unreliable, so the start of a hold orders its writes instead.
        holds = sorted(self.spans_of("hold"), key=lambda span: span.start)
        order = {
            hold: rank if self.variant == "plain" else hold.token
            for rank, hold in enumerate(holds, 1)
        }
        writes = {
            history.Write(point.who, order[point.hold], point.at, point.at, "resource"): point
            for point in self.points_of("accepted")
        }
        result = history.check(
            [
                *writes,
                *(
                    history.Hold(
                        hold.who,
                        hold.token,
                        hold.start,
                        hold.end,
                        requested=hold.requested,
                        lost=hold.lost,
                    )
                    for hold in holds
                ),
            ]
        )
        for violation in result.violations:
            if violation.kind == "stale_write":
                writes[violation.event].kind = "stale"

        counts = result.counts
        self.holds, self.overlaps = len(holds), counts["overlap"]
        self.stale_accepted = counts["stale_write"]
        self.stale_refused = len(self.points_of("refused"))
        self.token_regressions = counts["token_fell"] + counts["token_repeated"]
        self.longest_gap = max((_gap(span, holds) for span in holds + waits), default=0)

        if self.stale_accepted:
            self.problems.append("a stale write was accepted")
        if self.token_regressions:
            self.problems.append("a token did not increase")
        if self.overlaps and self.variant != "fenced":  # A fence makes an overlap harmless.
            self.problems.append("two clients held the lock at once")
        self.verdict = "broke" if self.problems else "held"

    @property
    def summary(self):
        return (
            f"holds: {self.holds}, overlaps: {self.overlaps}; stale writes: "
            f"{self.stale_accepted} accepted, {self.stale_refused} rejected; "
            f"token regressions: {self.token_regressions}; "
            f"longest gap {1000 * self.longest_gap:.0f} ms"
        )

    def transcript(self):
        """Return the verdict and the steps as text."""
        why = f" ({'; '.join(self.problems)})" * bool(self.problems)
        steps = [f"{at - self.began:9.3f} s  {text}" for at, text in self.steps]
        return "\n".join(
            [
                f"{self.scenario}, {self.variant}: {self.verdict}{why}",
                f"  {self.summary}",
                *steps,
                "",
            ]
        )


def _gap(span, holds):
    """Return for how long the lock was free at the end of a wait."""
    until = span.start if span.kind == "hold" else span.end
    free_since = [hold.end for hold in holds if hold is not span and hold.start < until]
    return max(0, until - max([span.requested, *free_since]))
