//! The setup that a group's `learn` needs, although its statements are still unknown.

use super::catalog::{Kind, Relations};
use super::identity::IdentityPreference;
use super::publish::{Missing, RequiredTable};
use super::server::Server;
use super::session::Session;
use super::statements::{check_followable, value_type};
use super::widening::LoggedColumns;
use crate::origin::postgres::error::PgError;
use crate::statements::learning::Learning;

/// The tables of a `learn` list.
#[derive(Default)]
pub(super) struct LearnedTables {
    pub(super) relations: Relations,
    /// Each table that can be followed, with its indexed columns that can narrow a dependency.
    pub(super) wanted: Vec<RequiredTable>,
    /// Why the others cannot. That is no error, because a migration may drop a table at any time.
    pub(super) warnings: Vec<String>,
}

impl LearnedTables {
    pub(super) async fn read(
        session: Session<'_>,
        server: &Server,
        learning: Option<&Learning>,
    ) -> Result<Self, PgError> {
        let Some(names) = learning.map(Learning::table_names) else {
            return Ok(Self::default());
        };
        let relations = Relations::read(session, &[], &names).await?;
        let (mut wanted, mut warnings) = (Vec::new(), Vec::new());
        for (position, name) in names.iter().enumerate() {
            match want(server, &relations, position) {
                Ok(need) => wanted.push(need),
                Err(reason) => {
                    warnings.push(format!("no statement on {name} can be learned: {reason}"))
                }
            }
        }
        Ok(Self {
            relations,
            wanted,
            warnings,
        })
    }

    /// What is wanted, without the columns that a replica identity is to omit.
    pub(super) fn needs(&self, logged: &LoggedColumns) -> Vec<RequiredTable> {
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
