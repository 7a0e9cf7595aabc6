//! Logging setup: one subscriber per process, which writes to stderr so that stdout carries only results.
//!
//! Lines that cannot be written are dropped and counted, so a full disk or a closed pipe never panics a task.

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, OnceLock};

use metrics::Counter;
use parking_lot::Mutex;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, reload};

use crate::metrics::Registry;
use gcache_types::escape;

/// The log filter directive is invalid.
#[derive(Debug, thiserror::Error)]
#[error(
    "process.log: {directive:?} is not a log filter ({reason}); examples: info, warn,gcache=debug"
)]
pub struct BadFilter {
    directive: String,
    reason: String,
}

/// Counts dropped log lines. Clones share the count.
#[derive(Clone, Default)]
pub struct LostLines(Arc<Mutex<LostCount>>);

#[derive(Default)]
struct LostCount {
    /// Lines dropped before the counter was registered.
    unregistered: u64,
    counter: Option<Counter>,
}

impl LostLines {
    /// Exports the count through `registry`, including lines dropped earlier.
    pub fn register(&self, registry: &Registry) {
        let counter = registry.counter("gcache_process_lost_lines_total", &[]);
        let mut lost = self.0.lock();
        counter.increment(std::mem::take(&mut lost.unregistered));
        lost.counter = Some(counter);
    }

    fn add(&self) {
        let mut lost = self.0.lock();
        match &lost.counter {
            Some(counter) => counter.increment(1),
            None => lost.unregistered += 1,
        }
    }
}

/// A writer that counts write errors instead of returning them.
#[derive(Clone)]
struct LossyWriter<W> {
    out: W,
    lost: LostLines,
}

impl<W: Write> Write for LossyWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.out.write_all(line).is_err() {
            self.lost.add();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let _ignored = self.out.flush();
        Ok(())
    }
}

/// Creates the writer for each log line.
struct Stderr(LostLines);

impl<'a> MakeWriter<'a> for Stderr {
    type Writer = LossyWriter<io::Stderr>;

    fn make_writer(&'a self) -> Self::Writer {
        LossyWriter {
            out: io::stderr(),
            lost: self.0.clone(),
        }
    }
}

/// Keeps the message and fields of a text log on one line, with control characters escaped.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::line(&text))
    }
}

/// Starts logging to stderr with the filter `directive`, as text or as one JSON object per line.
///
/// Later calls in the same process have no effect, so every test can call it.
///
/// # Errors
/// [`BadFilter`].
pub fn start(directive: &str, json: bool) -> Result<LostLines, BadFilter> {
    let (filter, handle) = reload::Layer::new(parse_filter(directive)?);
    let subscriber = tracing_subscriber::registry().with(filter);
    let lost = LostLines::default();
    let format = tracing_subscriber::fmt::layer()
        .with_writer(Stderr(lost.clone()))
        // Reporting a write error on stderr would fail again, and panic.
        .log_internal_errors(false)
        .with_target(false);
    // This fails only if a subscriber is already installed.
    let installed = if json {
        subscriber
            .with(format.json().flatten_event(true))
            .try_init()
    } else {
        let format = format.with_ansi(io::stderr().is_terminal());
        subscriber.with(format.fmt_fields(EscapedFields)).try_init()
    };
    if installed.is_ok() {
        FILTER.get_or_init(|| handle);
    }
    Ok(lost)
}

/// The filter of the process's subscriber.
static FILTER: OnceLock<reload::Handle<EnvFilter, tracing_subscriber::Registry>> = OnceLock::new();

/// Replaces the filter that [`start`] has installed.
pub fn set_filter(directive: &str) -> Result<(), BadFilter> {
    let filter = parse_filter(directive)?;
    // Reloading fails only once the subscriber is dropped, and the global one never is.
    let _never_dropped = FILTER.get().map(|handle| handle.reload(filter));
    Ok(())
}

fn parse_filter(directive: &str) -> Result<EnvFilter, BadFilter> {
    EnvFilter::try_new(with_crate_names(directive)).map_err(|error| BadFilter {
        directive: directive.to_owned(),
        reason: error.to_string(),
    })
}

/// The components that filters can name, as in `gcache::raft=debug`, and whose crates have other names.
const RENAMED: [(&str, &str); 3] = [
    ("origin::postgres", "postgres"),
    ("origin", "postgres"),
    ("statements", "sql"),
];

/// Users name a component as `gcache::NAME`. It is either a crate, or a module of the runtime or of the executable, so
/// this repeats each such directive for all three. A bare `gcache` is already a prefix of every crate's name.
fn with_crate_names(filter: &str) -> String {
    let expand = |directive: &str| {
        let Some(path) = directive.strip_prefix("gcache::") else {
            return directive.to_owned();
        };
        let renamed = RENAMED
            .iter()
            .find_map(|(old, new)| Some(format!("{new}{}", path.strip_prefix(old)?)));
        let in_crate = renamed.as_deref().unwrap_or(path);
        format!("{directive},gcache_{in_crate},gcache_runtime::{path}")
    };
    filter.split(',').map(expand).collect::<Vec<_>>().join(",")
}

/// Writes a line to stderr and ignores errors; `eprintln!` would panic on a closed pipe. Control characters other than
/// line feeds and tabs are escaped.
pub fn complain(text: &str) {
    let _ignored = writeln!(io::stderr().lock(), "{}", escape::text(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    struct BrokenWriter;

    impl Write for BrokenWriter {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
    }

    #[test]
    fn a_filter_selects_a_component_in_whichever_crate_it_is() {
        let filter = "off,gcache::raft=debug,gcache::origin::postgres::pool=info,gcache::net,gcache::cli=warn";
        let subscriber = tracing_subscriber::registry().with(parse_filter(filter).unwrap());
        tracing::subscriber::with_default(subscriber, || {
            use tracing::{Level, enabled};
            assert!(enabled!(target: "gcache_raft::driver", Level::DEBUG));
            assert!(!enabled!(target: "gcache_raft::driver", Level::TRACE));
            assert!(enabled!(target: "gcache_postgres::pool::dial", Level::INFO));
            assert!(!enabled!(target: "gcache_postgres::load", Level::ERROR));
            assert!(enabled!(target: "gcache_runtime::net::cores", Level::TRACE));
            assert!(enabled!(target: "gcache::cli::serve", Level::WARN));
            assert!(!enabled!(target: "gcache_node", Level::ERROR));
        });
    }

    #[test]
    fn an_unwritable_log_line_is_counted_and_otherwise_harmless() {
        let (lost, registry) = (LostLines::default(), Registry::new());
        let mut lines = LossyWriter {
            out: BrokenWriter,
            lost: lost.clone(),
        };
        writeln!(lines, "before").unwrap();
        lost.register(&registry);
        writeln!(lines, "after").unwrap();
        lines.flush().unwrap();
        let text = registry.render();
        assert!(
            text.contains("gcache_process_lost_lines_total 2\n"),
            "{text}"
        );
    }
}
