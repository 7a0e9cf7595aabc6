//! Renders the same pages on each side in turn, compares their results, and measures them.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::time::{Instant, timeout};
use tokio_postgres::{Client, SimpleQueryMessage};

use super::postgres::Server;
use super::shop;
use super::workspace::Workspace;
use crate::cli::print;
use gcache_runtime::telemetry::complain;

const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The rows of one statement, as text.
type Rows = Vec<Vec<Option<String>>>;

/// One way to reach a database.
pub(super) struct Side {
    pub(super) name: &'static str,
    pub(super) server: Server,
    pub(super) client: Client,
}

impl Side {
    async fn render(&self, page: &[String]) -> anyhow::Result<Vec<Rows>> {
        let mut results = Vec::new();
        for statement in page {
            let messages = self.client.simple_query(statement).await?;
            let rows = messages.iter().filter_map(|message| match message {
                SimpleQueryMessage::Row(row) => Some(
                    (0..row.len())
                        .map(|it| row.get(it).map(str::to_owned))
                        .collect(),
                ),
                _ => None,
            });
            results.push(rows.collect());
        }
        Ok(results)
    }
}

pub(super) struct Measurement {
    name: &'static str,
    cpu_time: Duration,
    page_times: Vec<Duration>,
}

/// The first side is the direct connection.
pub(super) struct Comparison {
    sides: [Side; 3],
    rng: fastrand::Rng,
    pub(super) pages: usize,
}

impl Comparison {
    pub(super) fn new(sides: [Side; 3]) -> Self {
        Self {
            sides,
            rng: fastrand::Rng::with_seed(0),
            pages: 0,
        }
    }

    /// Renders pages for `length`. Fails at the first result that differs between the sides.
    pub(super) async fn run(
        &mut self,
        phase: &str,
        length: Duration,
        workspace: &mut Workspace,
    ) -> anyhow::Result<Vec<Measurement>> {
        let mut measurements = Vec::new();
        for side in &self.sides {
            measurements.push(Measurement {
                name: side.name,
                cpu_time: side.server.cpu_time()?,
                page_times: Vec::new(),
            });
        }
        let (started_at, mut reported) = (Instant::now(), Duration::ZERO);
        while reported < length {
            let rendered = self.next_page(&mut measurements).await;
            // A proxy without gcache would only be slower, and a process's log explains more than a closed connection.
            workspace.check().and(rendered)?;
            if started_at.elapsed() >= reported + PROGRESS_INTERVAL {
                reported += PROGRESS_INTERVAL;
                let (done, all, pages) = (reported.as_secs(), length.as_secs(), self.pages);
                complain(&format!("{phase}: {done} of {all} s, {pages} equal pages"));
            }
        }
        for (measurement, side) in measurements.iter_mut().zip(&self.sides) {
            measurement.cpu_time = side.server.cpu_time()?.saturating_sub(measurement.cpu_time);
        }
        Ok(measurements)
    }

    async fn next_page(&mut self, measurements: &mut [Measurement]) -> anyhow::Result<()> {
        let page = shop::page(&mut self.rng);
        let (mut results, mut order) = ([const { Vec::new() }; 3], [0, 1, 2]);
        // No side always follows the same other one.
        self.rng.shuffle(&mut order);
        for index in order {
            let (side, started_at) = (&self.sides[index], Instant::now());
            let rendered = timeout(PAGE_TIMEOUT, side.render(&page)).await;
            let rendered = rendered.map_err(anyhow::Error::from).flatten();
            results[index] = rendered.with_context(|| format!("a page failed ({})", side.name))?;
            measurements[index].page_times.push(started_at.elapsed());
        }
        for (side, actual) in self.sides.iter().zip(&results) {
            compare(&page, &results[0], actual)
                .with_context(|| format!("a result differs ({})", side.name))?;
        }
        self.pages += 1;
        Ok(())
    }
}

fn compare(page: &[String], expected: &[Rows], actual: &[Rows]) -> anyhow::Result<()> {
    for ((statement, expected), actual) in page.iter().zip(expected).zip(actual) {
        ensure!(
            expected == actual,
            "{statement} returned {actual:?} instead of {expected:?}"
        );
    }
    Ok(())
}

/// The table of results. Each side has at least one page, and the first is the direct connection.
pub(super) fn table(mut measurements: Vec<Measurement>) -> String {
    const COLUMNS: [&str; 5] = [
        "connection",
        "database CPU per page",
        "of direct",
        "median page",
        "95th percentile",
    ];
    let direct = measurements[0].cpu_time;
    let ms = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1e3);
    let rows = measurements.iter_mut().map(|it| {
        it.page_times.sort_unstable();
        let pages = it.page_times.len();
        json!({
            COLUMNS[0]: it.name,
            COLUMNS[1]: ms(it.cpu_time / pages as u32),
            COLUMNS[2]: format!("{:.0}%", 100.0 * it.cpu_time.div_duration_f64(direct)),
            COLUMNS[3]: ms(it.page_times[pages / 2]),
            COLUMNS[4]: ms(it.page_times[pages * 95 / 100]),
        })
    });
    print::table(&COLUMNS, &Vec::from_iter(rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_result_names_its_statement() {
        let page = ["SELECT a", "SELECT b"].map(String::from);
        let results = |last: Option<&str>| [vec![], vec![vec![last.map(String::from)]]];
        compare(&page, &results(None), &results(None)).unwrap();
        let error = compare(&page, &results(None), &results(Some(""))).unwrap_err();
        assert!(
            error.to_string().starts_with("SELECT b returned"),
            "{error}"
        );
    }

    #[test]
    fn the_table_has_each_sides_share_and_percentiles() {
        let side = |name, cpu_ms| Measurement {
            name,
            cpu_time: Duration::from_millis(cpu_ms),
            page_times: (0..100).rev().map(Duration::from_millis).collect(),
        };
        let table = table(vec![side("direct", 800), side("cached", 200)]);
        let last = Vec::from_iter(table.lines().last().unwrap().split_whitespace());
        assert_eq!(last.join(" "), "cached 2.00 ms 25% 50.00 ms 95.00 ms");
    }
}
