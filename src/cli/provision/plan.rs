//! Determines what `gcache setup` will change, and then changes it.

use std::collections::BTreeSet;

use super::files::Contents;
use super::{Context, instructions, warn, without_header};
use crate::cli::failure::Failure;
use crate::cli::group::init::select::select;
use crate::cli::group::init::token::random_hex;
use crate::cli::print::write;
use crate::config::PostgresUrl;
use crate::origin::catalog::{Kind, RowSecurity, Table};
use crate::origin::follow::Readiness;
use crate::origin::{Administrator, Reader, provision_reader};
use crate::sql_names::TableName;

const DEFAULT_ROLE: &str = "gcache";

/// A setup whose prerequisites hold.
pub(super) struct Plan {
    reader: Reader,
    schemas: Vec<String>,
    contents: Contents,
    /// The SQL for the role, to be shown.
    role_statements: Vec<String>,
    /// The SQL for the publication and the tables.
    script: String,
    warnings: Vec<String>,
    application_roles: Vec<String>,
    table_count: usize,
    /// Whether statements on some table are refused for its secrets.
    omits_secrets: bool,
}

impl Plan {
    /// Changes nothing.
    pub(super) async fn new(
        context: &Context<'_>,
        administrator: &mut Administrator,
        names: &[String],
    ) -> Result<Self, Failure> {
        let (files, failed) = (&context.files, |cause: String| context.failed(&cause));
        let all = context
            .catalog
            .tables()
            .await
            .map_err(|error| failed(error.message))?;
        let (tables, mut warnings) = choose_tables(context, &all, names)?;
        let (reader, is_new_role) = choose_role(context, administrator).await?;
        let url = administrator.url_of(&reader).map_err(failed)?;
        let contents = files.contents(&url, tables.iter().map(|it| entry(it)).collect())?;
        let options = context.options(&reader.name, is_new_role);
        let setup = context
            .catalog
            .follow_setup(&[&contents.definition], &options)
            .await;
        let mut setup = setup.map_err(|error| failed(error.message))?;
        if let [Readiness::Unsupported(reason)] = &setup.groups[..]
            && !setup.server_errors.contains(reason)
        {
            setup.server_errors.push(reason.clone());
        }
        if !setup.server_errors.is_empty() {
            return Err(failed(format!(
                "nothing was changed: {}",
                setup.server_errors.join("\n")
            )));
        }
        let schemas = Vec::from_iter(
            tables
                .iter()
                .map(|it| it.schema.clone())
                .collect::<BTreeSet<_>>(),
        );
        let role_statements = administrator
            .preview(&reader, &schemas, &setup.script)
            .await
            .map_err(|cause| {
                failed(format!(
                    "cannot set up the role {}: {cause}; --origin must be an administrator's URL",
                    reader.name
                ))
            })?;
        let oids: Vec<u32> = tables.iter().map(|it| it.oid).collect();
        let mut application_roles = administrator.readers_of(&oids).await.map_err(failed)?;
        application_roles.retain(|it| *it != reader.name);
        warnings.extend(setup.warnings.into_iter().chain(setup.wal_warnings));
        let includes_secrets = contents
            .definition
            .learning()
            .is_some_and(|it| it.includes_secrets);
        Ok(Self {
            reader,
            schemas,
            contents,
            role_statements,
            script: setup.script,
            warnings,
            application_roles,
            table_count: tables.len(),
            omits_secrets: !includes_secrets && tables.iter().any(|it| it.has_secrets()),
        })
    }

    /// Asks for confirmation first. Every step can be repeated.
    pub(super) async fn run(
        self,
        context: &Context<'_>,
        administrator: &Administrator,
        url: &PostgresUrl,
    ) -> Result<(), Failure> {
        let (files, count) = (&context.files, self.table_count);
        let sql = format!(
            "-- gcache's read-only role.\n{};\n\n{}",
            self.role_statements.join(";\n"),
            without_header(&self.script)
        );
        let plural = if count == 1 { "" } else { "s" };
        let question = format!(
            "The group will have {count} table{plural}. Run this SQL, and write {}?",
            files.describe()
        );
        context.confirm(&sql, &self.warnings, &question)?;
        // First, so that the password of a role that exists is never lost.
        files.write_config(&self.contents)?;
        let failed = |cause: String| {
            context.failed(&format!(
                "{cause}\nrun this command again to finish, or with --undo"
            ))
        };
        let access = provision_reader(url, &context.config.origin, &self.reader, &self.schemas)
            .await
            .map_err(failed)?;
        access.warnings.iter().for_each(|it| warn(it));
        if !access.unreadable.is_empty() {
            warn(&format!(
                "the owners of these tables must grant SELECT to the role: {}",
                access.unreadable.join(", ")
            ));
        }
        administrator.run(&self.script).await.map_err(failed)?;
        files.write_group(&self.contents)?;
        let token = self.contents.token.as_deref();
        write(
            instructions::text(context, token, &self.application_roles, self.omits_secrets)
                .as_bytes(),
            false,
        )
    }
}

/// A table's name in `learn`.
fn entry(table: &Table) -> String {
    let schema = Some(table.schema.clone()).filter(|it| it != "public" || !table.is_visible);
    TableName {
        schema,
        name: table.name.clone(),
    }
    .to_string()
}

/// The existing tables of the group and the requested ones, and why others are skipped.
fn choose_tables<'t>(
    context: &Context<'_>,
    all: &'t [Table],
    names: &[String],
) -> Result<(Vec<&'t Table>, Vec<String>), Failure> {
    let learning = context.files.learning();
    let is_known = |it: &&Table| {
        learning.is_some_and(|known| known.has_table(&it.schema, &it.name, it.is_visible))
    };
    let (mut tables, mut warnings): (Vec<_>, _) =
        (all.iter().filter(is_known).collect(), Vec::new());
    for name in learning.iter().flat_map(|it| it.table_names()) {
        if tables.iter().all(|it| it.name != name.name) {
            warnings.push(format!(
                "{name} no longer exists, and is removed from learn"
            ));
        }
    }
    let mut requested = select(all, names, &[]).map_err(Failure::Usage)?;
    // The token must not gain a table that nobody has named.
    requested.retain(|_| learning.is_none() || !names.is_empty());
    for index in requested {
        let table = &all[index];
        let problem = match table.kind {
            _ if is_known(&table) => continue,
            _ if names.is_empty()
                && (table.kind != Kind::Table
                    || table.root.is_some()
                    || table.is_from_extension) =>
            {
                continue;
            }
            Kind::Table if table.row_security == RowSecurity::Off => {
                tables.push(table);
                continue;
            }
            Kind::Table => "has row-level security",
            Kind::View | Kind::MaterializedView | Kind::Foreign => "is not an ordinary table",
        };
        let message = format!("{} cannot be cached, because it {problem}", entry(table));
        if !names.is_empty() {
            return Err(Failure::Usage(message));
        }
        warnings.push(message);
    }
    if tables.is_empty() {
        return Err(
            context.failed("found no table to cache; run the application's migrations first")
        );
    }
    Ok((tables, warnings))
}

/// The role of an earlier setup or else a new one, and whether it has yet to be created.
async fn choose_role(
    context: &Context<'_>,
    administrator: &Administrator,
) -> Result<(Reader, bool), Failure> {
    let (stored, requested) = (
        context.files.reader(administrator)?,
        context.args.role.as_deref(),
    );
    let name = requested
        .or(stored.as_ref().map(|it| it.name.as_str()))
        .unwrap_or(DEFAULT_ROLE)
        .to_owned();
    let exists = administrator
        .has_role(&name)
        .await
        .map_err(|cause| context.failed(&cause))?;
    let path = context.files.config_path.display();
    match stored {
        Some(reader) if reader.name == name => Ok((reader, !exists)),
        Some(reader) => Err(Failure::Usage(format!("{path} has the role {}; omit --role", reader.name))),
        // Resetting the password would break the role's existing clients.
        None if exists => Err(context.failed(&format!(
            "the role {name} exists, but {path} does not; run this where you ran the setup, or choose another --role"
        ))),
        None => {
            let password = random_hex().map_err(|error| Failure::Failed(error.to_string()))?;
            Ok((Reader { name, password }, true))
        }
    }
}
