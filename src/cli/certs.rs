//! `gcache certs`: creates and rotates a cluster's mTLS certificate authorities, and issues client certificates.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};

use super::args::help::examples;
use super::failure::Failure;
use super::print::write;
use super::private_file::create_private;
use gcache_runtime::clock::calendar;
use gcache_runtime::config::{is_name, read_cluster_name, read_duration, redact_path};
use gcache_runtime::file::{SECRET_MAX_BYTES, read_text};
use gcache_runtime::net::DEFAULT_CLUSTER;
use gcache_runtime::security::{Bundles, Role, Step, issue, new_bundles, rotate};

/// The default CA lifetime. CAs are expected to be rotated long before they expire.
const DEFAULT_CA_LIFETIME: &str = "3650d";

/// The commands of `gcache certs`.
#[derive(Debug, Subcommand)]
pub(super) enum CertsCommand {
    /// Create the mTLS certificate authorities for a cluster
    ///
    /// Creates one CA for each role and writes three bundles: node.pem, frontend.pem and operator.pem.
    #[command(after_help = examples(&["gcache certs new --cluster-name prod certs"]))]
    New(NewArgs),
    /// Rotate the CAs without downtime
    ///
    /// A rotation takes three steps. Each run performs one step and prints what to do next.
    #[command(after_help = examples(&["gcache certs rotate certs"]))]
    Rotate(RotateArgs),
    /// Issue a certificate for a third-party client
    ///
    /// Writes NAME.pem, NAME.key and ca.pem for a client such as grpcurl.
    #[command(after_help = examples(&["gcache certs issue certs/operator.pem ann --valid 90d"]))]
    Issue(Issue),
}

/// A certificate to issue.
#[derive(Debug, Args)]
pub(super) struct Issue {
    /// Bundle of the role to issue the certificate for
    bundle: PathBuf,
    /// Name of the certificate holder: lowercase letters, digits, dots and hyphens
    #[arg(value_parser = read_holder)]
    name: String,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// Certificate lifetime, 1d to 36500d
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = read_lifetime)]
    valid: Duration,
}

fn read_holder(text: &str) -> Result<String, String> {
    let valid_name = is_name(text).then(|| text.to_owned());
    valid_name.ok_or_else(|| {
        "expected 1 to 63 characters from a-z 0-9 . -, starting and ending with a letter or digit"
            .into()
    })
}

/// The arguments of `certs new`.
#[derive(Debug, Args)]
pub(super) struct NewArgs {
    /// Output directory; it must not already contain bundles
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Cluster name
    #[arg(long, value_name = "NAME", default_value = DEFAULT_CLUSTER, value_parser = read_name)]
    cluster_name: String,
    #[command(flatten)]
    lifetime: Lifetime,
}

/// The arguments of `certs rotate`.
#[derive(Debug, Args)]
pub(super) struct RotateArgs {
    /// Directory that contains the three bundles
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    #[command(flatten)]
    lifetime: Lifetime,
}

/// The lifetime of new CAs.
#[derive(Debug, Args)]
struct Lifetime {
    /// Lifetime of the new CAs, 1d to 36500d
    #[arg(long, value_name = "TIME", default_value = DEFAULT_CA_LIFETIME, value_parser = read_lifetime)]
    valid: Duration,
}

fn read_name(text: &str) -> Result<String, String> {
    read_cluster_name(text).map_err(|expected| format!("expected {expected}"))
}

fn read_lifetime(text: &str) -> Result<Duration, String> {
    const DAY: u64 = 24 * 60 * 60;
    let range = Duration::from_secs(DAY)..=Duration::from_secs(36_500 * DAY);
    let parsed = Some(read_duration(text)?).filter(|lifetime| range.contains(lifetime));
    parsed.ok_or_else(|| "expected a duration from 1d to 36500d".into())
}

/// Runs the command.
pub(super) fn certs(command: &CertsCommand) -> Result<(), Failure> {
    let now = calendar();
    let text = match command {
        CertsCommand::New(NewArgs {
            folder: directory,
            cluster_name,
            lifetime,
        }) => {
            let bundles = new_bundles(cluster_name, now, lifetime.valid)?;
            std::fs::create_dir_all(directory).map_err(|error| failed(directory, &error))?;
            let existing = Role::ALL.map(|role| file(directory, role));
            if let Some(existing) = existing.iter().find(|path| path.symlink_metadata().is_ok()) {
                return Err(Failure::Failed(format!(
                    "{} already exists and was not overwritten: choose another directory, or use gcache certs rotate",
                    existing.display()
                )));
            }
            write_bundles(directory, &bundles)?;
            "Created node.pem, frontend.pem and operator.pem. Keep them secret: each contains a private key.\n\
             Set tls.bundle to node.pem on nodes and to frontend.pem on frontends.\n\
             Pass operator.pem to operator commands with --tls-bundle.\n"
        }
        CertsCommand::Rotate(RotateArgs {
            folder: directory,
            lifetime,
        }) => {
            let current = Role::ALL.map(|role| {
                let path = file(directory, role);
                let text = read_text(&path, SECRET_MAX_BYTES);
                text.map(|text| (role, text))
                    .map_err(|error| failed(&path, &error))
            });
            let current: Result<Bundles, _> = current.into_iter().collect();
            let (step, bundles) = rotate(&current?, now, lifetime.valid)?;
            write_bundles(directory, &bundles)?;
            next_step_instructions(step)
        }
        CertsCommand::Issue(args) => {
            let bundle = read_text(&args.bundle, SECRET_MAX_BYTES);
            let bundle = bundle.map_err(|error| {
                let path = redact_path(&args.bundle);
                Failure::Failed(format!("cannot read bundle {path}: {error}"))
            })?;
            let issued = issue(&bundle, &args.name, now, args.valid)?;
            std::fs::create_dir_all(&args.out).map_err(|error| failed(&args.out, &error))?;
            replace(&[
                (
                    args.out.join(format!("{}.pem", args.name)),
                    &issued.certificate,
                ),
                (args.out.join(format!("{}.key", args.name)), &issued.key),
                (args.out.join("ca.pem"), &issued.authorities),
            ])?;
            "Certificate issued. Configure the client to present it with its key and to trust ca.pem.\n"
        }
    };
    write(text.as_bytes(), false)
}

/// Returns the instructions to print after a rotation step.
fn next_step_instructions(step: Step) -> &'static str {
    match step {
        Step::Introduce => {
            "1 of 3: the new CAs are trusted, and the old CAs still sign.\n\
             Deploy the updated bundles to all processes, then run this command again.\n"
        }
        Step::Switch => {
            "2 of 3: the new CAs sign, and the old CAs are still trusted.\n\
             Deploy the updated bundles to all processes, then run this command again.\n"
        }
        Step::Retire => {
            "3 of 3: the old CAs are no longer trusted.\n\
             Deploy the updated bundles to all processes to complete the rotation.\n"
        }
    }
}

fn file(directory: &Path, role: Role) -> PathBuf {
    directory.join(format!("{}.pem", role.word()))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("{}: {error}", path.display()))
}

fn write_bundles(directory: &Path, bundles: &Bundles) -> Result<(), Failure> {
    let files = bundles.iter();
    let files: Vec<_> = files
        .map(|(role, text)| (file(directory, *role), text.as_str()))
        .collect();
    replace(&files)
}

/// Writes files with mode 0600. All are first written to temporary files, so that a full disk changes nothing. Each is
/// then renamed atomically, because processes may read them at any time.
fn replace(files: &[(PathBuf, &str)]) -> Result<(), Failure> {
    let mut temporaries = Vec::new();
    let written = files.iter().try_for_each(|(path, text)| {
        let directory = path.parent().unwrap_or(Path::new("."));
        let temporary = directory.join(format!(".{}", uuid::Uuid::new_v4().simple()));
        temporaries.push(temporary.clone());
        create_private(&temporary, text.as_bytes())
    });
    let mut pairs = temporaries.iter().zip(files);
    let replaced = written.and_then(|()| {
        pairs.try_for_each(|(temporary, (path, _))| std::fs::rename(temporary, path))
    });
    replaced.map_err(|error| {
        for temporary in &temporaries {
            let _ignored = std::fs::remove_file(temporary);
        }
        failed(
            files.first().map_or(Path::new("."), |(path, _)| path),
            &error,
        )
    })
}
