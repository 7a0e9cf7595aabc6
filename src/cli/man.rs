//! `gcache man`: generates man pages from the help text. They contain no date, so packages are reproducible.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args as ClapArgs, Command, ValueHint};
use clap_mangen::roff::{Roff, bold, roman};

use super::failure::Failure;
use crate::version;

#[derive(Debug, ClapArgs)]
pub(super) struct Man {
    /// Output directory, created if it does not exist
    #[arg(value_hint = ValueHint::DirPath)]
    directory: PathBuf,
}

/// Writes a page for each command, and replaces existing pages.
pub(super) fn write(args: &Man, root: Command) -> Result<(), Failure> {
    let directory = &args.directory;
    std::fs::create_dir_all(directory).map_err(|error| {
        Failure::Failed(format!("failed to create {}: {error}", directory.display()))
    })?;
    let mut root = root.disable_help_subcommand(true);
    root.build();
    write_pages(&root, None, directory)
}

/// Writes the pages of `command` and its subcommands. `parent` is the name of the parent command's page.
fn write_pages(command: &Command, parent: Option<&str>, directory: &Path) -> Result<(), Failure> {
    let name = command.get_display_name().unwrap_or(command.get_name());
    let path = directory.join(format!("{name}.1"));
    render(command, name, parent)
        .and_then(|page| std::fs::write(&path, page))
        .map_err(|error| Failure::Failed(format!("failed to write {}: {error}", path.display())))?;
    command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
        .try_for_each(|subcommand| write_pages(subcommand, Some(name), directory))
}

fn render(command: &Command, name: &str, parent: Option<&str>) -> io::Result<Vec<u8>> {
    // clap_mangen's own synopsis lists every flag without its value.
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").to_owned();
    let man = clap_mangen::Man::new(command.clone().override_usage(usage));

    let mut page = Vec::new();
    // clap_mangen omits an empty date, which shifts the fields after it.
    let (title, version) = (name.to_uppercase(), version::WITH_COMMIT);
    writeln!(
        page,
        r#".TH {title} 1 "" "gcache {version}" "gcache Manual""#
    )?;
    // Hyphenation would split flags and command names.
    writeln!(page, ".nh\n.ad l")?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    closing_sections(command, parent).to_writer(&mut page)?;
    Ok(page)
}

/// The sections EXAMPLES and SEE ALSO. clap_mangen would join the examples into one paragraph.
fn closing_sections(command: &Command, parent: Option<&str>) -> Roff {
    let mut roff = Roff::new();
    if let Some(examples) = command.get_after_help() {
        roff.control("SH", ["EXAMPLES"]).control("nf", []);
        // The first line is the heading.
        for line in examples.to_string().lines().skip(1) {
            roff.text([roman(line.strip_prefix("  ").unwrap_or(line))]);
        }
        roff.control("fi", []);
    }
    if let Some(parent) = parent {
        roff.control("SH", ["SEE ALSO"]);
        roff.text([bold(parent), roman("(1)")]);
    }
    roff
}
