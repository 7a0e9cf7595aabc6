"""Draws the README's chart from the applications' sections of the stored reports. To redraw it, run this file."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "bench/results"
CHART = ROOT / "docs/images/database-load.svg"

# The reports, each with what the chart says about its applications.
REPORTS = {"preparation.md": "", "pool.md": "connects for each request"}
# By the start of a column's title: its label and style in the chart.
SIDES = {
    "No cache": ("Direct", "other"),
    "PgBouncer": ("PgBouncer", "other"),
    "Pgpool-II": ("Pgpool-II's query cache", "other"),
    "Proxy alone, `--pool`": ("gcache proxy --pool", "cached"),
    "Proxy alone": ("gcache proxy", "cached"),
}


class Bar(NamedTuple):
    label: str
    style: str
    # Relative to a direct connection: the database's CPU as the median and any range, and the time of a page.
    shares: list[float]
    page_time: float


WIDTH, MARGIN, TOP, ROW_HEIGHT = 800, 16, 64, 20
LABEL_X, BAR_X, BAR_WIDTH, BAR_HEIGHT, TIME_X = 186, 360, 170, 16, 724

# The chart has its own background, so it is legible whatever the theme of the page around it.
STYLE = """\
text{font:14px sans-serif;fill:#1f2328}.head{font-weight:bold}.note{font-size:12px;fill:#59636e}
.page{fill:#fff}.other{fill:#afb8c1}.cached{fill:#0969da}
@media(prefers-color-scheme:dark){text{fill:#e6edf3}.note{fill:#9198a1}
.page{fill:#0d1117}.other{fill:#656c76}.cached{fill:#58a6ff}}"""


def cells(title: str, section: str) -> list[str]:
    match = re.search(rf"^\| {title} \| (.*) \|$", section, re.MULTILINE)
    if not match:
        raise ValueError(f"the report has no row {title}")
    return match[1].split(" | ")


def text(x: float, y: int, content: str, style: str = "label") -> str:
    return f'<text class="{style}" x="{x:.0f}" y="{y}">{content}</text>'


def bars(section: str) -> list[Bar]:
    found = []
    rows = [cells(title, section) for title in ("Per request", "Saved", "Median ratio of paired requests")]
    for column, saved, ratio in zip(*rows, strict=True):
        label, style = next(it for start, it in SIDES.items() if column.startswith(start))
        shares = [1 - int(it) / 100 for it in re.findall(r"-?\d+", saved)] or [1]
        found.append(Bar(label, style, shares, float(ratio.partition("×")[0] or 1)))
    return found


def read_applications() -> dict[tuple[str, str], list[Bar]]:
    """By each application's name and note."""
    return {
        (section.split()[0], note): bars(section)
        for report, note in REPORTS.items()
        for section in (RESULTS / report).read_text().split("\n## ")[1:]
        if "| Per request |" in section
    }


def draw_bar(bar: Bar, y: int, longest: float) -> str:
    """Bars start at zero, and the share `longest` has the full width."""
    share, *ends = bar.shares
    width = BAR_WIDTH * share / longest
    figure = f"{share:.0%}" + (f" ({min(ends):.0%} to {max(ends):.0%})" if ends else "")
    return (
        text(LABEL_X, y + 13, bar.label)
        + f'<rect class="{bar.style}" x="{BAR_X}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT}"/>'
        + text(BAR_X + width + 6, y + 13, figure)
        + text(TIME_X, y + 13, f"{bar.page_time:.2f}×")
    )


def draw(applications: dict[tuple[str, str], list[Bar]]) -> str:
    title = "Unmodified applications, relative to a direct connection (lower is better)"
    parts, y = [text(MARGIN, 26, title, "head")], TOP
    parts += [text(BAR_X, TOP - 10, "PostgreSQL's CPU per page", "note"), text(TIME_X, TOP - 10, "Page time", "note")]
    longest = max(bar.shares[0] for it in applications.values() for bar in it)
    for (name, note), measured in applications.items():
        parts += [text(MARGIN, y + 13, name, "head"), text(MARGIN, y + 13 + ROW_HEIGHT, note, "note")]
        parts += [draw_bar(bar, y + number * ROW_HEIGHT, longest) for number, bar in enumerate(measured)]
        y += len(measured) * ROW_HEIGHT + MARGIN
    notes = [
        "gcache runs as the proxy alone, without caching. One client sends the requests, of which 5% write.",
        "Medians and ranges of three runs on two cores, with one reserved for PostgreSQL, and without fsync.",
    ]
    parts += [text(MARGIN, y + 6 + MARGIN * number, note, "note") for number, note in enumerate(notes)]
    height = y + 4 + MARGIN * len(notes)
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
            f'viewBox="0 0 {WIDTH} {height}" role="img">',
            f"<title>{title}</title>",
            f"<style>\n{STYLE}\n</style>",
            '<rect class="page" width="100%" height="100%"/>',
            *parts,
            "</svg>\n",
        ]
    )


if __name__ == "__main__":
    CHART.write_text(draw(read_applications()))
