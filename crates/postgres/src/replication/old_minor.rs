//! The WAL sender bugs of old minor releases of PostgreSQL.
//!
//! Before 15.13, 16.9 and 17.5, a sender caches "not published" while it decodes a transaction that was open when a
//! table was added to the publication, and then omits the table's later changes too. A group may therefore start only on
//! a sender that cannot have decoded a transaction from before the publication's last change.

use postgres_types::Type;
use tokio_postgres::Row;

use super::error::ChangeError;
use super::probe::{ProbeConnection, request};

/// The first fixed `server_version_num` of each affected major version.
const FIXED_VERSIONS: [u32; 3] = [150_013, 160_009, 170_005];

/// The releases that send NULL as the old value of a column, if the row predates its `ADD COLUMN … DEFAULT`.
pub const LOST_DEFAULT_VERSIONS: [i32; 8] = [
    150_000, 150_001, 150_002, 150_003, 150_004, 150_005, 160_000, 160_001,
];

/// The `catalog_xmin` of the slot `$1`. A slot that does not exist yet will start after all open transactions.
const HORIZON: &str = "SELECT pg_catalog.current_setting('server_version_num')::int, coalesce( \
    (SELECT catalog_xmin FROM pg_catalog.pg_replication_slots WHERE slot_name = $1::name), \
    pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot())::xid)::text, \
    pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::int8";

/// Whether the transaction `$2` or a later one wrote a catalog row of the publication `$1`. After a wraparound, a frozen
/// row can have a negative age. `$2` itself becomes unusable, so 2^30 transactions after `$3` count as a change too.
const HAS_CHANGED: &str = "SELECT EXISTS (SELECT FROM pg_catalog.pg_publication p, LATERAL (SELECT p.xmin \
      UNION ALL SELECT xmin FROM pg_catalog.pg_publication_rel WHERE prpubid = p.oid \
      UNION ALL SELECT xmin FROM pg_catalog.pg_publication_namespace WHERE pnpubid = p.oid) AS r (writer) \
    WHERE p.pubname = $1::name AND pg_catalog.age(r.writer) BETWEEN 0 AND pg_catalog.age($2::xid)) \
    OR pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::int8 - $3 > 1 << 30";

/// The limit of a sender's reliability: it sees every publication change from before this transaction. `None` on a
/// server without the bug.
#[derive(Clone, Debug)]
pub struct Horizon(Option<Boundary>);

#[derive(Clone, Debug)]
struct Boundary {
    xid: String,
    /// The server's next 64-bit transaction ID when `xid` was read.
    read_at: i64,
}

/// The minor release that fixes the bug, such as `17.5`, if this `server_version_num` has it.
pub(crate) fn fixed_release(version: u32) -> Option<String> {
    let mut fixed = FIXED_VERSIONS.into_iter();
    let fixed = fixed.find(|fixed| fixed / 10_000 == version / 10_000 && version < *fixed)?;
    Some(format!("{}.{}", fixed / 10_000, fixed % 10_000))
}

/// The advice for a server that has one of the [`LOST_DEFAULT_VERSIONS`].
pub(crate) fn lost_default_warning(version: u32) -> Option<String> {
    LOST_DEFAULT_VERSIONS.contains(&version.cast_signed()).then(|| {
        format!(
            "PostgreSQL {}.{} omits the old value of a column that was added with a default, so statements get wider \
             dependencies, and a change of a row without an old value resets a group that follows that column; 15.6 \
             and 16.2 fix this, so update to the newest minor release",
            version / 10_000,
            version % 10_000
        )
    })
}

impl Horizon {
    /// Reads the horizon of a slot before it is advanced, or of a new slot before it is created.
    pub async fn read(connection: &ProbeConnection, slot: &str) -> Result<Self, ChangeError> {
        const NAME: &str = "the replication slot query";
        let client = connection.client();
        let rows = request(NAME, client.query_typed(HORIZON, &[(&slot, Type::TEXT)])).await?;
        let parse = |row: &Row| {
            let (version, xid): (i32, String) = (row.try_get(0).ok()?, row.try_get(1).ok()?);
            let read_at = row.try_get(2).ok()?;
            Some(Self(
                fixed_release(version.unsigned_abs()).map(|_| Boundary { xid, read_at }),
            ))
        };
        let horizon = rows.first().and_then(parse);
        horizon.ok_or_else(|| ChangeError::unexpected_result(NAME))
    }

    /// Whether the sender may omit a table of the publication.
    pub async fn is_outdated(
        &self,
        connection: &ProbeConnection,
        publication: &str,
    ) -> Result<bool, ChangeError> {
        const NAME: &str = "the publication query";
        let Some(Boundary { xid, read_at }) = &self.0 else {
            return Ok(false);
        };
        let client = connection.client();
        let rows = request(
            NAME,
            client.query_typed(
                HAS_CHANGED,
                &[
                    (&publication, Type::TEXT),
                    (xid, Type::TEXT),
                    (read_at, Type::INT8),
                ],
            ),
        )
        .await?;
        let has_changed = rows.first().and_then(|row| row.try_get(0).ok());
        has_changed.ok_or_else(|| ChangeError::unexpected_result(NAME))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_may_2025_are_affected() {
        for (version, fixed) in [
            (150_000, "15.13"),
            (150_012, "15.13"),
            (160_008, "16.9"),
            (170_004, "17.5"),
        ] {
            assert_eq!(fixed_release(version).as_deref(), Some(fixed));
        }
        for version in [150_013, 160_009, 170_005, 180_000] {
            assert_eq!(fixed_release(version), None);
        }
    }
}
