//! The cost of a hit and of a miss in the usual topologies, against Valkey and PostgreSQL.
//!
//! The main measure is keys per CPU second, which depends less than throughput on how clients and servers share the cores.

pub(crate) mod cases;
mod cluster;
mod connection;
mod invalidation;
mod load;
mod meter;
mod plan;
mod report;
mod results;
mod rows;
mod sql;
mod systems;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use tokio::time::Instant;

use self::plan::Case;
pub(crate) use self::report::full as markdown;
use self::results::{Comparison, Memory, Results, Sample};
use self::systems::Systems;
use crate::memory;
use crate::place::Place;
use crate::rounds::{Scale, note};
use crate::servers::{cores, find, said};

/// The default number of rounds, and the fewest that are published.
pub(crate) const ROUNDS: usize = 5;

/// A case with an unstable ratio gets more rounds, up to this multiple.
const MAX_ROUNDS_FACTOR: usize = 2;

/// A round consists of this many turns per system. The speed of a shared machine drifts within seconds, so short turns
/// let it affect all systems alike.
const TURNS_PER_ROUND: u32 = 6;

/// The default time for which each system is measured in a round.
pub(crate) const DURATION: Duration = Duration::from_millis(2_400);

/// A case may repeat one in this many samples because of interference, which limits the run time on a busy machine.
const SAMPLES_PER_RETRY: usize = 6;

const PROGRAMS: [&str; 4] = ["setpriv", "memcached", "valkey-server", "redis-server"];

pub(crate) struct Options<'a> {
    pub(crate) gcache: &'a Path,
    /// All cases run if it is empty.
    pub(crate) cases: &'a [String],
    pub(crate) scale: Scale,
    pub(crate) duration: Duration,
}

impl Options<'_> {
    fn wants(&self, id: &str) -> bool {
        self.cases.is_empty() || self.cases.iter().any(|case| case == id)
    }
}

/// Measures the selected cases. One that fails is recorded, and the others still run.
pub(crate) async fn measure(options: &Options<'_>) -> anyhow::Result<Results> {
    for program in PROGRAMS {
        find(program)?;
    }
    let mut systems = Systems::new(options.gcache)?;
    let mut results = Results {
        date: said("date", &["-u", "+%F"]),
        machine: format!("{} cores, {}", cores(), said("uname", &["-sm"])),
        versions: versions(options.gcache, systems.postgres_version()),
        seconds: options.duration.as_secs_f64(),
        ..Results::default()
    };
    let failures = &mut results.failures;
    for case in cases::all().into_iter().filter(|it| options.wants(it.id)) {
        let id = case.id;
        let rounds = options.scale.repeats..=MAX_ROUNDS_FACTOR * options.scale.repeats;
        let comparing = compare(&mut systems, case, rounds, options);
        let compared = attempt(id, failures, comparing).await;
        results.comparisons.extend(compared);
    }
    systems.stop_all();
    if options.wants(cases::INVALIDATION) {
        let measuring = invalidation::measure(&mut systems, &options.scale, options.duration / 2);
        let measured = attempt(cases::INVALIDATION, failures, measuring).await;
        results.invalidations = measured.unwrap_or_default();
    }
    if options.wants(cases::MEMORY) {
        results.memory = attempt(cases::MEMORY, failures, memory(options.gcache)).await;
    }
    Ok(results)
}

async fn attempt<T>(
    id: &str,
    failures: &mut Vec<String>,
    measuring: impl Future<Output = anyhow::Result<T>>,
) -> Option<T> {
    let began = Instant::now();
    let measured = Box::pin(measuring).await;
    if let Err(error) = &measured {
        note(&format!("{id} failed: {error:#}"));
        failures.push(format!("{id}: {error:#}"));
    }
    note(&format!("{id} took {:.0?}", began.elapsed()));
    measured.ok()
}

/// Measures the fewest of `rounds`, and more while a ratio is unstable.
async fn compare(
    systems: &mut Systems,
    case: Case,
    rounds: RangeInclusive<usize>,
    options: &Options<'_>,
) -> anyhow::Result<Comparison> {
    systems.prepare(&case).await?;
    let (scale, roles, load) = (&options.scale, case.roles().collect::<Vec<_>>(), case.load);
    let (duration, turns) = (options.duration / TURNS_PER_ROUND, TURNS_PER_ROUND as usize);
    let mut retries = (rounds.start() * turns * roles.len()).div_ceil(SAMPLES_PER_RETRY);
    let mut turn = async |index: usize| {
        let role = roles[index];
        loop {
            let sample = systems.sample(role, load, duration);
            let sample = sample.await.with_context(|| role.name())?;
            if !sample.is_disturbed() || retries == 0 {
                return anyhow::Ok(sample);
            }
            retries -= 1;
        }
    };
    let mut measure = async |rounds: usize| {
        let all = scale
            .in_turns(rounds * turns, roles.len(), &mut turn)
            .await?;
        let combine =
            |own: &Vec<Sample>| own.chunks(turns).map(Sample::of_turns).collect::<Vec<_>>();
        anyhow::Ok(all.iter().map(combine).collect::<Vec<_>>())
    };
    let mut done = *rounds.start();
    let samples = measure(done).await?;
    let mut comparison = Comparison::new(case, samples);
    while done < *rounds.end() && !comparison.outcomes().all(|it| it.ratio.is_stable()) {
        let more = measure(done).await?;
        for (series, samples) in comparison.series.iter_mut().zip(more) {
            series.samples.extend(samples);
        }
        done *= 2;
    }
    for outcome in comparison.outcomes() {
        let (subject, peer) = (outcome.subject.name(), outcome.peer.name());
        note(&format!("{subject} against {peer}: {}", outcome.ratio));
    }
    Ok(comparison)
}

async fn memory(gcache: &Path) -> anyhow::Result<Memory> {
    let place = Place::claim(gcache)?;
    Ok(Memory {
        gcache: memory::gcache(&place).await?,
        redis: memory::redis(&place).await?,
        memcached: memory::memcached(&place).await?,
    })
}

fn versions(gcache: &Path, postgres: String) -> Vec<(&'static str, String)> {
    vec![
        ("gcache", said(&gcache.to_string_lossy(), &["--version"])),
        ("memcached", said("memcached", &["-V"])),
        ("Valkey", said("valkey-server", &["--version"])),
        ("Redis", said("redis-server", &["--version"])),
        ("PostgreSQL", postgres),
    ]
}

/// Whether every case has been measured, in enough rounds.
pub(crate) fn is_complete(results: &Results) -> bool {
    let mut series = results.comparisons.iter().flat_map(|it| &it.series);
    results.comparisons.len() == cases::all().len()
        && series.all(|it| it.samples.len() >= ROUNDS)
        && !results.invalidations.is_empty()
        && results.memory.is_some()
}

/// Writes `hits.md` and `hits.json`.
pub(crate) fn write(results: &Results, folder: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(folder)
        .with_context(|| format!("cannot create {}", folder.display()))?;
    let json = serde_json::to_string(results)? + "\n";
    std::fs::write(folder.join("hits.json"), json)?;
    std::fs::write(folder.join("hits.md"), markdown(results))?;
    note(&format!("written to {}", folder.display()));
    Ok(())
}

/// Replaces the results in the repository, and their summary in the manual.
pub(crate) fn publish(results: &Results) -> anyhow::Result<()> {
    // Cargo sets it at run time too, which holds for a program that was built in another checkout.
    let root = std::env::var_os("CARGO_MANIFEST_DIR");
    let root = root.map_or(env!("CARGO_MANIFEST_DIR").into(), PathBuf::from);
    write(results, &root.join("bench/results"))?;
    let path = root.join("docs/reference/performance.md");
    let page = report::update_page(&std::fs::read_to_string(&path)?, results)?;
    std::fs::write(&path, page).with_context(|| format!("cannot write {}", path.display()))
}
