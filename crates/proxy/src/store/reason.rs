//! Why a repeated read is not answered from the store. Pure.

use serde::Deserialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Reason {
    Rare,
    Changed,
    Behind,
    Syntax,
    Effect,
    Size,
    Clock,
    Encoding,
    NoTable,
    Relation,
    Unpublished,
    RowSecurity,
    Label,
    Function,
    Type,
    Guard,
    Denied,
    Session,
    OldStatement,
    Reply,
    Failure,
}

impl Reason {
    /// Whether repeating the read in a suitable session would not help.
    pub(super) fn lasts(self) -> bool {
        !matches!(self, Self::Rare | Self::Behind | Self::Session)
    }

    /// The text for the report.
    pub(super) fn explain(self) -> &'static str {
        match self {
            Self::Rare => "it has not repeated often enough with the same values to pay",
            Self::Changed => "its tables change before it repeats often enough",
            Self::Behind => "the change stream had not delivered the latest commit",
            Self::Syntax => "it uses a system column, or syntax that the store does not cache",
            Self::Effect => "it writes or locks rows",
            Self::Size => "it is too large",
            Self::Clock => "a value may mean the current time",
            Self::Encoding => {
                "it has an escape or a character that this session's settings read differently"
            }
            Self::NoTable => "it reads no table",
            Self::Relation => {
                "it reads a materialized view, or an unlogged, foreign or system table"
            }
            Self::Unpublished => {
                "a table is not set up; to cache it, repeat `gcache setup` with the table's name"
            }
            Self::RowSecurity => "it reads a table with row-level security",
            Self::Label => "a table has a security label, so an extension may mask its rows",
            Self::Function => {
                "it may call a user-defined function, or one that is not deterministic"
            }
            Self::Type => {
                "it casts to a user-defined type, or has a type such as timetz or regclass"
            }
            Self::Guard => {
                "the database has no current guard to announce migrations; repeat `gcache setup`"
            }
            Self::Denied => "the role may not call pg_current_wal_insert_lsn()",
            Self::Session => {
                "its transaction has written or is not READ COMMITTED, or its role lacks a privilege on a whole table"
            }
            Self::OldStatement => {
                "the client has prepared it before its names or literals may have changed their meaning"
            }
            Self::Reply => "its reply is too large, or has a notice or an error",
            Self::Failure => "the proxy's queries for it have failed recently",
        }
    }
}
