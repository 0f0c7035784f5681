"""Computes the layout of a timeline, which templates/timeline.svg draws.

A timeline has one lane per faulty component, one per worker, and one for the resource if there were
writes. Horizontal positions are percentages, so the image fits any width without scaling its text.
"""
from itertools import count, permutations, takewhile

LABEL_HEIGHT, LANE_HEIGHT, AXIS_HEIGHT = 17, 42, 24  # in pixels
MAX_LANES = 24  # further workers share the last lane
MIN_WIDTH = 0.25  # of a bar, in percent
TICK_SECONDS = (.001, .002, .005, .01, .02, .05, .1, .2, .5, 1, 2, 5, 10, 20, 60, 300)


class Timeline:
    def __init__(self, recorded, scale_ns):
        """`recorded` is the member "timeline" of a trace. The full width represents `scale_ns`."""
        self.began, self.ended, self.scale_ns = recorded["began"], recorded["ended"], scale_ns
        self.spans, self.points, self.steps = (recorded[k] for k in ("spans", "points", "steps"))

        faults = dict.fromkeys(span["who"] for span in self.spans_of("fault"))
        self.lanes = list(faults | dict.fromkeys(span["who"] for span in self.spans))[:MAX_LANES]
        self.workers = self.lanes[len(faults):]
        self.has_writes = bool(self.points_of("accepted", "stale", "refused"))
        self.resource_y = len(self.lanes) * LANE_HEIGHT + LABEL_HEIGHT
        self.axis_y = (len(self.lanes) + self.has_writes) * LANE_HEIGHT
        self.height = self.axis_y + AXIS_HEIGHT

    def spans_of(self, *kinds):
        return [span for span in self.spans if span["kind"] in kinds]

    def points_of(self, *kinds):
        return [point for point in self.points if point["kind"] in kinds]

    def x(self, at):
        return 0.8 + 97 * min(max((at - self.began) / self.scale_ns, 0), 1)

    def y(self, who):
        """Returns the top of a lane."""
        lane = self.lanes.index(who) if who in self.lanes else len(self.lanes) - 1
        return lane * LANE_HEIGHT + LABEL_HEIGHT

    def width(self, start, end):
        return max(self.x(end) - self.x(start), MIN_WIDTH)

    def color(self, who):
        """Returns the CSS class of a worker. The first four have their own colors."""
        return f"c{self.workers.index(who)}" if who in self.workers[:4] else "cx"

    def ticks(self):
        """Yields the position and the label of each tick of the time axis."""
        seconds = self.scale_ns / 1e9
        step = next((step for step in TICK_SECONDS if seconds / step <= 5.5), 600)
        for at in takewhile(lambda at: at <= seconds, (i * step for i in count())):
            label = f"{at * 1e3:g} ms" if at < 1 else f"{at:g} s"
            yield self.x(self.began + at * 1e9), label if at else "0"

    def waits(self):
        """Yields the worker and both positions of each wait that is long enough to be visible."""
        for span in self.spans_of("hold", "wait"):
            start, end = ("asked", "from") if span["kind"] == "hold" else ("from", "to")
            left, right = self.x(span[start]), self.x(span[end])
            if right - left > 0.4:
                yield span["who"], left, right

    def holds(self):
        """Yields the holds, except very short ones that would cover each other."""
        last_short = -1
        for span in self.spans_of("hold"):
            left = self.x(span["from"])
            if self.x(span["to"]) - left >= MIN_WIDTH:
                yield span
            elif left - last_short > 0.15:
                last_short = left
                yield span

    def overlaps(self):
        """Yields the worker, the start and the end of each period with a second holder."""
        for one, other in permutations([span for span in self.spans if span["overlap"]], 2):
            if one["from"] < other["to"] and other["from"] < one["to"]:
                yield one["who"], max(one["from"], other["from"]), min(one["to"], other["to"])

    def contents(self):
        """Yields each write that the resource accepted, and the time at which it was replaced."""
        writes = sorted(self.points_of("accepted", "stale"), key=lambda point: point["at"])
        return zip(writes, [point["at"] for point in writes[1:]] + [self.ended])
