//! The connection pooler mode (`origin.pooler`).

use crate::config::syntax::rule::Text;

/// The kind of connection pooler between a node and the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pooler {
    /// No pooler: each connection has a dedicated server session.
    None,
    /// Transaction pooling, as in `PgBouncer` with `pool_mode = transaction` and RDS Proxy.
    Transaction,
}

impl Pooler {
    const ALL: [Self; 2] = [Self::None, Self::Transaction];

    /// The name used in settings.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Transaction => "transaction",
        }
    }
}

/// The pooler as a setting.
pub(in crate::config) const POOLER: Text<Pooler> = Text {
    expects: "\"none\" or \"transaction\"",
    read: |text| {
        let mut all = Pooler::ALL.into_iter();
        all.find(|pooler| pooler.word() == text)
    },
    write: |pooler| pooler.word().to_owned(),
};
