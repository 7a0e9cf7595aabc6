//! Finds a role that can run the setup script: PostgreSQL lets only an owner alter a table or a publication.

use std::collections::BTreeSet;

use postgres_types::Type;
use serde::Deserialize;

use super::publish::Missing;
use super::quote::identifier;
use super::server::Server;
use super::session::Session;
use crate::origin::postgres::error::PgError;
use crate::origin::postgres::pool::one_shot::Parameter;
use crate::sql_names::spelling;

/// The maximum number of owners that a warning lists.
const MAX_LISTED_OWNERS: usize = 8;

/// A row of `owners.sql`.
#[derive(Deserialize)]
struct Owner {
    role: String,
    /// One of the objects that it owns.
    object: String,
    /// Whether it has the privileges of all the other owners.
    owns_all: bool,
    can_create_publication: bool,
    database: String,
}

/// A warning unless the session is a superuser's, or one role owns everything that the script alters and can run it.
///
/// # Errors
/// The database is unavailable.
pub(super) async fn warning(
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
    let parameters: [Parameter<'_>; 2] = [
        (&tables, Type::OID_ARRAY),
        (&server.publication_name, Type::TEXT),
    ];
    let owners: Vec<Owner> = session
        .documents(include_str!("owners.sql"), &parameters)
        .await?;
    if owners.is_empty() {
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
