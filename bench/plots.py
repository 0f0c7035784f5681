"""Draws the rows of the peers section."""

from math import nan

import matplotlib
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullFormatter, StrMethodFormatter

matplotlib.rcParams.update(
    {
        "axes.spines.right": False,
        "axes.spines.top": False,
        "font.size": 9,
        "savefig.dpi": 120,
    }
)
TITLES = {"redis": "Redis", "etcd": "etcd"}


def distinct(rows, key):
    return list(dict.fromkeys(row[key] for row in rows))


def line_style(row, peers):
    """pawl has solid lines. A binding has the color of the library that it replaces."""
    peer = (row.get("rivals") or [row["library"]])[0]
    color = f"C{peers.index(peer)}" if peer in peers else "black"
    return {"color": color, "linestyle": "--" if row["library"] in peers else "-"}


def draw_throughput(rows, x_key, x_label):
    backends = distinct(rows, "backend")
    peers = [name for name in distinct(rows, "library") if not name.startswith("pawl")]
    figure = Figure(figsize=(9, 3.8), layout="constrained")
    panels = figure.subplots(1, len(backends), sharey=True, squeeze=False)[0]
    lines = {}

    for axes, backend in zip(panels, backends):
        shown = sorted((row for row in rows if row["backend"] == backend), key=lambda r: r[x_key])
        for library in distinct(shown, "library"):
            points = [row for row in shown if row["library"] == library]
            (lines[library],) = axes.plot(
                [row[x_key] for row in points],
                [row.get("ops_s", nan) for row in points],
                marker="o",
                markersize=3,
                **line_style(points[0], peers),
            )

        ticks = distinct(shown, x_key)
        axes.set_xscale("symlog", linthresh=1, linscale=0.5)
        axes.set_xticks(ticks, [f"{tick:g}" for tick in ticks])
        axes.set(title=TITLES[backend], xlabel=x_label, yscale="log")
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
        axes.yaxis.set_major_formatter(StrMethodFormatter("{x:,.0f}"))
        axes.yaxis.set_minor_formatter(NullFormatter())
        axes.grid(alpha=0.25)

    panels[0].set_ylabel("cycles per second")
    figure.legend(lines.values(), lines.keys(), loc="outside right center", frameon=False)
    return figure


def draw_server_cpu(rows):
    figure = Figure(figsize=(9, 0.8 + 0.25 * len(rows)), layout="constrained")
    axes = figure.subplots()
    rows = sorted(rows, key=lambda row: (row["backend"], -row.get("server_cpu_us", 0)))

    bars = axes.barh(
        [f"{TITLES[row['backend']]}: {row['library']}" for row in rows],
        [row.get("server_cpu_us", nan) for row in rows],
        color=["C0" if row["library"].startswith("pawl") else "0.7" for row in rows],
    )
    axes.bar_label(bars, fmt="%.0f", padding=3)
    axes.set_xlabel("server CPU per cycle in µs (100 callers, 1 ms RTT; lower is better)")
    return figure


def draw(rows):
    """Returns the figures by file name."""
    at_1_ms = [row for row in rows if row["rtt_ms"] == 1]
    with_100 = [row for row in rows if row["callers"] == 100]
    return {
        "bench-callers.png": draw_throughput(at_1_ms, "callers", "callers (1 ms RTT)"),
        "bench-rtt.png": draw_throughput(with_100, "rtt_ms", "added RTT in ms (100 callers)"),
        "bench-server-cpu.png": draw_server_cpu([row for row in at_1_ms if row in with_100]),
    }
