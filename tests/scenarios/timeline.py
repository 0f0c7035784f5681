"""Computes the layout of a timeline, which templates/timeline.svg draws.

A timeline has one lane per faulty component, one per client, and one for the resource if there were
writes. Horizontal positions are percentages, so the image fits any width without scaling its text.
"""

from itertools import count, permutations, takewhile

LABEL_HEIGHT, LANE_HEIGHT, AXIS_HEIGHT = 17, 42, 24  # in pixels
MIN_WIDTH = 0.25  # of a bar, in percent
TICK_SECONDS = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 60, 300)


class Timeline:
    def __init__(self, trace, scale):
        """The full width represents the duration `scale`."""
        self.trace, self.scale = trace, scale

        faults = dict.fromkeys(span.who for span in trace.spans_of("fault"))
        self.lanes = list(faults | dict.fromkeys(span.who for span in trace.spans))
        self.clients = self.lanes[len(faults) :]
        self.has_writes = bool(trace.points_of("accepted", "stale", "refused"))
        self.resource_y = len(self.lanes) * LANE_HEIGHT + LABEL_HEIGHT
        self.axis_y = (len(self.lanes) + self.has_writes) * LANE_HEIGHT
        self.height = self.axis_y + AXIS_HEIGHT

    def x(self, at):
        """What lasts until the end of the trace extends into the margin, so that it is visible."""
        margin = 0.05 * self.scale * (at >= self.trace.ended)
        return 0.8 + 97 * min(max((at + margin - self.trace.began) / self.scale, 0), 1)

    def y(self, who):
        """Return the top of a lane."""
        return self.lanes.index(who) * LANE_HEIGHT + LABEL_HEIGHT

    def width(self, start, end):
        return max(self.x(end) - self.x(start), MIN_WIDTH)

    def color(self, who):
        """Return the CSS class of a client. The first four have their own colors."""
        return f"c{self.clients.index(who)}" if who in self.clients[:4] else "cx"

    def ticks(self):
        """Yield the position and the label of each tick of the time axis."""
        step = next((step for step in TICK_SECONDS if self.scale / step <= 5.5), 600)
        for at in takewhile(lambda at: at <= self.scale, (i * step for i in count())):
            label = f"{at * 1e3:g} ms" if at < 1 else f"{at:g} s"
            yield 0.8 + 97 * at / self.scale, label if at else "0"

    def waits(self):
        """Yield the client and both positions of each wait that is long enough to be visible."""
        for span in self.trace.spans_of("hold", "wait"):
            left = self.x(span.requested)
            right = self.x(span.start if span.kind == "hold" else span.end)
            if right - left > 0.4:
                yield span.who, left, right

    def holds(self):
        """Yield the holds, except very short ones that would cover each other."""
        last_short = -1
        for span in self.trace.spans_of("hold"):
            left = self.x(span.start)
            if self.x(span.end) - left >= MIN_WIDTH:
                yield span
            elif left - last_short > 0.15:
                last_short = left
                yield span

    def overlaps(self):
        """Yield the client, the start and the end of each period with a second holder."""
        for one, other in permutations(self.trace.spans_of("hold"), 2):
            if one.start < other.end and other.start < one.end:
                yield one.who, max(one.start, other.start), min(one.end, other.end)

    def contents(self):
        """Yield each write that the resource accepted, and the time at which it was replaced."""
        writes = sorted(self.trace.points_of("accepted", "stale"), key=lambda point: point.at)
        return zip(writes, [point.at for point in writes[1:]] + [self.trace.ended])
