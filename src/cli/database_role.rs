//! `gcache database-role`: provisions the read-only PostgreSQL role for nodes.

use clap::Args as ClapArgs;

use super::args::common::{Common, flag};
use super::failure::Failure;
use super::print::write;
use super::setup::{Configured, configure, variable};
use gcache_postgres::{Reader, ReaderAccess, provision_reader};
use gcache_runtime::config::{Flag, OriginUrl};

/// The environment variables for the role's name and password. An argument would be visible in the process list.
const NAME: &str = "GCACHE_READER";
const PASSWORD: &str = "GCACHE_READER_PASSWORD";

/// `gcache database-role`.
#[derive(Debug, ClapArgs)]
pub(super) struct DatabaseRole {
    /// PostgreSQL URL that connects as the owner of the tables
    #[arg(long, value_name = "URL")]
    pub(super) origin: Option<String>,
    /// Comma-separated schemas whose tables the role can read
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "public"
    )]
    pub(super) schema: Vec<String>,
    #[command(flatten)]
    pub(super) common: Common,
}

impl DatabaseRole {
    /// Returns the setting overrides from the flags.
    pub(super) fn flags(&self) -> Vec<Flag> {
        let origin = flag("--origin", "origin.url", &self.origin);
        self.common.flags().chain(origin).collect()
    }
}

pub(super) async fn provision(args: &DatabaseRole) -> Result<(), Failure> {
    let Some(Configured { mut config, .. }) = configure(&args.common, args.flags(), None)? else {
        return Ok(());
    };
    crate::cli::password::complete(&mut config.origin).await?;
    let Some(OriginUrl::Postgres(url)) = &config.origin.url else {
        let reason =
            "pass --origin postgres://HOST/DATABASE and connect as the owner of the tables";
        return Err(Failure::Usage(reason.into()));
    };
    let required = |name: &str, value: Option<String>| {
        let value = value.filter(|value| !value.is_empty());
        value.ok_or_else(|| {
            Failure::Usage(format!(
                "{name} is not set: set the role's name in {NAME} and its password in {PASSWORD}"
            ))
        })
    };
    let reader = Reader {
        name: required(NAME, variable(NAME))?,
        password: required(PASSWORD, std::env::var(PASSWORD).ok())?,
    };
    let access = provision_reader(url, &config.origin, &reader, &args.schema).await;
    let access = access.map_err(|error| {
        Failure::Failed(format!(
            "failed to create or update role {:?}: {error}",
            reader.name
        ))
    })?;
    let report = report(&reader.name, &args.schema, &access);
    write(report.as_bytes(), true)
}

fn report(role: &str, schemas: &[String], access: &ReaderAccess) -> String {
    let ReaderAccess {
        tables,
        unreadable,
        warnings,
    } = access;
    let schemas = schemas.join(", ");
    let mut lines = Vec::new();
    if unreadable.is_empty() {
        lines.push(format!(
            "granted {role} read-only access to the tables in {schemas}"
        ));
    } else {
        let readable = tables - unreadable.len();
        lines.push(format!(
            "granted {role} read-only access to {readable} of the {tables} tables in {schemas}"
        ));
        lines.push(format!(
            "no access to {}: their owners must grant SELECT on the table and USAGE on its schema",
            unreadable.join(", ")
        ));
    }
    lines.extend(warnings.iter().map(|text| format!("warning: {text}")));
    lines.join("\n")
}
