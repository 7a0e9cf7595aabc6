//! Formats the headline and the tables of `gcache top`. Pure.

use serde_json::Value;

use super::TopView;
use super::format::{UNKNOWN, bytes, count, latency, number, percent};
use super::layout::Column::{self, Label, Number, Text};
use super::layout::{Line, TableRow, Tone, elide, table};
use super::sampler::HotKeys;
use super::stats::{GroupRow, Row, StatementRow, Stats, Status, TokenRow};
use super::totals::Totals;
use crate::cli::print::plain;

/// The width of a process name outside the process tables.
const SHORT_NAME_WIDTH: usize = 16;

const NODE_COLUMNS: [Column; 9] = [
    Text("NODE"),
    Text("ZONE"),
    Label("STATE"),
    Number("GET/S"),
    Number("HIT"),
    Number("ERR/S"),
    Number("LOAD/S"),
    Number("CPU"),
    Number("MEM"),
];

const FRONTEND_COLUMNS: [Column; 8] = [
    Text("FRONTEND"),
    Text("ZONE"),
    Label("STATE"),
    Number("REQ/S"),
    Number("ERR/S"),
    Number("P99"),
    Number("CPU"),
    Number("MEM"),
];

const TOKEN_COLUMNS: [Column; 5] = [
    Text("TOKEN"),
    Number("CONNS"),
    Number("REFUSED/S"),
    Number("REQ/S"),
    Number("MISS/S"),
];

const STATEMENT_COLUMNS: [Column; 6] = [
    Text("STATEMENTS"),
    Number("HIT/S"),
    Number("LOAD/S"),
    Number("UNCACHED/S"),
    Number("UNMATCHED/S"),
    Number("FAILED/S"),
];

const GROUP_COLUMNS: [Column; 9] = [
    Text("GROUP"),
    Number("GET/S"),
    Number("HIT"),
    Number("ERR/S"),
    Number("SHED/S"),
    Number("P99"),
    Number("LOAD/S"),
    Number("ENTRIES"),
    Number("MEM"),
];

const TOTAL_COLUMNS: [Column; 8] = [
    Text("SINCE START"),
    Number("READS"),
    Number("LOADS"),
    Number("SAVED"),
    Number("EXPIRED"),
    Number("EVICTED"),
    Number("CHANGED"),
    Number("RESET"),
];

const KEY_COLUMNS: [Column; 5] = [
    Text("KEY"),
    Text("GROUP"),
    Number("GET/S"),
    Number("SHARE"),
    Text("OWNER"),
];

/// Everything that one refresh shows.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) stats: Stats,
    /// The error, if no node returned the cluster state.
    pub(super) error: Option<String>,
    /// The result of fetching the hot keys; `None` unless the hot key view is selected.
    pub(super) hot_keys: Option<Result<HotKeys, String>>,
}

impl Snapshot {
    /// Returns the headline and the whole view as plain text.
    pub(super) fn text(&self, view: TopView, width: usize) -> String {
        let mut lines = self.headline(width);
        lines.push(Line::new("", Tone::Normal, width));
        lines.extend(self.body(view, width));
        lines.into_iter().map(|line| line.text + "\n").collect()
    }

    /// Returns the lines above every view: health, traffic, and any notices.
    pub(super) fn headline(&self, width: usize) -> Vec<Line> {
        let stats = &self.stats;
        let mut lines = vec![health(stats, width), traffic(stats, width)];
        let lost = stats.processes.iter().filter(|row| row.is_lost());
        let lost: Vec<String> = lost.map(|row| elide(&row.name, SHORT_NAME_WIDTH)).collect();
        if !lost.is_empty() {
            let text = format!("{} lost: {}", lost.len(), lost.join(", "));
            lines.push(Line::new(&text, Tone::Bad, width));
        }
        let processes = stats.processes.iter();
        let isolated = processes.filter(|row| row.state == Status::NoLease).count();
        if isolated > 0 {
            let text = format!("nodes without a lease: {isolated}");
            lines.push(Line::new(&text, Tone::Bad, width));
        }
        if let Some(error) = &self.error {
            lines.push(Line::new(error, Tone::Bad, width));
        }
        if stats.moving_partitions > 0.0 {
            let text = format!("partitions moving: {}", stats.moving_partitions.ceil());
            lines.push(Line::new(&text, Tone::Normal, width));
        }
        lines
    }

    /// Returns the scrollable lines of `view`.
    pub(super) fn body(&self, view: TopView, width: usize) -> Vec<Line> {
        let rows = self.stats.processes.iter();
        let no_node_responds = rows.filter(|row| row.is_node()).all(Row::is_lost);
        match (view, &self.hot_keys) {
            (TopView::Processes, _) => {
                let mut lines = processes(&self.stats.processes, width);
                lines.extend(tokens(&self.stats.tokens, width));
                lines
            }
            (TopView::Groups, _) if no_node_responds => {
                vec![Line::new(
                    "no node responds: group statistics are unknown",
                    Tone::Bad,
                    width,
                )]
            }
            (TopView::Groups, _) => {
                let mut lines = groups(&self.stats.groups, width);
                lines.extend(statements(&self.stats.statements, width));
                lines.extend(totals(&self.stats.totals, width));
                lines
            }
            (TopView::Keys, Some(Ok(hot_keys))) => keys(hot_keys, width),
            (TopView::Keys, Some(Err(error))) => vec![Line::new(error, Tone::Bad, width)],
            (TopView::Keys, None) => vec![Line::new("collecting hot keys…", Tone::Normal, width)],
        }
    }
}

fn health(stats: &Stats, width: usize) -> Line {
    let mut parts = vec![match &stats.leaders[..] {
        [] => "no leader".to_owned(),
        [leader] => format!("leader {}", elide(leader, SHORT_NAME_WIDTH)),
        leaders => format!("{} leaders", leaders.len()),
    }];
    let mut is_healthy = stats.leaders.len() == 1;
    for (role, is_node) in [("nodes", true), ("frontends", false)] {
        let rows = stats
            .processes
            .iter()
            .filter(|row| row.is_node() == is_node);
        let (total, up) = (
            rows.clone().count(),
            rows.filter(|row| !row.is_lost() && !row.is_unready).count(),
        );
        parts.push(format!("{up}/{total} {role} up"));
        is_healthy &= up > 0 && up == total;
    }
    is_healthy &= stats
        .processes
        .iter()
        .all(|row| row.state != Status::NoLease);
    let tone = if is_healthy { Tone::Good } else { Tone::Bad };
    Line::new(&parts.join(" · "), tone, width)
}

fn traffic(stats: &Stats, width: usize) -> Line {
    // Only frontends count requests and errors. If none responds, showing "0 errors" would hide an outage.
    if !stats
        .processes
        .iter()
        .any(|row| row.state == Status::Frontend)
    {
        return Line::new(
            "no frontend responds: requests and errors are unknown",
            Tone::Bad,
            width,
        );
    }
    let text = format!(
        "{} requests/s · {} errors/s · hits {} · p99 {} · {} loads/s",
        number(stats.requests_per_second),
        number(stats.failed_per_second),
        percent(stats.hit_ratio),
        latency(stats.p99_seconds),
        number(stats.origin_keys_per_second),
    );
    Line::new(&text, bad_if(stats.failed_per_second > 0.0), width)
}

fn bad_if(is_bad: bool) -> Tone {
    if is_bad { Tone::Bad } else { Tone::Normal }
}

/// Lists unavailable processes first, so that they are visible without scrolling.
fn processes(rows: &[Row], width: usize) -> Vec<Line> {
    let mut rows: Vec<&Row> = rows.iter().collect();
    rows.sort_by_key(|row| !row.is_unready && !matches!(row.state, Status::Lost | Status::NoLease));
    let rows_for_role = |is_node: bool| -> Vec<TableRow> {
        let rows = rows.iter().filter(|row| row.is_node() == is_node);
        rows.map(|row| process_row(row)).collect()
    };
    let mut lines = table(&NODE_COLUMNS, &rows_for_role(true), width);
    lines.push(Line::new("", Tone::Normal, width));
    lines.extend(table(&FRONTEND_COLUMNS, &rows_for_role(false), width));
    lines
}

fn process_row(row: &Row) -> TableRow {
    let (state, tone) = match row.state {
        _ if row.is_unready => ("unready", Tone::Bad),
        Status::Leader => ("leader", bad_if(row.failed_per_second > 0.0)),
        Status::Follower | Status::Frontend => ("up", bad_if(row.failed_per_second > 0.0)),
        Status::NoLease => ("no lease", Tone::Bad),
        Status::Lost => ("no answer", Tone::Bad),
    };
    let (calls, errors) = (number(row.calls_per_second), number(row.failed_per_second));
    let mut values = if row.is_node() {
        vec![
            calls,
            percent(row.hit_ratio),
            errors,
            number(row.origin_keys_per_second),
        ]
    } else {
        vec![calls, errors, latency(row.p99_seconds)]
    };
    values.extend([format!("{:.2}", row.cores), bytes(row.resident_bytes)]);
    if row.is_lost() {
        values.fill(UNKNOWN.to_owned());
    }
    let mut cells = vec![row.name.clone(), row.zone.clone(), state.to_owned()];
    cells.extend(values);
    TableRow { cells, tone }
}

/// A further table of a view, which is omitted if it has no rows.
fn section(columns: &[Column], rows: impl Iterator<Item = TableRow>, width: usize) -> Vec<Line> {
    let rows: Vec<TableRow> = rows.collect();
    if rows.is_empty() {
        return Vec::new();
    }
    let mut lines = vec![Line::new("", Tone::Normal, width)];
    lines.extend(table(columns, &rows, width));
    lines
}

fn totals(totals: &Totals, width: usize) -> Vec<Line> {
    let rows = totals.groups.iter().map(|row| TableRow {
        cells: vec![
            row.name.clone(),
            count(row.reads),
            count(row.loads),
            percent(row.saved_ratio),
            count(row.expired),
            count(row.evicted),
            count(row.invalidated),
            count(row.reset),
        ],
        tone: Tone::Normal,
    });
    let mut lines = section(&TOTAL_COLUMNS, rows, width);
    if !lines.is_empty() {
        let [reads, loads, probes] = [totals.reads, totals.loads, totals.probes].map(count);
        let text = format!("{reads} reads, {loads} loads, and gcache's own {probes} probes");
        lines.push(Line::new(&text, Tone::Normal, width));
    }
    lines
}

fn tokens(rows: &[TokenRow], width: usize) -> Vec<Line> {
    let rows = rows.iter().map(|row| TableRow {
        cells: vec![
            row.name.clone(),
            count(row.connections),
            number(row.refused_connections_per_second),
            number(row.requests_per_second),
            number(row.misses_per_second),
        ],
        tone: bad_if(row.refused_connections_per_second > 0.0),
    });
    section(&TOKEN_COLUMNS, rows, width)
}

fn statements(rows: &[StatementRow], width: usize) -> Vec<Line> {
    let rows = rows.iter().map(|row| TableRow {
        cells: vec![
            row.group.clone(),
            number(row.hits_per_second),
            number(row.loads_per_second),
            number(row.uncached_per_second),
            number(row.unmatched_per_second),
            number(row.failed_per_second),
        ],
        tone: bad_if(row.failed_per_second > 0.0),
    });
    section(&STATEMENT_COLUMNS, rows, width)
}

/// Lists failing groups first, then the busiest.
fn groups(rows: &[GroupRow], width: usize) -> Vec<Line> {
    if rows.is_empty() {
        return vec![Line::new(
            "no cache groups; create one with gcache group apply",
            Tone::Normal,
            width,
        )];
    }
    let is_failing = |row: &GroupRow| row.failed_per_second + row.shed_per_second > 0.0;
    let mut rows: Vec<&GroupRow> = rows.iter().collect();
    rows.sort_by(|a, b| b.calls_per_second.total_cmp(&a.calls_per_second));
    rows.sort_by_key(|row| !is_failing(row));
    let rows = rows.into_iter().map(|row| TableRow {
        cells: vec![
            row.name.clone(),
            number(row.calls_per_second),
            percent(row.hit_ratio),
            number(row.failed_per_second),
            number(row.shed_per_second),
            latency(row.p99_seconds),
            number(row.origin_keys_per_second),
            count(row.entries),
            bytes(row.memory_bytes),
        ],
        tone: bad_if(is_failing(row)),
    });
    table(&GROUP_COLUMNS, &rows.collect::<Vec<_>>(), width)
}

fn keys(hot_keys: &HotKeys, width: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    if !hot_keys.silent.is_empty() {
        let text = format!(
            "incomplete: no response from {}",
            hot_keys.silent.join(", ")
        );
        lines.push(Line::new(&text, Tone::Bad, width));
    }
    if hot_keys.keys.is_empty() {
        lines.push(Line::new(
            "no hot keys in the last few minutes",
            Tone::Normal,
            width,
        ));
        return lines;
    }
    let row = |key: &Value| TableRow {
        cells: vec![
            key["key"].as_str().unwrap_or(UNKNOWN).to_owned(),
            plain(&key["group"]),
            number(key["calls_per_second"].as_f64().unwrap_or_default()),
            percent(key["share_of_group"].as_f64()),
            elide(&plain(&key["owner"]), SHORT_NAME_WIDTH),
        ],
        tone: Tone::Normal,
    };
    let rows: Vec<TableRow> = hot_keys.keys.iter().map(row).collect();
    lines.extend(table(&KEY_COLUMNS, &rows, width));
    lines
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::super::layout::width;
    use super::super::rates::rates;
    use super::super::roster::tests::{process, scrape};
    use super::*;

    /// A busy cluster with 32-character names, like ECS task IDs.
    pub(in crate::cli::top) fn large_cluster(nodes: usize) -> Snapshot {
        let row = |index: usize| Row {
            name: format!("{index:032}"),
            role: if index < nodes { "node" } else { "frontend" }.into(),
            zone: "ap-southeast-2a".into(),
            commit: String::new(),
            is_unready: false,
            state: if index < nodes {
                Status::NoLease
            } else {
                Status::Frontend
            },
            calls_per_second: 1_234_567.0,
            hit_ratio: Some(1.0),
            failed_per_second: 99_999.0,
            p99_seconds: Some(0.000_25),
            origin_keys_per_second: 99_999.0,
            cores: 15.5,
            resident_bytes: 9e9,
        };
        let group = GroupRow {
            name: "g".repeat(64),
            ..GroupRow::default()
        };
        let key = json!({"key": "\u{1b}日".repeat(500), "group": group.name, "owner": row(0).name});
        Snapshot {
            stats: Stats {
                leaders: vec![row(0).name],
                requests_per_second: 1_234_567.0,
                failed_per_second: 99_999.0,
                hit_ratio: Some(1.0),
                p99_seconds: Some(0.000_25),
                origin_keys_per_second: 99_999.0,
                moving_partitions: 0.0,
                processes: (0..=nodes).map(row).collect(),
                groups: vec![group],
                tokens: Vec::new(),
                statements: Vec::new(),
                totals: Totals::default(),
            },
            error: None,
            hot_keys: Some(Ok(HotKeys {
                keys: vec![key],
                silent: Vec::new(),
            })),
        }
    }

    #[test]
    fn every_view_fits_80_columns_without_losing_a_column() {
        let snapshot = large_cluster(3);
        for (view, last_header) in [
            (TopView::Processes, "MEM"),
            (TopView::Groups, "MEM"),
            (TopView::Keys, "OWNER"),
        ] {
            let text = snapshot.text(view, 80);
            assert!(
                text.contains(last_header) && !text.contains("…\n"),
                "{text}"
            );
            assert!(!text.contains('\u{1b}'), "{text}");
            for max_width in [1, 20, 80] {
                let text = snapshot.text(view, max_width);
                assert!(text.lines().all(|line| width(line) <= max_width), "{text}");
            }
        }
        let wide = snapshot.text(TopView::Processes, 120);
        assert!(wide.contains(&snapshot.stats.processes[1].name), "{wide}");
    }

    #[test]
    fn lost_processes_are_listed_first_and_named_in_the_headline() {
        let leader = "gcache_process_info{node=\"n1\",role=\"node\"} 1\ngcache_raft_leader_info{node=\"n1\"} 1";
        let scrapes = [scrape("n1", leader), scrape("n2", ""), scrape("f1", "")];
        let rates = rates(&scrapes, &scrapes, Duration::from_secs(1));
        let snapshot = Snapshot {
            stats: Stats::new(&["n1", "n2", "f1"].map(process), &rates, &[]),
            error: None,
            hot_keys: None,
        };
        let expected = "\
leader n1 · 1/2 nodes up · 0/1 frontends up
no frontend responds: requests and errors are unknown
2 lost: n2, f1

NODE  ZONE        STATE      GET/S  HIT  ERR/S  LOAD/S   CPU  MEM
n2    us-east-1a  no answer      -    -      -       -     -    -
n1                leader         0    -      0       0  0.00   0B

FRONTEND  ZONE        STATE      REQ/S  ERR/S  P99  CPU  MEM
f1        us-east-1a  no answer      -      -    -    -    -
";
        assert_eq!(snapshot.text(TopView::Processes, 80), expected);
        assert!(
            snapshot
                .headline(80)
                .iter()
                .all(|line| line.tone == Tone::Bad)
        );
    }
}
