//! The report of a run, as Markdown and as JSON.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde::Serialize;

use crate::markdown::table;
use crate::process::find;
use crate::rounds::{Scale, note};
use crate::servers::cores;
use crate::{hits, memory};

/// All results of one run.
#[derive(Serialize)]
pub(crate) struct Report {
    pub(crate) date: String,
    pub(crate) machine: String,
    pub(crate) versions: Vec<(&'static str, String)>,
    pub(crate) scale: Scale,
    /// What was not measured.
    pub(crate) left_out: Vec<String>,
    pub(crate) failures: Vec<String>,
    /// The cases of `lookups`, `hot` and `http`.
    pub(crate) comparisons: Vec<hits::Comparison>,
    pub(crate) memory: Option<Vec<memory::Measured>>,
}

impl Report {
    /// Creates an empty report for this machine.
    pub(crate) fn new(scale: Scale) -> Self {
        Self {
            date: said("date", &["-u", "+%F %H:%M UTC"]),
            machine: format!("{} cores, {}", cores(), said("uname", &["-srm"])),
            versions: vec![
                ("gcache", env!("CARGO_PKG_VERSION").to_owned()),
                ("nginx", said("nginx", &["-v"])),
                ("memcached", said("memcached", &["-V"])),
                ("redis", said("redis-server", &["--version"])),
            ],
            scale,
            left_out: Vec::new(),
            failures: Vec::new(),
            comparisons: Vec::new(),
            memory: None,
        }
    }

    /// Returns a part's result, or reports its failure and returns `None`.
    pub(crate) fn taken<T>(&mut self, part: &str, measured: anyhow::Result<T>) -> Option<T> {
        let failure = match measured {
            Ok(found) => return Some(found),
            Err(error) => format!("{part}: {error:#}"),
        };
        note(&format!("failed: {failure}"));
        self.failures.push(failure);
        None
    }

    /// Writes `rivals.json` and `rivals.md`.
    pub(crate) fn write(&self, folder: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(folder).context("the folder of the results")?;
        let json = serde_json::to_string_pretty(self)? + "\n";
        std::fs::write(folder.join("rivals.json"), json)?;
        std::fs::write(folder.join("rivals.md"), self.markdown())?;
        Ok(())
    }

    /// The Markdown report, which ends with every contestant of the hit cases.
    pub(crate) fn markdown(&self) -> String {
        let parts = [
            self.head(),
            self.memory.as_deref().map(memory_table).unwrap_or_default(),
            hits::ratios(&self.comparisons),
            self.comparisons.iter().map(hits::details).collect(),
        ];
        parts.concat()
    }

    fn head(&self) -> String {
        let Scale {
            repeats, seconds, ..
        } = self.scale;
        let mut text = format!(
            "# Rivals\n\n{}, {}. Medians of {repeats} interleaved rounds of {seconds} s.\n\n",
            self.date, self.machine
        );
        for (name, said) in &self.versions {
            text += &format!("- {name}: {said}\n");
        }
        if !self.left_out.is_empty() {
            text += &format!("\nNot measured: {}.\n", self.left_out.join("; "));
        }
        if !self.failures.is_empty() {
            text += &format!("\nFailed: {}.\n", self.failures.join("; "));
        }
        text + "\n"
    }
}

fn memory_table(all: &[memory::Measured]) -> String {
    let rows = all.iter().map(|it| {
        vec![
            it.name.to_owned(),
            format!("{:.1}", it.resident),
            format!("{:.1}", it.counted),
        ]
    });
    format!(
        "## Bytes per entry beyond key and value, a million entries of 16 B and 100 B\n\n{}\n",
        table(&["", "resident", "by its own count"], rows)
    )
}

/// A program's output, such as its version, on one line.
pub(crate) fn said(program: &str, args: &[&str]) -> String {
    let output = find(program)
        .ok()
        .and_then(|path| Command::new(path).args(args).output().ok());
    let Some(output) = output else {
        return "not installed".to_owned();
    };
    // nginx prints its version on stderr.
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text)
        .trim()
        .replace(['\n', '\t'], " ")
}
