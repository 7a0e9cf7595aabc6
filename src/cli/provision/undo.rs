//! `gcache setup --undo`.

use super::files::{Files, Login};
use super::summary::{self, Summary};
use super::{Context, report_progress, without_header};
use crate::cli::failure::Failure;
use crate::cli::print::write;
use gcache_postgres::Administrator;
use gcache_types::sql_names::quote_identifier;

/// Fails unless the files are those of a setup, and have no other group.
fn stored_login(files: &Files, administrator: &Administrator) -> Result<Login, Failure> {
    let login = files.login(administrator)?.ok_or_else(|| {
        Failure::Failed(format!(
            "{} does not exist; run this where you ran the setup, and with `gcache-setup --learn` if you used that, or \
             see `gcache changes sql --undo`",
            files.config_path.display()
        ))
    })?;
    if let Some(other) = files.other_group() {
        return Err(Failure::Failed(format!(
            "{} has the group {other}, which needs the role; remove that group, or name it with --group",
            files.groups_path.display()
        )));
    }
    Ok(login)
}

pub(super) async fn run(
    context: &Context<'_>,
    administrator: &mut Administrator,
) -> Result<(), Failure> {
    let (files, failed) = (&context.files, |cause: String| context.failed(&cause));
    let login = stored_login(files, administrator)?;
    let role = &login.reader.name;
    let has_role = administrator.has_role(role).await.map_err(failed)?;
    let options = context.options(&login, !has_role);
    let script = context.catalog.follow_undo(None, &options).await;
    let mut script = script.map_err(|error| failed(error.message))?;
    if script.is_followed && !context.args.dry_run {
        return Err(context.failed("gcache still follows this database; stop it first"));
    }
    if let Some(error) = script.error {
        return Err(failed(format!("nothing was changed: {error}")));
    }
    let title = format!(
        "Removal from {} (--dry-run prints the SQL)",
        context.catalog.describe()
    );
    let mut summary = Summary::new(&title, context.args.dry_run);
    let access = if !has_role {
        "does not exist"
    } else if login.is_existing {
        "stays, and loses what the setup granted. If it could replicate before, it still can"
    } else if script.other_databases.is_empty() {
        script.sql += &administrator.removal_of(role).await.map_err(failed)?;
        "is dropped"
    } else {
        let (role, others) = (
            quote_identifier(role),
            summary.names(&script.other_databases),
        );
        script.warnings.push(format!(
            "the role {role} is kept, because other databases use it: {others}; it can still read this database's \
             changes through replication; if they do not need it, run DROP OWNED BY {role} in each, and then DROP ROLE \
             {role}"
        ));
        "stays, and loses its grants in this database"
    };
    summary.row(
        "Tables",
        vec![format!(
            "The setup's changes to {} are reverted.",
            summary::tables(script.tables.len())
        )],
    );
    summary.row("Access", vec![format!("The role {role} {access}.")]);
    summary.locks(script.exclusive_locks);
    // Unabridged, because the record is gone afterwards.
    summary.warnings = script.warnings;
    let question = format!("Change the database, and delete {}?", files.describe());
    if !context.confirm(&summary, without_header(&script.sql), &question)? {
        return Ok(());
    }
    let result = administrator.run(&script.sql, report_progress()).await;
    result.map_err(|cause| failed(format!("{cause}\nrun this command again to finish")))?;
    files.delete()?;
    let rest = if summary.warnings.is_empty() {
        ""
    } else {
        ", except for anything that the warnings name"
    };
    let text = format!(
        "gcache is removed from the database{rest}. Remove the proxy or hook, and gcache's data directory."
    );
    write(text.as_bytes(), true)
}
