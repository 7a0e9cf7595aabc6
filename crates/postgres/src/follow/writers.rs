//! Finds the transactions that are writing to a group's tables.
//!
//! The stream omits the rows that such a transaction wrote before its table was published or its group was added, so a
//! group can start only after these transactions have ended.

use std::collections::{BTreeMap, BTreeSet};

use postgres_types::Type;
use tokio_postgres::Client;

use super::error::FollowError;
use crate::error::statement_error;
use crate::pool::one_shot::Parameter;

/// The transactions with a write lock on a relation in `$1`, a virtual ID in `$2` or an ID in `$3`. A prepared
/// transaction can get another virtual ID, but keeps its ID.
const WRITERS: &str = "WITH locks AS MATERIALIZED (SELECT * FROM pg_catalog.pg_locks), \
     held AS (SELECT * FROM locks WHERE virtualtransaction IN (SELECT virtualtransaction FROM locks \
       WHERE (relation = ANY ($1) AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock') AND granted \
           AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())) \
         OR virtualtransaction = ANY ($2) \
         OR (transactionid::text = ANY ($3) AND mode = 'ExclusiveLock'))) \
     SELECT ARRAY(SELECT DISTINCT virtualtransaction FROM held), \
       ARRAY(SELECT transactionid::text FROM held WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock'), \
       ARRAY(SELECT DISTINCT pid FROM held WHERE pid IS NOT NULL ORDER BY pid)";

/// Each relation in `$1` with each virtual ID and ID of a transaction that has a write lock on it.
const TABLE_WRITERS: &str = "WITH locks AS MATERIALIZED (SELECT * FROM pg_catalog.pg_locks), \
     held AS (SELECT relation, virtualtransaction FROM locks \
       WHERE relation = ANY ($1) AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock') AND granted \
         AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())) \
     TABLE held UNION SELECT held.relation, transactionid::text FROM held JOIN locks USING (virtualtransaction) \
     WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock'";

/// The virtual IDs and IDs of the transactions that are writing to each relation. One without writers is absent.
///
/// # Errors
/// The database is unavailable.
pub async fn table_writers(
    client: &Client,
    relations: &[u32],
) -> Result<BTreeMap<u32, BTreeSet<String>>, FollowError> {
    let parameters: [Parameter<'_>; 1] = [(&relations, Type::OID_ARRAY)];
    let rows = client.query_typed(TABLE_WRITERS, &parameters).await;
    let mut writers = BTreeMap::<u32, BTreeSet<String>>::new();
    for row in rows.map_err(|error| statement_error(&error))? {
        writers.entry(row.get(0)).or_default().insert(row.get(1));
    }
    Ok(writers)
}

/// Open transactions that held a write lock on a group's tables when they were first listed.
#[derive(Clone, Debug, Default)]
pub struct Writers {
    virtual_ids: Vec<String>,
    ids: Vec<String>,
    pids: Vec<i32>,
}

impl Writers {
    /// Returns whether there is no transaction to wait for.
    pub fn is_empty(&self) -> bool {
        self.virtual_ids.is_empty()
    }

    /// The backend PIDs. A prepared transaction has none.
    pub fn pids(&self) -> &[i32] {
        &self.pids
    }

    /// Returns the transactions that are still open. A completed transaction is visible to new snapshots, because
    /// PostgreSQL releases its locks last.
    ///
    /// # Errors
    /// The database is unavailable.
    pub async fn remaining(&self, client: &Client) -> Result<Self, FollowError> {
        self.with_table_writers(client, &[]).await
    }

    pub(super) async fn with_table_writers(
        &self,
        client: &Client,
        relations: &[u32],
    ) -> Result<Self, FollowError> {
        let parameters: [Parameter<'_>; 3] = [
            (&relations, Type::OID_ARRAY),
            (&self.virtual_ids, Type::TEXT_ARRAY),
            (&self.ids, Type::TEXT_ARRAY),
        ];
        let rows = client.query_typed(WRITERS, &parameters).await;
        let rows = rows.map_err(|error| statement_error(&error))?;
        let writers = rows.first().map(|row| Self {
            virtual_ids: row.get(0),
            ids: row.get(1),
            pids: row.get(2),
        });
        writers.ok_or_else(|| FollowError::Transient("the server reported no locks".to_owned()))
    }
}
