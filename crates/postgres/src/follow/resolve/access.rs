//! Refuses the statements that the application's recorded roles may not run, so that `REVOKE` and masking apply to
//! cached results.

use std::collections::{BTreeMap, BTreeSet};

use postgres_types::Type;
use tokio_postgres::{Client, Row};

use super::read_states;
use crate::error::{Cause, PgError};
use crate::follow::analyze::Analysis;
use crate::follow::error::FollowError;
use crate::pool::one_shot::Parameter;
use crate::publication::record::Record;
use crate::publication::server::Server;
use crate::schema::fingerprint::{CatalogState, Watched};
use crate::schema::relations::Relation;
use crate::schema::session::Session;
use crate::statements::ByName;
use gcache_core::topology::model::audit_log::shortened;
use gcache_sql::dependencies::derive::Refusal;
use gcache_sql::{MAX_REASON_BYTES, Statements};
use gcache_types::sql_lexer::{Token, tokenize};
use gcache_types::sql_names::spelling;

/// The settings of the login `l`: all of them, or those that a hardened database still shows.
const SETTINGS: [&str; 2] = [
    "SELECT setconfig FROM pg_db_role_setting WHERE setrole = l.oid \
     AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) ORDER BY setdatabase DESC",
    "SELECT l.rolconfig",
];

/// What one of the roles `$1` may not use of the relations `$2` and the functions `$3`, with the reason. A role with a
/// security label, such as a masked one, has the OID 0.
const DENIED: &str = "SELECT d.oid, r.rolname, d.reason FROM pg_roles r CROSS JOIN LATERAL ( \
      SELECT c.oid, format('cannot read %I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
      WHERE c.oid = ANY ($2) \
        AND NOT (has_table_privilege(r.oid, c.oid, 'SELECT') AND has_schema_privilege(r.oid, n.oid, 'USAGE')) \
      UNION ALL SELECT oid, format('cannot call %I', proname) FROM pg_proc \
      WHERE oid = ANY ($3) AND NOT has_function_privilege(r.oid, oid, 'EXECUTE') \
      UNION ALL SELECT 0, 'has a security label' FROM pg_shseclabel WHERE objoid = r.oid AND classoid = 'pg_authid'::regclass \
    ) AS d (oid, reason) WHERE r.oid = ANY ($1)";

const NO_ROLE: &str = "the application's recorded role no longer exists; repeat gcache setup or gcache changes sql \
    with --app-role";

/// The objects on which a statement's caller needs a privilege.
struct Required {
    relations: Vec<u32>,
    schemas: BTreeSet<String>,
    functions: Vec<u32>,
}

impl Required {
    /// A view reads its tables with its owner's privileges, and a parent its children without any.
    fn of(sql: &str, analysis: &Analysis) -> Self {
        let functions = analysis.objects.watched.iter().filter_map(|it| match it {
            Watched::Function(oid) if *oid != 0 => Some(*oid),
            _ => None,
        });
        let (functions, all) = (Vec::from_iter(functions), || analysis.relations.all());
        let names: BTreeSet<String> = tokenize(sql).iter().filter_map(Token::identifier).collect();
        let children: BTreeSet<&u32> = all().flat_map(|it| &it.children).collect();
        let reads_as_caller = !functions.is_empty() || all().any(|it| it.is_security_invoker);
        let is_required = |it: &&Relation| {
            names.contains(&it.table.name) || reads_as_caller && !children.contains(&it.oid)
        };
        Self {
            relations: all().filter(is_required).map(|it| it.oid).collect(),
            schemas: all()
                .filter(is_required)
                .map(|it| it.table.schema.clone())
                .collect(),
            functions,
        }
    }

    /// What shows a lost privilege, besides the statement's own objects.
    fn watched(&self, roles: &[u32]) -> Vec<Watched> {
        let mut watched = Vec::from_iter(roles.iter().copied().map(Watched::Role));
        for role in roles {
            watched.extend(
                self.schemas
                    .iter()
                    .map(|it| Watched::Access(*role, it.clone())),
            );
        }
        watched
    }
}

/// Refuses such statements of `group`, and makes the others watch the roles. `catalog` has the states of the analyses'
/// objects and of [`Watched::Applications`].
pub(super) async fn restrict(
    client: &Client,
    (group, source): (&str, &Statements),
    publication: &str,
    analyses: &mut ByName<Analysis>,
    catalog: &mut CatalogState,
) -> Result<(), FollowError> {
    let mut required = BTreeMap::new();
    for (name, sql) in source.texts() {
        if let Some(Ok(analysis)) = analyses.get_mut(name) {
            analysis.objects.watched.insert(Watched::Applications);
            required.insert(name, Required::of(sql, analysis));
        }
    }
    if required.is_empty() {
        return Ok(());
    }
    let session = Session::Dedicated(client);
    let server = Server::read(session, publication, None).await?;
    let record = Record::from_server(&server);
    let logins = record.application(group, &server.role().name, true);
    if logins.is_empty() {
        return Ok(());
    }
    let roles = session_roles(session, logins).await?;
    let watched = required
        .values()
        .flat_map(|it| it.watched(&roles))
        .collect();
    // First, so that any later change is detected.
    catalog.extend(read_states(client, &watched, publication).await?);
    let all = |list: fn(&Required) -> &Vec<u32>| {
        Vec::from_iter(BTreeSet::from_iter(
            required.values().flat_map(list).copied(),
        ))
    };
    let (relations, functions) = (all(|it| &it.relations), all(|it| &it.functions));
    let parameters: [Parameter<'_>; 3] = [
        (&roles, Type::OID_ARRAY),
        (&relations, Type::OID_ARRAY),
        (&functions, Type::OID_ARRAY),
    ];
    let denied = session.rows(DENIED, &parameters).await?;
    let mut denied: BTreeMap<u32, Refusal> = denied
        .iter()
        .map(|row| (row.get(0), refusal(row)))
        .collect();
    if roles.len() < BTreeSet::from_iter(logins).len() {
        denied.insert(0, NO_ROLE.to_owned());
    }
    for (name, required) in required {
        let mut objects = [0]
            .iter()
            .chain(&required.relations)
            .chain(&required.functions);
        if let Some(reason) = objects.find_map(|it| denied.get(it)) {
            analyses.insert(name.clone(), Err(reason.clone()));
        } else if let Some(Ok(analysis)) = analyses.get_mut(name) {
            analysis.objects.watched.extend(required.watched(&roles));
        }
    }
    Ok(())
}

fn refusal(row: &Row) -> Refusal {
    let (role, reason): (&str, &str) = (row.get(1), row.get(2));
    let text = format!("the application's role {} {reason}", spelling(role));
    shortened(&text, MAX_REASON_BYTES).into()
}

/// The OIDs of the roles whose privileges the sessions of these logins have.
async fn session_roles(session: Session<'_>, logins: &[String]) -> Result<Vec<u32>, PgError> {
    let [all, visible] = SETTINGS.map(|settings| {
        format!(
            "SELECT r.oid FROM pg_roles l JOIN pg_roles r ON r.rolname = coalesce((SELECT nullif(option_value, 'none') \
               FROM ({settings}) AS s (list), pg_options_to_table(list) WHERE option_name = 'role' LIMIT 1)::name, l.rolname) \
             WHERE l.rolname = ANY ($1::name[])"
        )
    });
    let parameters: [Parameter<'_>; 1] = [(&logins, Type::TEXT_ARRAY)];
    let rows = match session.rows(&all, &parameters).await {
        Err(error) if error.cause == Cause::PermissionDenied => {
            session.rows(&visible, &parameters).await
        }
        rows => rows,
    };
    Ok(rows?.iter().map(|row| row.get(0)).collect())
}
