//! Compares gcache with other systems on this machine, in interleaved runs under the same load. `just bench-rivals`
//! installs them and runs it. bench/README.md describes the comparison and why it is fair.
//!
//! Every system is started here on its own loopback addresses, and stops when this process exits.

mod fill;
mod hits;
mod markdown;
mod memory;
mod node;
mod place;
mod process;
mod report;
mod rounds;
mod servers;
#[expect(dead_code, reason = "tests have more to do with it")]
#[path = "../../testkit/mod.rs"]
mod testkit;
mod workload;
mod wrk;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum};
use tokio::time::Instant;

use crate::place::Place;
use crate::process::find;
use crate::report::Report;
use crate::rounds::{Scale, note};
use crate::testkit::process::GCACHE;

/// The allocator of the `gcache` executable.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Compare gcache with nginx → memcached, Redis, Valkey and PostgreSQL on this machine.
#[derive(Debug, Parser)]
struct Args {
    /// Run only this part
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Run only these cases of the part `hits`, `http`, `lookups` or `hot`
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(Part::value_variants().iter().flat_map(|part| part.case_ids())))]
    case: Vec<String>,
    /// Also profile the servers of `--only hits` with perf
    #[arg(long)]
    profile: bool,
    /// Executable to measure
    #[arg(long, value_name = "PATH", default_value = *GCACHE, value_parser = executable, overrides_with = "gcache")]
    gcache: PathBuf,
    /// Run the main cases in short rounds, without the hot key: 6 minutes at most
    #[arg(long)]
    quick: bool,
    /// Number of rounds [default: 5, for hits twice as many if unstable, with --quick 3]
    #[arg(long)]
    repeats: Option<usize>,
    /// Seconds per server and round; only hits uses a fraction [default: 3, with --quick 1, for hits 2.4]
    #[arg(long, value_parser = seconds)]
    seconds: Option<Duration>,
    /// Number of wrk threads
    #[arg(long, default_value_t = 1)]
    wrk_threads: usize,
    /// Output directory for the JSON and Markdown reports [default: bench/results, for a complete run only]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Be a node whose rows cost no memory
    #[arg(long, hide = true, value_name = "HOST:PORT")]
    serve_node: Option<SocketAddr>,
    /// What cargo calls every benchmark with
    #[arg(long, hide = true)]
    bench: bool,
}

/// A part of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// GET hits
    Http,
    /// Lookups at a node
    Lookups,
    /// Memory per entry
    Memory,
    /// One hot key, with and without the near cache
    Hot,
    /// Cost of hits and misses in `serve` and in clusters with mTLS; runs only when named, and has its own report
    Hits,
}

impl Part {
    fn cases(self, wrk_threads: usize) -> Vec<hits::Case> {
        match self {
            Self::Http => hits::cases::wrk(wrk_threads),
            Self::Lookups => hits::cases::lookups(),
            Self::Hot => hits::cases::hot(),
            Self::Hits => hits::cases::all(),
            Self::Memory => Vec::new(),
        }
    }

    /// The names that `--case` accepts with this part.
    fn case_ids(self) -> Vec<&'static str> {
        match self {
            Self::Hits => hits::cases::ids(),
            _ => self.cases(1).iter().map(|case| case.id).collect(),
        }
    }
}

/// Servers run in their own directories, so the path is made absolute.
fn executable(path: &str) -> anyhow::Result<PathBuf> {
    let path = std::fs::canonicalize(path)?;
    anyhow::ensure!(path.is_file(), "not a file");
    Ok(path)
}

fn seconds(text: &str) -> anyhow::Result<Duration> {
    let seconds = text.parse()?;
    anyhow::ensure!((0.01..=3600.0).contains(&seconds), "expected 0.01 to 3600");
    Ok(Duration::from_secs_f64(seconds))
}

/// No measurement starts after this time, so that a run ends within 40 minutes, and a quick one within 6.
const WHOLE: Duration = Duration::from_mins(37);
const QUICK: Duration = Duration::from_mins(5);

impl Args {
    fn scale(&self) -> Scale {
        let (repeats, seconds, limit) = if self.quick {
            (3, 1, QUICK)
        } else if self.only == Some(Part::Hits) {
            (hits::ROUNDS, 1, WHOLE)
        } else {
            (5, 3, WHOLE)
        };
        Scale {
            repeats: self.repeats.unwrap_or(repeats),
            seconds: self
                .seconds
                .map_or(seconds, |it| it.as_secs_f64().ceil() as u64),
            wrk_threads: self.wrk_threads,
            is_quick: self.quick,
            until: Instant::now() + limit,
        }
    }

    /// Only a complete run replaces the results in the repository.
    fn folder(&self, is_complete: bool) -> Option<PathBuf> {
        let kept = concat!(env!("CARGO_MANIFEST_DIR"), "/bench/results");
        self.out
            .clone()
            .or((is_complete && !self.quick).then(|| kept.into()))
    }

    fn wants(&self, part: Part) -> bool {
        let is_left_out = self.quick && part == Part::Hot;
        self.only.map_or(!is_left_out, |only| only == part)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    gcache_runtime::net::raise_open_files();
    if let Some(listen) = args.serve_node {
        return node::serve(listen).await;
    }
    let known = args.only.map(Part::case_ids).unwrap_or_default();
    for case in &args.case {
        anyhow::ensure!(
            known.contains(&case.as_str()),
            "--case {case} requires --only with the part that has this case"
        );
    }
    if args.only == Some(Part::Hits) {
        return measure_hits(&args).await;
    }
    anyhow::ensure!(!args.profile, "--profile requires --only hits");
    let report = compare(&args).await?;
    print(&report.markdown());
    if let Some(folder) = args.folder(args.only.is_none() && report.failures.is_empty()) {
        report.write(&folder)?;
        note(&format!("written to {}", folder.display()));
    }
    anyhow::ensure!(report.failures.is_empty(), "{}", report.failures.join("\n"));
    Ok(())
}

/// Only a complete run with enough rounds replaces the results in the repository and the manual.
async fn measure_hits(args: &Args) -> anyhow::Result<()> {
    let options = hits::Options {
        gcache: &args.gcache,
        cases: &args.case,
        scale: args.scale(),
        duration: args.seconds.unwrap_or(hits::DURATION),
        is_profiled: args.profile,
    };
    let results = hits::measure(&options).await?;
    print(&hits::markdown(&results));
    if let Some(folder) = &args.out {
        hits::write(&results, folder)?;
    } else if hits::is_complete(&results) {
        hits::publish(&results)?;
    }
    anyhow::ensure!(
        results.failures.is_empty(),
        "{}",
        results.failures.join("\n")
    );
    Ok(())
}

/// All required external programs, so that a missing one is reported before anything runs.
const PROGRAMS: [&str; 6] = [
    "setpriv",
    "timeout",
    "wrk",
    "nginx",
    "memcached",
    "redis-server",
];

/// Runs the parts in sequence, each with new servers. A failed part does not stop the others.
async fn compare(args: &Args) -> anyhow::Result<Report> {
    for program in PROGRAMS {
        find(program)?;
    }
    let scale = args.scale();
    let place = Place::claim(&args.gcache)?;
    let mut report = Report::new(scale.clone());
    if args.wants(Part::Memory) {
        let measured = memory::measure(&place).await;
        report.memory = report.taken("memory", measured);
    }
    // HTTP comes last, because it takes the longest and ends when the time is up.
    let parts = [Part::Lookups, Part::Hot, Part::Http].into_iter();
    let cases = parts
        .filter(|part| args.wants(*part))
        .flat_map(|part| part.cases(args.wrk_threads));
    let options = hits::Options {
        gcache: &args.gcache,
        cases: &args.case,
        duration: Duration::from_secs(scale.seconds),
        scale,
        is_profiled: false,
    };
    let compared = hits::compare_all(cases.collect(), &options, &mut report).await;
    report.taken("hits", compared);
    if args.quick && args.only.is_none() {
        report.left_out.push("one hot key".into());
    }
    Ok(report)
}

#[expect(clippy::print_stdout, reason = "the result")]
fn print(text: &str) {
    println!("{text}");
}
