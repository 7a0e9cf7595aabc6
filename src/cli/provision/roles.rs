//! Chooses gcache's role and the application's.

use std::collections::BTreeSet;
use std::io::IsTerminal;

use super::files::Login;
use super::{Context, ask, summary};
use crate::cli::failure::Failure;
use crate::cli::group::init::token::random_hex;
use crate::cli::password;
use gcache_postgres::catalog::{Kind, Table};
use gcache_postgres::password::{RolePassword, role_password};
use gcache_postgres::setup::{ApplicationRole, Roles};
use gcache_postgres::{Administrator, Reader, search_path_in, with_password, with_search_path};
use gcache_types::escape;
use gcache_types::sql_names::quote_identifier;

const DEFAULT_ROLE: &str = "gcache";

/// The maximum number of candidates that a message lists.
const MAX_LISTED_ROLES: usize = 12;

/// How often the user is asked for the application's role.
const MAX_QUESTIONS: usize = 3;

/// What all the application's roles can do.
pub(super) struct Application {
    pub(super) logins: Vec<String>,
    /// The `current_user` of its sessions.
    pub(super) roles: Vec<String>,
    /// The schemas that it searches.
    pub(super) schemas: Vec<String>,
    pub(super) usable_schemas: BTreeSet<String>,
    /// The OIDs of the tables that it can read in full.
    pub(super) readable: BTreeSet<u32>,
}

/// `--role-url` with its password, which can also come from the password file, an earlier setup or the terminal.
async fn role_url(given: Option<&str>, stored: Option<&Login>) -> Result<Option<String>, Failure> {
    let Some(url) = given else {
        return Ok(None);
    };
    let password = match (role_password(url).await, stored) {
        (RolePassword::Given, _) => return Ok(Some(url.to_owned())),
        (RolePassword::Found(password), _) => password,
        (RolePassword::Missing(_), Some(stored)) => stored.reader.password.clone(),
        (RolePassword::Missing(role), None) if password::can_prompt() => {
            password::prompt(&format!("user {role}"))?
        }
        (RolePassword::Missing(role), None) => {
            return Err(Failure::Usage(format!(
                "cannot use --role-url: it has no password, and PGPASSWORD is the administrator's; add a line for \
                 {role} to ~/.pgpass, or run the command in a terminal, where it asks for the password"
            )));
        }
    };
    Ok(Some(with_password(url, &password)))
}

/// The login of an earlier setup, of `--role-url` or of a new role, and whether the role has yet to be created.
pub(super) async fn choose_login(
    context: &Context<'_>,
    administrator: &Administrator,
) -> Result<(Login, bool), Failure> {
    let (args, path) = (context.args, context.files.config_path.display());
    let failed = |cause: String| context.failed(&cause);
    let stored = context.files.login(administrator)?;
    let role_url = role_url(args.role_url.as_deref(), stored.as_ref()).await?;
    let given = role_url
        .as_ref()
        .map(|it| administrator.reader_in(it))
        .transpose();
    let given = given.map_err(|cause| Failure::Usage(format!("cannot use --role-url: {cause}")))?;
    let requested = given.as_ref().map(|it| &it.name).or(args.role.as_ref());
    let name = requested
        .or(stored.as_ref().map(|it| &it.reader.name))
        .map_or(DEFAULT_ROLE, String::as_str)
        .to_owned();
    let exists = administrator.has_role(&name).await.map_err(failed)?;
    let login = match (stored, given) {
        (Some(stored), _) if stored.reader.name != name => {
            return Err(Failure::Usage(format!(
                "{path} has the role {}; omit --role and --role-url",
                stored.reader.name
            )));
        }
        (Some(stored), Some(given)) if stored.reader.password != given.password => {
            return Err(Failure::Usage(format!(
                "{path} has a different password from --role-url; edit it there"
            )));
        }
        (Some(stored), _) => stored,
        // Resetting the password would break the role's existing clients.
        (None, None) if exists => {
            return Err(context.failed(&format!(
                "the role {name} exists, but {path} does not; run this where you ran the setup, or remove that setup \
                 there with --undo; otherwise choose another --role, or pass this one's --role-url"
            )));
        }
        (None, given) => {
            let password = random_hex().map_err(|error| Failure::Failed(error.to_string()))?;
            let reader = given.unwrap_or(Reader { name, password });
            Login {
                url: administrator
                    .url_of(&reader, role_url.as_deref())
                    .map_err(failed)?,
                reader,
                is_existing: args.role_url.is_some(),
                has_copied_path: false,
            }
        }
    };
    let name = &login.reader.name;
    if login.is_existing && !exists {
        return Err(context.failed(&format!("the role {name} does not exist; create it first")));
    } else if login.is_existing {
        let checked = administrator.check_login(name, &login.url).await;
        checked.map_err(|cause| failed(format!("nothing was changed: the role {name} {cause}")))?;
    }
    Ok((login, !exists))
}

/// Determines the application's roles, and gives `login` their `search_path`.
pub(super) fn choose_application(
    context: &Context<'_>,
    roles: &Roles,
    tables: &[Table],
    login: &mut Login,
) -> Result<Application, Failure> {
    let stored_path = search_path_in(&login.url);
    let given_path = search_path_in(context.url.expose())
        .or(stored_path.clone().filter(|_| !login.has_copied_path));
    let path = given_path.as_deref();
    let mut chosen = roles
        .named(&context.args.app_role)
        .map_err(Failure::Usage)?;
    if chosen.is_empty() {
        chosen = roles.recorded(&context.args.group, false);
    }
    if chosen.is_empty() {
        chosen = determine(context, roles, tables, path)?;
    }
    let is_first_setup = context.names.is_empty() && context.files.learning().is_none();
    let own_path = (is_first_setup && path.is_none())
        .then(|| path_of_tables(chosen[0], tables))
        .flatten();
    let path = path.or(own_path.as_deref());
    let (first, schemas) = (chosen[0], chosen[0].schemas(path));
    if let Some(other) = chosen.iter().find(|it| it.schemas(path) != schemas) {
        return Err(Failure::Usage(format!(
            "the roles {} and {} have different search paths, but gcache serves only one; choose with --app-role",
            first.login, other.login
        )));
    }
    let default = roles.reader_schemas(first);
    let current = stored_path
        .as_deref()
        .map_or(default.clone(), |it| first.schemas(Some(it)));
    if current != schemas
        && let Some(other) = context.files.other_group()
    {
        return Err(Failure::Failed(format!(
            "the application searches the schemas {schemas:?}, but the group {other} {current:?}; choose another --dir \
             and --role, or put a search_path for both in gcache's URL"
        )));
    }
    if current != schemas || stored_path.is_some_and(|it| it.contains("$user")) {
        let is_needed = path.is_some() || default != schemas;
        login.url = with_search_path(&login.url, is_needed.then_some(&schemas[..]));
        login.has_copied_path = is_needed;
    }
    login.has_copied_path &= path.is_none();
    Ok(Application {
        logins: chosen.iter().map(|it| it.login.clone()).collect(),
        roles: Vec::from_iter(
            chosen
                .iter()
                .map(|it| it.name.clone())
                .collect::<BTreeSet<_>>(),
        ),
        readable: chosen
            .iter()
            .fold(first.readable.clone(), |all, it| &all & &it.readable),
        schemas,
        usable_schemas: first.usable_schemas.clone(),
    })
}

/// The likely `search_path` of an application that sets its own, because its role's has none of its tables. `None` if
/// those are in several schemas, as with a schema for each tenant.
fn path_of_tables(role: &ApplicationRole, tables: &[Table]) -> Option<String> {
    let own = tables.iter().filter(|it| {
        it.kind == Kind::Table
            && !it.is_from_extension
            && it.root.is_none()
            && role.readable.contains(&it.oid)
            && role.usable_schemas.contains(&it.schema)
    });
    let (mut used, searched) = (
        BTreeSet::from_iter(own.map(|it| &it.schema)),
        role.schemas(None),
    );
    let schema = used
        .pop_first()
        .filter(|it| used.is_empty() && !searched.contains(it))?;
    let names = [schema]
        .into_iter()
        .chain(&searched)
        .map(|it| quote_identifier(it));
    Some(Vec::from_iter(names).join(","))
}

/// The candidates if the choice among them makes no difference, or else the one that the user names. Never empty.
fn determine<'r>(
    context: &Context<'_>,
    roles: &'r Roles,
    tables: &[Table],
    path: Option<&str>,
) -> Result<Vec<&'r ApplicationRole>, Failure> {
    let mut candidates = roles.candidates();
    let mut relevant: BTreeSet<u32> = tables
        .iter()
        .filter(|it| it.kind == Kind::Table && it.root.is_none() && !it.is_from_extension)
        .map(|it| it.oid)
        .collect();
    if !context.names.is_empty() && context.files.learning().is_none() {
        let named = super::tables::possibly_named(tables, &context.names);
        if candidates.iter().any(|it| !it.readable.is_disjoint(&named)) {
            candidates.retain(|it| !it.readable.is_disjoint(&named));
            relevant = named;
        }
    }
    let views: BTreeSet<_> = candidates
        .iter()
        .map(|it| (&it.readable & &relevant, it.schemas(path)))
        .collect();
    match views.len() {
        0 => {
            let reason = "no role other than an administrator can log in and read the tables; name the application's with --app-role";
            return Err(Failure::Usage(reason.to_owned()));
        }
        // A role that only reads may be for backups or reports.
        1 if candidates.iter().any(|it| !it.writable.is_empty()) => return Ok(candidates),
        _ => candidates.sort_by_key(|it| std::cmp::Reverse(it.readable.len())),
    }
    let listed = candidates.iter().take(MAX_LISTED_ROLES);
    let listed = listed.map(|it| {
        format!(
            "{} (reads {})",
            escape::line(&it.login),
            summary::tables((&it.readable & &relevant).len())
        )
    });
    let problem = format!(
        "these roles may be the application's: {}",
        Vec::from_iter(listed).join(", ")
    );
    if !context.args.yes && !context.args.dry_run && std::io::stdin().is_terminal() {
        let mut introduction =
            format!("The token must read no more than the application, and {problem}.");
        for _ in 0..MAX_QUESTIONS {
            let reply = ask(&format!("{introduction}\nWhich role does it use? "))?;
            if reply.is_empty() {
                break;
            } else if let Some(role) = candidates.iter().find(|it| it.login == reply) {
                return Ok(vec![role]);
            }
            introduction = format!("{reply:?} is not one of these roles.");
        }
    }
    Err(Failure::Usage(format!(
        "{problem}; name it, or the role that it sets, with --app-role"
    )))
}
