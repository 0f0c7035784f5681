"""Fills the marked parts of docs/benchmarks.md with the results of a run."""

import re
from statistics import median

import plots
from libraries import ROOT
from measure import TABLE_POINTS

# Heading and format of each key of a row.
COLUMNS = {
    "backend": ("backend", ""),
    "library": ("library", ""),
    "scenario": ("callers", ""),
    "callers": ("callers", ".0f"),
    "rtt_ms": ("RTT, ms", ".0f"),
    "locks": ("locks", ",.0f"),
    "slots": ("slots", ".0f"),
    "clients": ("clients", ".0f"),
    "lost": ("lost", ",.0f"),
    "ops_s": ("cycles/s", ",.0f"),
    "raw_ops_s": ("baseline cycles/s", ",.0f"),
    "ratio": ("ratio", ".2f"),
    "ratio_range": ("range", ""),
    "versus": ("pawl's speedup", ""),
    "speedup": ("multiple of one caller", ".1f"),
    "cpu_us": ("client CPU, µs", ",.0f"),
    "server_cpu_us": ("server CPU, µs", ",.0f"),
    "raw_server_cpu_us": ("baseline server CPU, µs", ",.0f"),
    "server_cpu_percent": ("server CPU, % of a core", ".0f"),
    "connections": ("connections per server", ".0f"),
    "requests_per_op": ("requests per cycle", ".2f"),
    "round_trips": ("cycle time / RTT", ".2f"),
    "busy_percent": ("slots busy, %", ".0f"),
    "wait_p99_us": ("p99 wait, µs", ",.0f"),
    "wait_max_us": ("longest wait, µs", ",.0f"),
    "acquire_ms": ("time to acquire, ms", ",.0f"),
    "bytes_per_lock": ("bytes per lock", ",.0f"),
    "transaction": ("transaction", ""),
    "unfenced_ops_s": ("unfenced cycles/s", ",.0f"),
    "sealed_ratio": ("seal and fence, ratio", ".2f"),
    "transaction_lock_ratio": ("`pawl.lock`, ratio", ".2f"),
}

TABLES = {
    "loopback": "backend ops_s raw_ops_s ratio ratio_range server_cpu_us raw_server_cpu_us",
    "latency": "backend ops_s round_trips requests_per_op",
    "scaling": "backend scenario ops_s speedup connections cpu_us server_cpu_us",
    "peers": "library ops_s versus cpu_us server_cpu_us",
    "mysql": "library callers rtt_ms ops_s versus cpu_us server_cpu_us",
    "leases": "library callers rtt_ms ops_s versus cpu_us server_cpu_us",
    "contention": "library ops_s ratio versus wait_p99_us requests_per_op server_cpu_us",
    "semaphore": "library slots clients busy_percent ops_s wait_max_us server_cpu_us",
    "burst": "library acquire_ms versus",
    "memory": "library bytes_per_lock",
    "hold": "backend locks lost bytes_per_lock acquire_ms ops_s server_cpu_percent connections",
    "fence": "transaction unfenced_ops_s sealed_ratio transaction_lock_ratio",
}

# The keys that "Where pawl loses" compares. Lower is better, except for throughput.
COMPARED = {
    "peers": ("ops_s", "server_cpu_us"),
    "contention": ("ops_s", "wait_p99_us", "server_cpu_us"),
    "semaphore": ("ops_s", "wait_max_us", "server_cpu_us"),
    "burst": ("acquire_ms",),
    "memory": ("bytes_per_lock",),
}


def cell(row, key):
    return format(row[key], COLUMNS[key][1]) if key in row else ""


def markdown_table(headings, lines):
    lines = [headings, ["---"] * len(headings), *lines]
    return "\n".join(" | ".join(line).rstrip() for line in lines)


def point(row):
    return row.get("callers"), row.get("rtt_ms")


def point_name(callers, rtt_ms):
    network = f"{rtt_ms:g} ms RTT" if rtt_ms else "loopback"
    return f"{callers} caller{'s' if callers > 1 else ''}, {network}"


def semaphore_size(row):
    return f"{row['slots']} slots, {row['clients']} clients"


def counterpart(peer, rows):
    """Returns the row of the binding that replaces a library, or else that of the C library."""
    if peer["library"].startswith("pawl"):
        return None
    rows = [row for row in rows if row["backend"] == peer["backend"] and "error" not in row]
    matches = [row for row in rows if peer["library"] in row.get("rivals", ())]
    matches += [row for row in rows if row["library"] == "pawl"]
    # The C library's rows lack a point in the sections that have only one.
    return min(matches, key=lambda row: point(row) != point(peer), default=None)


def with_ratios(row, rows):
    row = dict(row)
    pawl = counterpart(row, rows)
    if pawl and "ops_s" in row:
        row["versus"] = f"{pawl['ops_s'] / row['ops_s']:.2f}{'' if pawl.get('rivals') else ' (C)'}"
    if row["library"] == "pawl" and row["backend"] != "redis":
        row["library"] = f"pawl ({row['backend']})"
    if "ratio" in row:
        ratios = [trial["ratio"] for trial in row["tries"]]
        row["ratio_range"] = f"{min(ratios):.2f} to {max(ratios):.2f}"
    return row


def results_table(section, rows):
    keys = TABLES[section].split()
    backends = plots.distinct(rows, "backend")
    ordered = sorted(rows, key=lambda row: backends.index(row["backend"]))
    return markdown_table(
        [COLUMNS[key][0] for key in keys],
        [[cell(with_ratios(row, rows), key) for key in keys] for row in ordered],
    )


def targets_text(rows):
    def line(row):
        if "error" in row:
            return [row["target"], "none", row["limit"], "**failed**"]
        value = format(row["value"], ",.0f" if row["value"] >= 20 else ".3g")
        return [row["target"], value, row["limit"], "met" if row["met"] else "**missed**"]

    return markdown_table(["metric", "measured", "limit", "result"], map(line, rows))


def section_text(section, rows):
    if section == "targets":
        return targets_text(rows)

    parts = [f"**Failed on {row['backend']}:** {row['error']}" for row in rows if "error" in row]
    if section != "peers":
        return "\n\n".join([results_table(section, rows), *parts])

    parts.append("![Throughput against the number of callers](images/bench-callers.png)")
    parts.append("![Throughput against the round-trip time](images/bench-rtt.png)")
    for shown in TABLE_POINTS:
        parts.append(f"### {point_name(*shown)}")
        parts.append(results_table(section, [row for row in rows if point(row) == shown]))
    parts.append("![Server CPU time per cycle](images/bench-server-cpu.png)")
    return "\n\n".join(parts)


def largest_losses(case, rows, key):
    """Yields a line for each backend on which a library is more than 5% better than pawl."""
    for backend in plots.distinct(rows, "backend"):
        losses = []
        for peer in rows:
            pawl = counterpart(peer, rows)
            if peer["backend"] != backend or not pawl or min(peer[key], pawl[key]) <= 0:
                continue
            factor = peer[key] / pawl[key] if key == "ops_s" else pawl[key] / peer[key]
            if factor > 1.05:
                losses.append((factor, [f"{cell(r, key)} ({r['library']})" for r in (pawl, peer)]))
        if losses:
            yield [case, COLUMNS[key][0], *max(losses)[1]]


def losses_text(sections):
    cases = []
    for measured in sorted({point(row) for row in sections.get("peers", [])}):
        rows = [row for row in sections["peers"] if point(row) == measured]
        keys = COMPARED["peers"] if measured in TABLE_POINTS else ("ops_s",)
        cases += [(point_name(*measured), rows, key) for key in keys]
    for section, database in ("mysql", "MariaDB"), ("leases", "PostgreSQL leases"):
        for measured in sorted({point(row) for row in sections.get(section, [])}):
            rows = [row for row in sections[section] if point(row) == measured]
            cases.append((f"{database}, {point_name(*measured)}", rows, "ops_s"))
    for size in dict.fromkeys(semaphore_size(row) for row in sections.get("semaphore", [])):
        rows = [row for row in sections["semaphore"] if semaphore_size(row) == size]
        cases += [(size, rows, key) for key in COMPARED["semaphore"]]
    for section, keys in COMPARED.items():
        if section not in ("peers", "semaphore"):
            cases += [(section, sections.get(section, []), key) for key in keys]

    lines = [line for case in cases for line in largest_losses(*case)]
    if not lines:
        return "There was no such case in this run."
    return markdown_table(["case", "metric", "pawl", "other library"], lines)


def run_text(results):
    rows = [row for section in results["sections"].values() for row in section]
    servers = sorted({row["server"] for row in rows if "server" in row})
    key = "available_cpu_percent"
    shares = [row[key] for row in rows if key in row]
    text = f"Measured with `{results['command']}` on {results['date']}: "
    text += ", ".join([results["machine"], *servers]) + "."
    if shares:
        text += f"\nBetween measurements, {median(shares):.0f}% of the CPU time was available."
    return text


def write(results, directory):
    """Writes benchmarks.md and images/ in `directory`."""
    sections = results["sections"]
    parts = {name: section_text(name, rows) for name, rows in sections.items()}
    parts.update(run=run_text(results), losses=losses_text(sections))

    def fill(match):
        text = parts.get(match[1], "Not measured.")
        return f"<!-- bench: {match[1]} -->\n\n{text}\n\n<!-- end -->"

    page = (ROOT / "docs/benchmarks.md").read_text(encoding="utf-8")
    page = re.sub(r"<!-- bench: (\w+) -->.*?<!-- end -->", fill, page, flags=re.S)
    (directory / "benchmarks.md").write_text(page, encoding="utf-8")

    if "peers" in sections:
        (directory / "images").mkdir(exist_ok=True)
        for name, figure in plots.draw(sections["peers"]).items():
            figure.savefig(directory / "images" / name)
