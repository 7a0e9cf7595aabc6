//! The layout of `--help`: headings for flags, and examples that survive line wrapping.
//!
//! A command's main flags have no heading, so clap lists them first, under "Options".

pub(in crate::cli) const CLUSTER: &str = "Cluster connection";
pub(in crate::cli) const CONFIGURATION: &str = "Configuration";
pub(in crate::cli) const FRONTEND: &str = "Frontend connection";
pub(in crate::cli) const LOAD: &str = "Load model";
pub(in crate::cli) const NETWORK: &str = "Network";
pub(in crate::cli) const OUTPUT: &str = "Output";
pub(in crate::cli) const TARGET: &str = "Target";
pub(in crate::cli) const VERIFICATION: &str = "Verification";

/// The first line of a command's examples.
pub(in crate::cli) const EXAMPLES: &str = "Examples:";

/// The maximum line width of an example. clap wraps help at the terminal's width, which would split a longer command.
pub(in crate::cli) const EXAMPLE_WIDTH: usize = 60;

const CONTINUATION: &str = " \\";

/// Formats commands for `after_help`. A long command continues on the next line, before a flag.
pub(in crate::cli) fn examples(commands: &[&str]) -> String {
    let mut lines = vec![EXAMPLES.to_owned()];
    for command in commands {
        let mut parts = command.split(" --");
        let mut line = format!("  {}", parts.next().unwrap_or_default());
        for flag in parts {
            let extended = format!("{line} --{flag}");
            if extended.len() + CONTINUATION.len() <= EXAMPLE_WIDTH {
                line = extended;
            } else {
                lines.push(format!("{line}{CONTINUATION}"));
                line = format!("    --{flag}");
            }
        }
        lines.push(line);
    }
    lines.join("\n")
}
