//! Generates docs/reference/cli.md from the help text. `GCACHE_BLESS=1 ./justw test the_cli_reference_is_current`
//! writes it.

use clap::{Arg, Command, CommandFactory};

use super::Args;
use crate::cli::args::help::{EXAMPLES, NETWORK};

/// Ends the hand-written part of the page.
const MARKER: &str =
    "<!-- Generated from the help text in src/cli. Do not edit below this line. -->\n";

const LINE_WIDTH: usize = 120;

/// The number of commands that must have an identical section for it to be printed once, under "Shared options".
const MIN_SHARED_USES: usize = 3;

/// The network flags that most commands with settings have, which get a shared section of their own.
const PROCESS_ARGS: [&str; 3] = ["host", "admin_port", "zone"];

/// The heading of positional arguments, which are never shared.
const ARGUMENTS: &str = "Arguments";

/// The arguments under one heading of a command's help.
#[derive(Clone, PartialEq)]
struct Section {
    heading: String,
    rows: String,
}

fn table(rows: &str) -> String {
    format!("| Name | Default | Description |\n|---|---|---|\n{rows}")
}

/// A command with its full name, such as `gcache ring show`.
struct Entry {
    path: String,
    command: Command,
}

fn page() -> String {
    let mut root = Args::command();
    root.build();
    let entries = entries("gcache", &root);
    let shared = shared(&entries);
    let mut page = format!("\n## Commands\n\n{}", index("gcache", &root));
    page.push_str("\n## Shared options\n");
    for section in &shared {
        page.push_str(&format!(
            "\n### {}\n\n{}",
            section.heading,
            table(&section.rows)
        ));
    }
    for entry in &entries {
        page.push_str(&describe(entry, &shared));
    }
    page
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    let commands = command.get_subcommands();
    commands.filter(|command| command.get_name() != "help")
}

/// All commands below `parent`, depth first.
fn entries(path: &str, parent: &Command) -> Vec<Entry> {
    let mut result = Vec::new();
    for command in subcommands(parent) {
        let path = format!("{path} {}", command.get_name());
        let descendants = entries(&path, command);
        let command = command.clone();
        result.push(Entry { path, command });
        result.extend(descendants);
    }
    result
}

fn shared(entries: &[Entry]) -> Vec<Section> {
    let all_sections = entries.iter().flat_map(|entry| sections(&entry.command));
    let all_sections: Vec<Section> = all_sections.collect();
    let mut shared = Vec::new();
    for section in &all_sections {
        let uses = all_sections
            .iter()
            .filter(|other| *other == section)
            .count();
        if uses >= MIN_SHARED_USES && section.heading != ARGUMENTS && !shared.contains(section) {
            shared.push(section.clone());
        }
    }
    shared
}

fn link(heading: &str) -> String {
    let anchor = heading.to_lowercase().replace(' ', "-");
    format!("[{heading}](#{anchor})")
}

/// A table of the subcommands of `parent`.
fn index(path: &str, parent: &Command) -> String {
    let mut table = String::from("| Command | Description |\n|---|---|\n");
    for command in subcommands(parent) {
        let name = link(&format!("{path} {}", command.get_name()));
        let about = command.get_about().unwrap();
        table.push_str(&format!("| {name} | {about} |\n"));
    }
    table
}

fn describe(entry: &Entry, shared: &[Section]) -> String {
    let Entry { path, command } = entry;
    let level = "#".repeat(path.split(' ').count());
    let mut blocks = vec![format!("{level} {path}\n")];
    let about = command.get_long_about().or(command.get_about()).unwrap();
    for paragraph in about.to_string().split("\n\n") {
        blocks.push(wrap(&format!("{}.", paragraph.trim_end_matches('.'))));
    }
    let (mut links, mut rows) = (Vec::new(), String::new());
    for section in sections(command) {
        if shared.contains(&section) {
            links.push(link(&section.heading));
        } else {
            rows.push_str(&section.rows);
        }
    }
    if !rows.is_empty() {
        blocks.push(table(&rows));
    }
    if !links.is_empty() {
        blocks.push(format!("Shared options: {}.\n", links.join(", ")));
    }
    blocks.extend(first_example(entry));
    format!("\n{}", blocks.join("\n"))
}

/// The first example of a command's help, unless it is only the command's name.
fn first_example(entry: &Entry) -> Option<String> {
    let examples = entry.command.get_after_help()?.to_string();
    let examples = examples.trim_start_matches(EXAMPLES).replace("\\\n", "");
    let words: Vec<_> = examples.trim().lines().next()?.split_whitespace().collect();
    let example = words.join(" ");
    (example != entry.path).then(|| format!("```sh\n{example}\n```\n"))
}

/// The visible arguments of a command by heading, without `--help`.
fn sections(command: &Command) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    for arg in command
        .get_arguments()
        .filter(|arg| arg.get_id() != "help" && !arg.is_hide_set())
    {
        let heading = match arg.get_help_heading() {
            Some(NETWORK) if PROCESS_ARGS.contains(&arg.get_id().as_str()) => "Process",
            Some(heading) => heading,
            None if arg.is_positional() => ARGUMENTS,
            None => "Options",
        };
        match sections
            .iter()
            .position(|section| section.heading == heading)
        {
            Some(index) => sections[index].rows.push_str(&row(arg)),
            None => sections.push(Section {
                heading: heading.to_owned(),
                rows: row(arg),
            }),
        }
    }
    sections
}

fn row(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).unwrap().to_string();
    let (help, documented) = help
        .split_once(" [default: ")
        .unwrap_or((help.as_str(), ""));
    let mut default = documented.trim_end_matches(']').to_owned();
    if arg.get_action().takes_values()
        && !arg.is_hide_default_value_set()
        && let Some(value) = arg.get_default_values().first()
    {
        default = format!("`{}`", value.to_string_lossy());
    }
    let mut description = match help.split_once(" [env: ") {
        Some((text, name)) => format!("{text}. Environment: `{}`", name.trim_end_matches(']')),
        None => help.to_owned(),
    };
    for value in arg.get_possible_values() {
        description.push_str(&format!("<br>`{}`", value.get_name()));
        if let Some(help) = value.get_help() {
            description.push_str(&format!(": {help}"));
        }
    }
    format!("| `{arg}` | {default} | {description} |\n")
}

fn wrap(paragraph: &str) -> String {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in paragraph.split_whitespace() {
        if !line.is_empty() && line.len() + 1 + word.len() > LINE_WIDTH {
            lines.push(std::mem::take(&mut line));
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.push(line);
    lines.join("\n") + "\n"
}

#[test]
fn the_cli_reference_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/cli.md");
    let current = std::fs::read_to_string(path).unwrap();
    let (head, generated) = current.split_once(MARKER).expect("the page has the marker");
    if std::env::var_os("GCACHE_BLESS").is_some() {
        std::fs::write(path, format!("{head}{MARKER}{}", page())).unwrap();
        return;
    }
    assert!(
        generated == page(),
        "docs/reference/cli.md is outdated: run GCACHE_BLESS=1 ./justw test the_cli_reference_is_current"
    );
}
