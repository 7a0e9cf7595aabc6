//! Finds a role that can run the setup script: PostgreSQL lets only an owner alter a table or a publication.

use std::collections::BTreeSet;

use postgres_types::Type;
use serde::Deserialize;

use crate::error::PgError;
use crate::pool::one_shot::Parameter;
use crate::publication::publish::Missing;
use crate::publication::record::Record;
use crate::publication::server::Server;
use crate::schema::quote::{identifier, ignoring};
use crate::schema::session::Session;
use gcache_types::sql_names::spelling;

/// The maximum number of owners that a warning lists.
const MAX_LISTED_OWNERS: usize = 8;

/// A row of `owners.sql`.
#[derive(Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent catalog flags")]
struct Owner {
    role: String,
    /// One of the objects that it owns.
    object: String,
    /// Whether it has the privileges of all the other owners.
    owns_all: bool,
    can_create_publication: bool,
    /// The number of its objects.
    count: usize,
    is_superuser: bool,
    /// Whether the session has its privileges.
    is_held: bool,
    session: String,
    is_session_superuser: bool,
    database: String,
}

async fn read(
    session: Session<'_>,
    tables: &[u32],
    publication: &str,
) -> Result<Vec<Owner>, PgError> {
    let parameters: [Parameter<'_>; 2] = [(&tables, Type::OID_ARRAY), (&publication, Type::TEXT)];
    session
        .documents(include_str!("owners.sql"), &parameters)
        .await
}

/// Why this session cannot alter the tables and the publication, with the remedy.
pub(super) async fn session_error(
    session: Session<'_>,
    tables: &[u32],
    publication: &str,
) -> Result<Option<String>, PgError> {
    let mut owners = read(session, tables, publication).await?;
    owners.retain(|it| !it.is_held);
    let roles = Vec::from_iter(owners.iter().map(|it| identifier(&it.role))).join(", ");
    Ok(owners.first().map(|first| {
        let problem = format!(
            "{} owns {}, so {} cannot alter it",
            spelling(&first.role),
            first.object,
            spelling(&first.session)
        );
        if owners.iter().any(|it| it.is_superuser) {
            return format!(
                "{problem}; connect as a superuser, or name only tables of other owners"
            );
        }
        format!(
            "{problem}; connect as a superuser, or first run: GRANT {roles} TO {};",
            identifier(&first.session)
        )
    }))
}

/// The statement that gives gcache's publication to the owner of `tables`, who needs it to restore a dump and to
/// unpublish a table. Notes that in `record`, and adds what remains impossible to `warnings`.
pub(super) async fn transfer(
    session: Session<'_>,
    server: &Server,
    tables: &[u32],
    record: &mut Record,
    warnings: &mut Vec<String>,
) -> Result<Option<String>, PgError> {
    if !record.created_publication || record.assigned_owner {
        return Ok(None);
    }
    let owners = read(session, tables, "").await?;
    let current = read(session, &[], &server.publication_name).await?.pop();
    let owner = owners
        .iter()
        .max_by_key(|it| (!it.is_superuser, it.owns_all, it.count));
    let Some(owner) = owner.filter(|it| {
        current
            .as_ref()
            .is_none_or(|current| current.role != it.role)
    }) else {
        return Ok(None);
    };
    let role = identifier(&owner.role);
    let statement = format!(
        "ALTER PUBLICATION {} OWNER TO {role};",
        identifier(&server.publication_name)
    );
    if !owner.owns_all && owners.iter().filter(|it| !it.is_superuser).count() > 1 {
        warnings.push(format!("the tables have several owners, and only {role} can unpublish one or restore the publication"));
    }
    if owner.can_create_publication {
        record.assigned_owner = true;
        return Ok(Some(statement));
    }
    warnings.push(format!(
        "{role} may not create a publication, so its restores need --no-publications; to avoid that, repeat the setup \
         after you run: GRANT CREATE ON DATABASE {} TO {role};",
        identifier(&owner.database)
    ));
    // Only a superuser can give it to such a role.
    let may_succeed = current.is_none() || owner.is_session_superuser;
    Ok(may_succeed.then(|| ignoring("insufficient_privilege", &statement)))
}

/// A warning unless the session is a superuser's, or one role owns everything that the script alters and can run it.
///
/// # Errors
/// The database is unavailable.
pub(crate) async fn warning(
    session: Session<'_>,
    server: &Server,
    missing: &Missing,
) -> Result<Option<String>, PgError> {
    let published = missing.steps.iter().map(|step| step.oid);
    let altered = missing.identity_changes().map(|change| change.oid);
    let tables = Vec::from_iter(published.chain(altered).collect::<BTreeSet<u32>>());
    if tables.is_empty() {
        return Ok(None);
    }
    let owners = read(session, &tables, &server.publication_name).await?;
    if owners.iter().all(|it| it.is_session_superuser) {
        return Ok(None);
    }
    let is_able =
        |owner: &Owner| owner.can_create_publication || missing.create_publication.is_none();
    let candidates = owners.iter().filter(|owner| owner.owns_all);
    Ok(match candidates.max_by_key(|owner| is_able(owner)) {
        Some(owner) if !is_able(owner) => Some(format!(
            "the tables' owner may not create a publication; run the setup as a superuser, or first have the \
             database's owner run: GRANT CREATE ON DATABASE {} TO {};",
            identifier(&owner.database),
            identifier(&owner.role)
        )),
        Some(owner) => (owners.len() > 1).then(|| {
            format!(
                "{}; run the setup as {}",
                list(&owners),
                spelling(&owner.role)
            )
        }),
        None => Some(format!(
            "{}; run the setup as a superuser, or as a role that is a member of all these roles and has CREATE on the \
             database",
            list(&owners)
        )),
    })
}

fn list(owners: &[Owner]) -> String {
    let listed = owners.iter().take(MAX_LISTED_OWNERS);
    let listed: Vec<_> = listed
        .map(|owner| format!("{} owns {}", spelling(&owner.role), owner.object))
        .collect();
    format!(
        "the setup alters objects of {} roles: {}",
        owners.len(),
        listed.join(", ")
    )
}
