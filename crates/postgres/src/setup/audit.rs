//! The checks of `gcache doctor` on what has changed in the database since its setup.

use super::application::{self, Roles};
use super::learning::LearnedTables;
use crate::error::PgError;
use crate::finding::Finding;
use crate::publication::identity::Identity;
use crate::publication::record::Record;
use crate::publication::safety::upgrade_warning;
use crate::publication::server::Server;
use crate::schema::relations::Relations;
use crate::schema::session::Session;
use gcache_runtime::task::boxed;
use gcache_sql::Learning;

/// Checks the publication and the named learning groups, in a session of gcache's role. An error means that a token
/// reads more than its application.
pub(crate) async fn audit(
    session: Session<'_>,
    publication: &str,
    groups: &[(&str, &Learning)],
) -> Result<Vec<Finding>, PgError> {
    let server = Server::read(session, publication, None).await?;
    let mut findings = Vec::new();
    if !groups.is_empty() {
        let roles = Roles::read(session, &server, &[]).await?;
        for &(group, learning) in groups {
            findings.extend(boxed(application::audit(session, &roles, group, learning)).await?);
            let tables = boxed(LearnedTables::read(session, &server, Some(learning))).await?;
            let warning = tables.setup_warning(&server);
            findings.extend(warning.map(|it| Finding::warning(format!("group {group}: {it}"))));
        }
    }
    let mut warnings = upgrade_warnings(session, &server).await?;
    if server.publication.is_some() {
        warnings.extend(server.guard.warning(Record::from_server(&server).guard));
    }
    findings.extend(warnings.into_iter().map(Finding::warning));
    Ok(findings)
}

/// A warning for each published table whose writes would fail on PostgreSQL 18.
async fn upgrade_warnings(session: Session<'_>, server: &Server) -> Result<Vec<String>, PgError> {
    let publication = server.publication.as_ref();
    let Some(publication) = publication.filter(|_| !server.can_publish_generated_columns()) else {
        return Ok(Vec::new());
    };
    let relations = Relations::read(session, &publication.tables, &[]).await?;
    let leaves = relations
        .all()
        .filter(|it| it.children.is_empty() && it.is_in(&server.publication_name));
    let warnings = leaves.filter_map(|it| upgrade_warning(server, it, &Identity::for_table(it)));
    let advice = "Repeating `gcache setup` reverts FULL wherever that is optional";
    Ok(warnings.map(|it| format!("{it} {advice}")).collect())
}
