//! Tests of the help text of every command.

use clap::{CommandFactory, Parser};

use super::{Args, Command};
use crate::cli::args::help::{EXAMPLE_WIDTH, EXAMPLES};
use gcache_runtime::config::Flag;

#[test]
fn the_command_line_is_consistent() {
    Args::command().debug_assert();
}

/// Splits a command into words as a shell would, given only spaces and single quotes.
fn words(command: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (index, part) in command.split('\'').enumerate() {
        if index % 2 == 1 {
            words.push(part);
        } else {
            words.extend(part.split_whitespace());
        }
    }
    words
}

#[test]
fn the_help_of_every_command_has_an_example() {
    let mut commands = vec![Args::command()];
    while let Some(command) = commands.pop() {
        let name = command.get_name();
        let text = command.get_after_help().map(ToString::to_string);
        let text = text.unwrap_or_default();
        let has_example = text.starts_with(EXAMPLES) && text.contains("\n  gcache ");
        assert!(command.has_subcommands() || has_example, "{name}");
        for line in text.lines() {
            assert!(line.len() <= EXAMPLE_WIDTH, "too wide: {line}");
        }
        for example in text.replace("\\\n", "").lines().skip(1) {
            if let Err(error) = Args::try_parse_from(words(example)) {
                // `--help` is reported as an error that goes to stdout.
                assert!(!error.use_stderr(), "{example}: {error}");
            }
        }
        commands.extend(command.get_subcommands().cloned());
    }
}

/// The settings that `--flag` overrides in a command.
fn overrides(command: &str, flag: &str) -> Vec<Flag> {
    let flag = format!("--{flag}=1");
    let args = Args::try_parse_from(["gcache", command, flag.as_str()]).unwrap();
    match args.command {
        Command::Node(node) => node.flags(),
        Command::Frontend(frontend) => frontend.flags(),
        Command::Dev(dev) => dev.flags(),
        Command::DatabaseRole(role) => role.flags(),
        other => panic!("{other:?} reads no configuration"),
    }
}

/// These flags have no clap default, because one would override the file and the environment. Their help text
/// repeats the default from `config/default.toml` instead.
#[test]
fn the_defaults_in_the_help_are_those_of_the_configuration() {
    let defaults = include_str!("../../../config/default.toml");
    let defaults: toml::Table = toml::from_str(defaults).unwrap();
    let root = Args::command();
    for name in ["node", "frontend", "dev", "database-role"] {
        let args = root.find_subcommand(name).unwrap().get_arguments();
        let mut checked = 0;
        for arg in args.filter(|arg| arg.get_action().takes_values()) {
            let help = arg.get_help().unwrap().to_string();
            let documented = help.split_once("[default: ");
            let documented = documented.map_or("", |(_, rest)| rest.trim_end_matches(']'));
            for flag in overrides(name, arg.get_long().unwrap()) {
                let (section, key) = flag.setting.split_once('.').unwrap();
                let default = match &defaults[section][key] {
                    toml::Value::String(text) => text.clone(),
                    other => other.to_string(),
                };
                assert_eq!(documented, default, "gcache {name} {}", flag.name);
                checked += 1;
            }
        }
        assert!(checked > 0, "{name}");
    }
}
