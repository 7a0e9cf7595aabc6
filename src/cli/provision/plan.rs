//! Determines what `gcache setup` will change, and then changes and verifies it.

use std::collections::BTreeSet;

use super::files::{Contents, Login};
use super::roles::{Application, choose_application, choose_login};
use super::summary::{self, Summary};
use super::tables::{Selection, entry, set_visibility};
use super::{Context, instructions, report_progress, without_header};
use crate::cli::failure::Failure;
use crate::cli::print::write;
use gcache_postgres::catalog::{Kind, Table};
use gcache_postgres::setup::{Effects, GuardChoice, Readiness, RoleAccess, Setup, SetupOptions};
use gcache_postgres::{Administrator, PgError, verify_reader};
use gcache_runtime::task::boxed_local;
use gcache_types::sql_names::quote_identifier;

const NO_TABLE: &str = "found no table to cache";

/// A setup whose prerequisites hold.
struct Plan<'a> {
    context: &'a Context<'a>,
    login: Login,
    is_new_role: bool,
    application: Application,
    selection: Selection<'a>,
    /// The tables whose reads can be served.
    served: Vec<&'a Table>,
    includes_secrets: bool,
    setup: Setup,
}

/// Changes nothing before all checks have passed and the user has agreed. Every step can be repeated.
pub(super) async fn run(
    context: &Context<'_>,
    administrator: &mut Administrator,
) -> Result<(), Failure> {
    let (files, failed) = (&context.files, |error: PgError| {
        context.failed(&error.message)
    });
    let mut all = boxed_local(context.catalog.tables())
        .await
        .map_err(failed)?;
    if all
        .iter()
        .all(|it| it.kind != Kind::Table || it.is_from_extension)
    {
        return Err(context.failed(&format!(
            "{NO_TABLE}; run the application's migrations first"
        )));
    }
    let (mut login, is_new_role) = boxed_local(choose_login(context, administrator)).await?;
    let options = context.options(&login, is_new_role);
    let roles = boxed_local(context.catalog.roles(&options, &context.args.app_role))
        .await
        .map_err(failed)?;
    let application = choose_application(context, &roles, &all, &mut login)?;
    set_visibility(&mut all, &application.schemas);
    let renamed = boxed_local(context.catalog.renamed_tables(&options))
        .await
        .map_err(failed)?;
    let mut plan = Box::new(Plan {
        context,
        selection: Selection::new(
            &all,
            files.learning(),
            &renamed,
            &context.names,
            &application,
        )?,
        login,
        is_new_role,
        application,
        served: Vec::new(),
        includes_secrets: context.args.include_secrets
            || files.learning().is_some_and(|it| it.includes_secrets),
        setup: Setup::default(),
    });
    boxed_local(plan.analyze()).await?;
    if plan.selection.remove_unsafe(&plan.setup.effects) {
        boxed_local(plan.analyze()).await?;
    }
    plan.served = plan
        .selection
        .served(&plan.setup.effects, plan.includes_secrets);
    // A repair must not depend on there being something to cache.
    if plan.served.is_empty() && plan.setup.effects.repaired.is_empty() {
        return Err(plan.no_table());
    }
    let contents = files.contents(plan.selection.tables.iter().map(|it| entry(it)).collect())?;
    files.check_untracked()?;
    let warnings = boxed_local(plan.check(administrator)).await?;
    let question = format!("Change the database, and write {}?", files.describe());
    if context.confirm(&plan.summary(warnings), &plan.sql(), &question)? {
        boxed_local(plan.apply(administrator, &contents)).await?;
    }
    Ok(())
}

impl Plan<'_> {
    fn no_table(&self) -> Failure {
        let mut summary = Summary::new(NO_TABLE, false);
        self.describe_left_out(&mut summary);
        let remedy = if self.selection.withdrawn.is_empty() {
            "If the application sets a search_path when it connects, add that to --origin, as in ?search_path=a,b"
        } else {
            "The token still reads the group's tables. Name another table or --app-role, or stop gcache and use --undo"
        };
        self.context.failed(&format!("{}{remedy}", summary.text))
    }

    async fn analyze(&mut self) -> Result<(), Failure> {
        let (context, tables) = (self.context, &self.selection.tables);
        if tables.is_empty() {
            return Err(self.no_table());
        }
        // The administrator's search_path is not the application's.
        let contents = context.files.contents(
            tables
                .iter()
                .map(|it| it.qualified_name().to_string())
                .collect(),
        )?;
        let has_all_groups = context.files.other_group().is_none();
        let has_listed = contents
            .definition
            .statements()
            .is_some_and(|it| !it.texts().is_empty());
        let may_revoke = has_all_groups && !has_listed;
        let withdrawn = self.selection.withdrawn.iter().filter(|_| may_revoke);
        let denied = self.selection.unreadable.iter().filter(|_| may_revoke);
        // A statement can name a column's type in a cast.
        let types = tables
            .iter()
            .flat_map(|it| &it.columns)
            .map(|it| &it.type_schema);
        let types = types.filter(|it| self.application.usable_schemas.contains(*it));
        let options = SetupOptions {
            access: Some(RoleAccess {
                is_existing: self.login.is_existing,
                is_repeated: context.files.learning().is_some(),
                schemas: types.chain(&self.application.schemas).cloned().collect(),
                denied: denied.copied().collect(),
                withdrawn: withdrawn.map(|it| it.oid).collect(),
            }),
            applications: [(context.args.group.clone(), self.application.logins.clone())].into(),
            has_all_groups,
            guard: context.args.guard.choice(),
            ..context.options(&self.login, self.is_new_role)
        };
        let setup = context
            .catalog
            .follow_setup(&[&contents.definition], &options)
            .await;
        self.setup = setup.map_err(|error| context.failed(&error.message))?;
        Ok(())
    }

    /// Fails unless the server and the administrator allow the setup. Returns the warnings.
    async fn check(&self, administrator: &mut Administrator) -> Result<Vec<String>, Failure> {
        let (login, setup) = (&self.login, &self.setup);
        let failed = |cause: String| {
            self.context.failed(&format!(
                "nothing was changed: {}",
                cause.trim_start_matches("nothing was changed, because ")
            ))
        };
        let mut errors = setup.server_errors.clone();
        if let [Readiness::Unsupported(reason)] = &setup.groups[..]
            && !errors.contains(reason)
        {
            errors.push(reason.clone());
        }
        if self.application.logins.contains(&login.reader.name) {
            errors.push(format!(
                "{} is the application's role, but gcache needs its own",
                login.reader.name
            ));
        }
        if !errors.is_empty() {
            return Err(failed(errors.join("\n")));
        }
        let schemas = self
            .served
            .iter()
            .map(|it| &it.schema)
            .chain(&self.application.schemas);
        let schemas = Vec::from_iter(schemas.map(String::as_str).collect::<BTreeSet<_>>());
        let mut warnings = boxed_local(administrator.rehearse(
            &login.reader,
            login.is_existing,
            &schemas,
            &setup.script,
        ))
        .await
        .map_err(failed)?;
        if login.is_existing
            && let Some(excess) = administrator
                .excess_of(&login.reader.name)
                .await
                .map_err(failed)?
        {
            let (role, path) = (&login.reader.name, self.context.files.config_path.display());
            warnings = vec![format!(
                "the role {role} {excess}; gcache only reads, but {path} will have that role's password"
            )];
        }
        warnings.extend(setup.effects.warnings.iter().cloned());
        Ok(warnings)
    }

    fn sql(&self) -> String {
        let (role, script) = (
            quote_identifier(&self.login.reader.name),
            without_header(&self.setup.script),
        );
        match script {
            "" => "-- Nothing to do: the role, tables and publication are ready.\n".to_owned(),
            _ if self.is_new_role => format!(
                "-- gcache's read-only role. The setup also gives it a random password.\nCREATE ROLE {role} LOGIN;\n\
                 ALTER ROLE {role} SET default_transaction_read_only = on;\n\n{script}"
            ),
            _ => script.to_owned(),
        }
    }

    fn describe_left_out(&self, summary: &mut Summary) {
        let items = self
            .selection
            .left_out
            .iter()
            .map(|(reason, names)| format!("{}: {reason}", summary.names(names)));
        summary.row("Left out", items.collect());
    }

    fn describe_access(&self, summary: &mut Summary) {
        let (role, application) = (
            &self.login.reader.name,
            summary.names(&self.application.logins),
        );
        let mut access = vec![format!(
            "The token reads these tables, as the application's role does: {application}."
        )];
        if self.served.iter().any(|it| it.has_secrets()) {
            access.push(if self.includes_secrets {
                "That includes secrets, such as password hashes.".to_owned()
            } else {
                "Columns whose names suggest secrets are refused, unless you pass --include-secrets."
                    .to_owned()
            });
        }
        let new = if self.is_new_role { "new " } else { "" };
        access.push(format!("The {new}role {role} reads them too. Through replication, it can read any table's changes."));
        if self.application.schemas != ["public"] {
            access.push(format!(
                "It uses the application's search_path: {}.",
                summary.names(&self.application.schemas)
            ));
        }
        summary.row("Access", access);
    }

    fn summary(&self, warnings: Vec<String>) -> Summary {
        let (context, effects) = (self.context, &self.setup.effects);
        let title = format!(
            "Group {} in {} (--dry-run prints the SQL)",
            context.args.group,
            context.catalog.describe()
        );
        let mut summary = Summary::new(&title, context.args.dry_run);
        let names = |tables: &[&Table]| Vec::from_iter(tables.iter().map(|it| entry(it)));
        summary.row(
            "Tables",
            vec![format!(
                "{}: {}",
                summary::tables(self.served.len()),
                summary.names(&names(&self.served))
            )],
        );
        if context.files.learning().is_some() && !effects.published.is_empty() {
            summary.row("Publishes", vec![summary.names(&effects.published)]);
        }
        self.describe_left_out(&mut summary);
        self.describe_access(&mut summary);
        describe_wal(&mut summary, effects);
        summary.locks(effects.exclusive_locks);
        let repairs = [
            (
                &effects.repaired,
                "UPDATE and DELETE fail now, and will work again",
            ),
            (
                &effects.restored,
                "the earlier replica identity is restored",
            ),
            (
                &names(&self.selection.withdrawn),
                "removed from the group; reload it afterwards",
            ),
        ];
        let repairs = repairs.iter().filter(|(names, _)| !names.is_empty());
        summary.row(
            "Repairs",
            repairs
                .map(|(names, text)| format!("{}: {text}", summary.names(names)))
                .collect(),
        );
        describe_migrations(
            &mut summary,
            effects,
            &self.login.reader.name,
            context.args.guard.choice(),
        );
        summary.warn(warnings);
        summary
    }

    async fn apply(
        &self,
        administrator: &mut Administrator,
        contents: &Contents,
    ) -> Result<(), Failure> {
        let (context, login) = (self.context, &self.login);
        // First, so that the password of a role that exists is never lost.
        let has_new_url = context.files.write_config(login)?;
        let failed = |cause: String| {
            context.failed(&format!(
                "{cause}\nrun this command again to finish, or with --undo"
            ))
        };
        if !login.is_existing {
            let hint = "if your provider creates roles itself, undo this, and pass --role-url";
            boxed_local(administrator.create_role(&login.reader))
                .await
                .map_err(|cause| failed(format!("{cause}; {hint}")))?;
        }
        administrator
            .run(&self.setup.script, report_progress())
            .await
            .map_err(failed)?;
        context.files.write_group(contents)?;
        let unverified = |cause: String| failed(format!("the changes are made, but {cause}"));
        let unwritable = boxed_local(context.catalog.unwritable_tables())
            .await
            .map_err(|error| unverified(error.message))?;
        if !unwritable.is_empty() {
            return Err(unverified(unwritable.join("\n")));
        }
        let table = self
            .served
            .first()
            .ok_or_else(|| self.no_table())?
            .qualified_name();
        boxed_local(verify_reader(&login.url, &table, &self.application.schemas))
            .await
            .map_err(unverified)?;
        write(
            instructions::text(context, &self.application.roles, has_new_url).as_bytes(),
            false,
        )
    }
}

fn describe_wal(summary: &mut Summary, effects: &Effects) {
    let added = effects
        .added_wal
        .as_ref()
        .map_or("None is added.".to_owned(), |added| {
            let (count, names) = (
                summary::tables(effects.full.len()),
                summary.names(&effects.full),
            );
            format!("REPLICA IDENTITY FULL on {count} ({names}) adds {added}.")
        });
    let widened = effects.widened.iter().map(|(reason, names)| {
        format!(
            "A write to {} invalidates more results, because {reason}.",
            summary.names(names)
        )
    });
    summary.row("WAL", [added].into_iter().chain(widened).collect());
}

fn describe_migrations(summary: &mut Summary, effects: &Effects, role: &str, choice: GuardChoice) {
    let mut backups = vec![format!(
        "A restore on a server without the role {role} needs --no-acl."
    )];
    if let Some(guard) = &effects.guard {
        backups.push(if choice == GuardChoice::Required {
            format!("On a managed service, a restore needs the administrator, or pg_restore -L without {guard}.")
        } else {
            "Dumps omit the guard, so repeat the setup after a restore.".to_owned()
        });
    }
    summary.row("Backups", backups);
    if let Some(guard) = &effects.guard {
        let text = format!(
            "The event trigger {guard} runs after any role's DDL, with the privileges of its creator. It unpublishes \
             a table that a migration would leave unwritable."
        );
        summary.row("Guard", vec![text]);
    } else {
        let start = if effects.removes_guard {
            "The guard is removed. "
        } else {
            ""
        };
        let text = format!(
            "{start}Without the guard, dropping a primary key can make UPDATE and DELETE fail until you repeat the \
             setup, and a migration can leave wrong rows cached. --guard prevents that."
        );
        summary.row("Warning", vec![text]);
    }
}
