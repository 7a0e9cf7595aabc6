//! Lists the reads that are worth storing with their hits, without literals. Pure.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::Store;

const MAX_STATEMENTS: usize = 200;

/// What a proxy's store has done with the reads that have repeated, and that take longer than a hit.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoreReport {
    /// False while gcache sends no feed, so that there are no hits.
    pub is_following: bool,
    /// The hits of all statements, including those that are not listed.
    pub hits: u64,
    /// Their other executions.
    pub misses: u64,
    /// The most frequent is first.
    pub statements: Vec<StoredStatement>,
}

/// Reads that differ only in their values and comments.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoredStatement {
    /// With `?` for each literal.
    pub sql: String,
    /// How often the store has answered it.
    pub hits: u64,
    /// How often it has repeated otherwise.
    pub misses: u64,
    /// The cause of the last miss.
    pub reason: Option<String>,
}

impl Store {
    pub(crate) fn report(&self) -> StoreReport {
        let mut shapes = self.shapes.shapes.values();
        shapes.sort_by_cached_key(|shape| {
            let state = shape.state.lock();
            Reverse(state.hits + state.misses)
        });
        let mut report = StoreReport {
            is_following: self.is_following(),
            ..StoreReport::default()
        };
        for shape in shapes {
            let state = shape.state.lock();
            report.hits += state.hits;
            report.misses += state.misses;
            if report.statements.len() < MAX_STATEMENTS {
                report.statements.push(StoredStatement {
                    sql: shape.sql.clone(),
                    hits: state.hits,
                    misses: state.misses,
                    reason: state.reason.map(|it| it.explain().to_owned()),
                });
            }
        }
        report
    }
}
