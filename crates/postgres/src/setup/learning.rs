//! The setup that a group's `learn` needs, although its statements are still unknown.

use std::collections::BTreeMap;

use super::repair::Repairs;
use crate::error::PgError;
use crate::publication::identity::{Identity, IdentityPreference};
use crate::publication::publish::{Missing, RequiredTable};
use crate::publication::safety::full_hazard;
use crate::publication::server::Server;
use crate::publication::widening::LoggedColumns;
use crate::schema::relations::{Kind, Relations};
use crate::schema::session::Session;
use crate::statements::advice::name_list;
use crate::statements::{check_followable, value_type};
use gcache_sql::Learning;
use gcache_sql::learning::secrets::is_credential_table;

/// The tables of a `learn` list.
#[derive(Default)]
pub(crate) struct LearnedTables {
    pub(crate) relations: Relations,
    /// Each table that can be followed, with its indexed columns that can narrow a dependency.
    pub(crate) wanted: Vec<RequiredTable>,
    /// Why the others cannot. That is no error, because a migration may drop a table at any time.
    pub(crate) warnings: Vec<String>,
    /// The same in a few words, by OID.
    pub(crate) unusable: BTreeMap<u32, String>,
    /// The wanted tables that have no key, and on which `FULL` is a hazard.
    pub(crate) risky: BTreeMap<u32, String>,
}

/// Whether the group refuses every statement on a table of this name, which then needs no setup.
pub(super) fn is_withheld(learning: &Learning, table: &str) -> bool {
    !learning.includes_secrets && is_credential_table(table)
}

impl LearnedTables {
    pub(crate) async fn read(
        session: Session<'_>,
        server: &Server,
        learning: Option<&Learning>,
    ) -> Result<Self, PgError> {
        Self::after(session, server, learning, &Repairs::default()).await
    }

    /// The tables as they will be after `repairs`.
    pub(crate) async fn after(
        session: Session<'_>,
        server: &Server,
        learning: Option<&Learning>,
        repairs: &Repairs,
    ) -> Result<Self, PgError> {
        let mut tables = Self::default();
        let Some(learning) = learning else {
            return Ok(tables);
        };
        let mut names = learning.table_names();
        names.retain(|it| !is_withheld(learning, &it.name));
        let mut relations = Relations::read(session, &[], &names).await?;
        repairs.apply(&mut relations, &server.publication_name);
        for (position, name) in names.iter().enumerate() {
            match want(server, &relations, position) {
                Ok(need) => {
                    let mut keyless = relations
                        .leaves(need.table)
                        .into_iter()
                        .filter(|it| Identity::for_table(it).columns(it).is_none());
                    let hazard = keyless.find_map(|it| full_hazard(server, it));
                    tables
                        .risky
                        .extend(hazard.map(|it| (need.table, format!("no primary key, and {it}"))));
                    tables.wanted.push(need);
                }
                Err(reason) => {
                    tables
                        .warnings
                        .push(format!("no statement on {name} can be learned: {reason}"));
                    let short = relations.named(position).map(|it| {
                        (
                            it.oid,
                            it.unpublishable_kind().map_or(reason, str::to_owned),
                        )
                    });
                    tables.unusable.extend(short);
                }
            }
        }
        Ok(Self {
            relations,
            ..tables
        })
    }

    /// Names the wanted tables that are unpublished, or lack a replica identity.
    pub(super) fn setup_warning(&self, server: &Server) -> Option<String> {
        let unready = self.wanted.iter().filter(|it| {
            let need = RequiredTable {
                table: it.table,
                columns: Vec::new(),
            };
            !Missing::is_ready(server, &self.relations, need)
        });
        let unready =
            unready.filter_map(|it| Some(self.relations.get(it.table)?.table.to_string()));
        let names = name_list(unready.collect());
        (!names.is_empty()).then(|| {
            format!(
                "these tables of learn are not set up, so their statements are refused: {names}; run `gcache setup` \
                 again, or the script of `gcache changes sql`"
            )
        })
    }

    /// What is wanted, without the columns that a replica identity is to omit.
    pub(crate) fn needs(&self, logged: &LoggedColumns) -> Vec<RequiredTable> {
        let mut needs = self.wanted.clone();
        for RequiredTable { table, columns } in &mut needs {
            columns.retain(|name| logged.get(table).is_none_or(|it| it.contains(name)));
        }
        needs
    }
}

fn want(server: &Server, relations: &Relations, position: usize) -> Result<RequiredTable, String> {
    let table = relations.named(position).ok_or("it does not exist")?;
    if table.kind == Kind::View {
        return Err("it is a view".to_owned());
    }
    relations
        .tree(table.oid)
        .into_iter()
        .try_for_each(check_followable)?;
    let mut need = RequiredTable {
        table: table.oid,
        columns: Vec::new(),
    };
    if let Some(error) = Missing::table_error(server, relations, &need, IdentityPreference::Safe) {
        return Err(error);
    }
    let narrowing = table.columns.iter().filter(|it| {
        let element = value_type(it);
        it.is_indexed && element.compares_by_text(element)
    });
    need.columns = narrowing.map(|it| it.name.clone()).collect();
    Ok(need)
}
