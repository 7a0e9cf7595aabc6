//! `gcache completions`: prints a shell completion script.

use clap::{Args as ClapArgs, Command};
use clap_complete::Shell;

use super::failure::Failure;
use super::print::write_raw;

#[derive(Debug, ClapArgs)]
pub(super) struct Completions {
    /// Shell to generate the script for
    shell: Shell,
}

/// Prints the script to stdout.
pub(super) fn print(args: &Completions, mut root: Command) -> Result<(), Failure> {
    // Buffered, because the generator panics on a write error such as a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut root, "gcache", &mut script);
    write_raw(&script)
}
