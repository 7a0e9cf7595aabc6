"""Draws the README's chart from the applications' sections of the stored reports. To redraw it, run this file."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "bench/results"
CHART = ROOT / "docs/images/database-load.svg"

# The columns of the reports' tables, each with its label and style in the chart.
SIDES = {
    ("statements.md", "No cache"): ("No cache", "other"),
    ("statements.md", "django-cachalot"): ("django-cachalot", "other"),
    ("statements.md", "Prepared"): ("Prepared statements", "other"),
    ("statements-default.md", "`serve`, learning"): ("gcache, by default", "cached"),
    ("statements.md", "`serve`, learning"): ("gcache, with scopes", "cached"),
}
# The median and any range, by report and column.
Shares = dict[tuple[str, str], list[float]]

WIDTH, MARGIN, TOP, ROW_HEIGHT = 720, 16, 44, 20
LABEL_X, BAR_X, BAR_WIDTH, BAR_HEIGHT = 156, 316, 230, 16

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


def shares(section: str) -> dict[str, list[float]]:
    """Each side's CPU relative to no cache: the median, and any range. Only the first table counts."""
    pairs = zip(cells("Per request", section), cells("Saved", section), strict=True)
    return {side: [1 - int(it) / 100 for it in re.findall(r"-?\d+", cell)] or [1] for side, cell in pairs}


def read_applications() -> dict[str, Shares]:
    applications: dict[str, Shares] = {}
    for report in sorted(RESULTS.glob("statements*.md")):
        for section in report.read_text().split("\n## ")[1:]:
            if "| Per request |" in section:
                measured = applications.setdefault(section.split()[0], {})
                measured |= {(report.name, side): it for side, it in shares(section).items()}
    return applications


def draw_application(measured: Shares, y: int, longest: float) -> list[str]:
    """One line of SVG for each side. Bars start at zero, and the share `longest` has the full width."""
    rows: list[str] = []
    for side in filter(measured.__contains__, SIDES):
        (label, style), (share, *ends), top = SIDES[side], measured[side], y + len(rows) * ROW_HEIGHT
        width = BAR_WIDTH * share / longest
        figure = f"{share:.0%}" + (f" ({min(ends):.0%} to {max(ends):.0%})" if ends else "")
        bar = f'<rect class="{style}" x="{BAR_X}" y="{top}" width="{width:.1f}" height="{BAR_HEIGHT}"/>'
        rows.append(text(LABEL_X, top + 13, label) + bar + text(BAR_X + width + 6, top + 13, figure))
    return rows


def draw(applications: dict[str, Shares]) -> str:
    title = "PostgreSQL's CPU per request of unmodified applications, relative to no cache"
    parts, y = [text(MARGIN, 26, title, "head")], TOP
    longest = max(measured[side][0] for measured in applications.values() for side in SIDES.keys() & measured)
    for name, measured in applications.items():
        rows = draw_application(measured, y, longest)
        parts += [text(MARGIN, y + 13, name, "head"), *rows]
        y += len(rows) * ROW_HEIGHT + MARGIN
    notes = [
        "gcache is a driver hook and gcache serve, with a learning group and a TTL of 8 h.",
        "With scopes, which are optional, a GET or GraphQL query can miss a concurrent commit for 250 ms.",
        "One client sends the requests, of which 5% write, beside a background writer.",
        "All processes share one machine, without TLS or fsync. Shorter is better.",
        "Each bar has the median and the range of three runs, relative to no cache in the same runs.",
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
