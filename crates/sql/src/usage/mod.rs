//! What an application's statements cost its database, as its driver hooks report it. Pure.
//!
//! A frontend sums the reports and forwards them to one node, which keeps an hour of them (`ledger`). Each node
//! measures its own queries and loads (`costs`).

pub mod bypasses;
pub mod costs;
pub mod ledger;
pub mod masking;

use std::collections::BTreeMap;
use std::ops::AddAssign;

use serde::Deserialize;

use self::bypasses::{Bypass, Bypasses};
use super::matching::shape::{Generality, generalize};

/// The limits of the SQL in one [`Usage`]. Further statements count as [`OTHER`].
const MAX_STATEMENTS: usize = 2_048;
const MAX_SQL_BYTES: usize = 2 << 20;

/// The limits of one reported tally. Larger values are implausible, and would permanently skew the totals.
const MAX_REPORTED: Tally = Tally {
    count: 100_000_000,
    micros: 100_000_000_000,
};

/// In place of the SQL of writes, token queries and statements beyond a limit.
pub const OTHER: &str = "";

/// How a statement was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// From the cache. It has no time.
    Hit,
    /// In `verify` mode: it would have been a hit, and has the database's time.
    VerifiedHit,
    /// Loaded, because no result was cached for its arguments.
    Miss,
    /// A miss whose earlier result had been invalidated.
    Invalidated,
    /// The statement is neither listed nor learned.
    Unmatched,
    /// gcache declined to serve the read.
    Declined,
    /// Bypassed gcache because of its arguments.
    Arguments,
    /// Bypassed gcache because it may call a function with side effects.
    Function,
    /// Bypassed gcache because of its transaction.
    Transaction,
    /// Bypassed gcache because of its connection's state, such as its role or settings.
    Session,
    /// The hook has measured the database to be faster.
    Direct,
    /// Bypassed gcache during an outage or a lag, or after DDL.
    Unavailable,
    /// Any statement of the application that is not a read.
    Write,
    /// The hook's own queries.
    Token,
}

impl Outcome {
    /// With their names in `GCACHE.REPORT` and `gcache group report`.
    pub const ALL: [(Self, &'static str); 14] = [
        (Self::Hit, "hit"),
        (Self::VerifiedHit, "verified-hit"),
        (Self::Miss, "miss"),
        (Self::Invalidated, "invalidated"),
        (Self::Unmatched, "unmatched"),
        (Self::Declined, "declined"),
        (Self::Arguments, "arguments"),
        (Self::Function, "function"),
        (Self::Transaction, "transaction"),
        (Self::Session, "session"),
        (Self::Direct, "direct"),
        (Self::Unavailable, "unavailable"),
        (Self::Write, "write"),
        (Self::Token, "token"),
    ];

    /// Its spelling in reports.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// The inverse of [`Self::name`].
    pub fn named(name: &str) -> Option<Self> {
        Some(Self::ALL.iter().find(|(_, known)| *known == name)?.0)
    }

    /// Whether the cache answered, or would have outside `verify` mode.
    pub fn is_hit(self) -> bool {
        matches!(self, Self::Hit | Self::VerifiedHit)
    }

    /// Whether the statement is one of the application's reads.
    pub fn is_read(self) -> bool {
        !matches!(self, Self::Write | Self::Token)
    }
}

/// A number of statements and their time. Sums saturate, because clients supply the terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of executions.
    pub count: u64,
    /// Their total time in microseconds.
    pub micros: u64,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.micros = self.micros.saturating_add(other.micros);
    }
}

/// The executions of one statement, by how they were answered.
pub type Outcomes = BTreeMap<Outcome, Tally>;

/// Outcomes by SQL, which has no arguments.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Usage {
    statements: BTreeMap<String, Outcomes>,
    sql_bytes: usize,
    /// The causes of [`Outcome::Session`], for all statements.
    pub bypasses: Bypasses,
}

impl Usage {
    /// Parses the argument of `GCACHE.REPORT`. It ignores unknown outcomes, which a newer hook may send.
    ///
    /// # Errors
    /// The syntax that is expected.
    pub fn parse(json: &[u8]) -> Result<Self, &'static str> {
        #[derive(Deserialize)]
        struct Reported {
            sql: String,
            outcomes: BTreeMap<String, (u64, u64)>,
            #[serde(default)]
            bypasses: Vec<Bypass>,
        }
        const EXPECTED: &str = r#"the report must be JSON such as [{"sql":"SELECT ...","outcomes":{"miss":[COUNT,MICROSECONDS]}}]"#;
        let mut usage = Self::default();
        for Reported {
            sql,
            outcomes,
            bypasses,
        } in serde_json::from_slice::<Vec<Reported>>(json).map_err(|_| EXPECTED)?
        {
            if outcomes
                .values()
                .any(|(count, micros)| *count > MAX_REPORTED.count || *micros > MAX_REPORTED.micros)
            {
                return Err("a count or time in the report is implausibly large");
            }
            let known = outcomes.into_iter().filter_map(|(name, (count, micros))| {
                Some((Outcome::named(&name)?, Tally { count, micros }))
            });
            usage.add(sql, known);
            usage.bypasses.add(bypasses);
        }
        Ok(usage)
    }

    /// Adds a statement's tallies. A new statement beyond the limits counts as [`OTHER`].
    pub fn add(&mut self, mut sql: String, outcomes: impl IntoIterator<Item = (Outcome, Tally)>) {
        if !self.statements.contains_key(&sql) {
            if self.statements.len() >= MAX_STATEMENTS || self.sql_bytes + sql.len() > MAX_SQL_BYTES
            {
                OTHER.clone_into(&mut sql);
            }
            self.sql_bytes += sql.len();
        }
        let known = self.statements.entry(sql).or_default();
        for (outcome, tally) in outcomes {
            *known.entry(outcome).or_default() += tally;
        }
    }

    /// Adds all statements and bypasses of `other`.
    pub fn merge(&mut self, other: Self) {
        self.bypasses.add(other.bypasses.to_vec());
        other
            .into_statements()
            .for_each(|(sql, outcomes)| self.add(sql, outcomes));
    }

    /// Merges lists of all lengths, and removes comments and any compared value that a client has left.
    pub fn generalized(self) -> Self {
        let mut usage = Self {
            bypasses: self.bypasses,
            ..Self::default()
        };
        for (sql, outcomes) in self.statements {
            usage.add(
                generalize(&sql, Generality::Widest).unwrap_or_default(),
                outcomes,
            );
        }
        usage
    }

    /// The SQL and outcomes of each statement, ordered by SQL.
    pub fn into_statements(self) -> impl Iterator<Item = (String, Outcomes)> {
        self.statements.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_round_trip_by_name() {
        for (outcome, name) in Outcome::ALL {
            assert_eq!(
                (outcome.name(), Outcome::named(name)),
                (name, Some(outcome))
            );
        }
    }

    #[test]
    fn statements_beyond_the_limit_keep_their_time() {
        let mut usage = Usage::default();
        for number in 0..2 * MAX_STATEMENTS {
            let json =
                format!(r#"[{{"sql":"s{number}","outcomes":{{"miss":[1,2],"newer":[1,1]}}}}]"#);
            usage.merge(Usage::parse(json.as_bytes()).unwrap());
        }
        let count = MAX_STATEMENTS as u64;
        assert_eq!(usage.statements.len(), MAX_STATEMENTS + 1);
        assert_eq!(
            usage.statements[OTHER],
            [(
                Outcome::Miss,
                Tally {
                    count,
                    micros: 2 * count
                }
            )]
            .into()
        );
        Usage::parse(br#"[{"sql":"a","outcomes":{"miss":[-1,0]}}]"#).unwrap_err();
    }
}
