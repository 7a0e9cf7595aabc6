//! Runs a path in its own process, and counts its instructions and allocations.

use std::path::Path as FilePath;
use std::process::{Command, Stdio};

use alloc_tracker::{Operation, Session, ThreadSpan};
use anyhow::{Context, ensure};

use crate::baseline::Count;
use crate::paths::Path;

/// The directory of callgrind's profiles.
pub(crate) const PROFILES: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/counts");

/// The seed of the thread's random numbers.
const SEED: u64 = 1;

/// Turns off jemalloc's thread cache collection and page decay. Both follow the wall clock, so they would add
/// instructions on a slow or busy machine. An option that jemalloc does not know is an error.
const ALLOCATOR_OPTIONS: &str =
    "abort_conf:true,tcache_gc_incr_bytes:1099511627776,dirty_decay_ms:-1";

/// Whether this is the platform of the baseline's instruction counts.
const IS_COUNTABLE: bool = cfg!(all(target_os = "linux", target_arch = "x86_64"));

/// Delimits the counted code. Callgrind finds both methods by name.
pub(crate) struct Meter {
    operation: Operation,
}

impl Meter {
    /// Ends the setup.
    #[inline(never)]
    pub(crate) fn begin(&self) -> ThreadSpan {
        self.operation.measure_thread()
    }

    /// Begins the teardown.
    #[inline(never)]
    pub(crate) fn end(&self, span: ThreadSpan) {
        drop(span.iterations(1));
    }
}

/// Runs a path, and prints this thread's allocations as `ALLOCATIONS BYTES`.
pub(crate) fn run(path: &Path) {
    fastrand::seed(SEED);
    let session = Session::new().no_stdout().no_file();
    let meter = Meter {
        operation: session.operation(path.name),
    };
    (path.run)(path.operations, &meter);
    let report = session.to_report();
    let (_, total) = report.operations().next().expect("it was measured");
    println!(
        "{} {}",
        total.total_allocations_count(),
        total.total_bytes_allocated()
    );
}

/// Counts the cost of one operation in a child process.
pub(crate) fn count(path: &Path) -> anyhow::Result<Count> {
    let executable = std::env::current_exe()?;
    let profile = format!("{PROFILES}/{}.callgrind", path.name);
    let mut command = if IS_COUNTABLE {
        // An earlier run's profile must not hide a missing one.
        let _may_not_exist = std::fs::remove_file(profile_path(&profile));
        std::fs::create_dir_all(PROFILES)?;
        callgrind(&executable, &profile)
    } else {
        Command::new(&executable)
    };
    command.args(["--run", path.name]);
    // The environment's size shifts the stack, which changes the count slightly.
    let output = command
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("_RJEM_MALLOC_CONF", ALLOCATOR_OPTIONS)
        .stdin(Stdio::null())
        .output()
        .context("valgrind is missing: ./justw counts installs it")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {errors}", path.name);
    let (allocations, bytes) = String::from_utf8(output.stdout)?
        .trim()
        .split_once(' ')
        .map(|(allocations, bytes)| anyhow::Ok((allocations.parse()?, bytes.parse()?)))
        .with_context(|| format!("{} printed no counts: {errors}", path.name))??;
    let instructions = IS_COUNTABLE.then(|| collected(&profile)).transpose()?;
    let each = |count: u64| count as f64 / path.operations as f64;
    Ok(Count {
        instructions: instructions.map(each),
        allocations: each(allocations),
        bytes: each(bytes),
    })
}

/// The symbols of [`Meter`]'s methods. If a compiler names them differently, the missing profile is an error.
const BEGIN: &str = "<counts::measure::Meter>::begin";
const END: &str = "<counts::measure::Meter>::end";

fn callgrind(executable: &FilePath, profile: &str) -> Command {
    let mut command = Command::new("valgrind");
    command
        .args(["--tool=callgrind", "--trace-children=no"])
        // Other threads, such as the trace exporter's, run at the scheduler's discretion.
        .arg("--separate-threads=yes")
        .arg(format!("--zero-before={BEGIN}"))
        .arg(format!("--dump-before={END}"))
        .arg(format!("--callgrind-out-file={profile}"))
        .arg(executable);
    command
}

/// The main thread's profile, which callgrind writes at [`END`]. Later instructions go to another file.
fn profile_path(profile: &str) -> String {
    format!("{profile}.1-01")
}

/// The number of instructions between [`BEGIN`] and [`END`].
fn collected(profile: &str) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(profile_path(profile))
        .with_context(|| format!("callgrind left no profile at {END}"))?;
    ensure!(
        text.contains("Trigger: --dump-before"),
        "the profile is not of {END}"
    );
    let line = text.lines().find_map(|line| line.strip_prefix("summary: "));
    let number = line.context("the profile has no summary")?;
    Ok(number.trim().parse()?)
}

/// The versions of the compiler and valgrind.
pub(crate) fn tools() -> String {
    ["rustc", "valgrind"].map(version).join(", ")
}

fn version(program: &str) -> String {
    let output = Command::new(program).arg("--version").output();
    output.map_or_else(
        |_| format!("no {program}"),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}
