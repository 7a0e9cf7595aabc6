//! Why a read is relayed instead of prepared. Pure.

use serde::Deserialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reason {
    Rare,
    ShortSessions,
    Pipeline,
    Syntax,
    Effect,
    Size,
    Hint,
    Escape,
    Clock,
    Encoding,
    NoTable,
    Relation,
    Partitions,
    RowSecurity,
    Function,
    Operator,
    Type,
    Parameter,
    Order,
    SearchPath,
    Setting,
    Snapshot,
    Standby,
    Pooler,
    Server,
    ReservedName,
    Memory,
    Slower,
    Notice,
    Failure,
}

impl Reason {
    /// The text for the report.
    pub(super) fn explain(self) -> &'static str {
        match self {
            Self::Rare => "it has not repeated often enough on one connection",
            Self::ShortSessions => "the connections of its role end too soon; keep them open",
            Self::Pipeline => "it is part of a pipeline",
            Self::Syntax => "it uses syntax that the proxy does not prepare",
            Self::Effect => "it writes or locks rows",
            Self::Size => "it is too large",
            Self::Hint => "it has a planner hint",
            Self::Escape => "a literal has a backslash or an escape",
            Self::Clock => "a literal may mean the current time",
            Self::Encoding => "it is not ASCII, and an encoding is not UTF8",
            Self::NoTable => "it reads no table",
            Self::Relation => "it reads a view, or a temporary, foreign or system table",
            Self::Partitions => "it reads a table with partitions or children",
            Self::RowSecurity => "it reads a table with row-level security",
            Self::Function => "it may call a user-defined, volatile or system function",
            Self::Operator => "it may use a user-defined operator or cast",
            Self::Type => "a value may have a user-defined type",
            Self::Parameter => "it computes with a parameter",
            Self::Order => "it has parameters, and an expression that another plan could make fail",
            Self::Setting => "the session has passed a setting as a parameter",
            Self::Snapshot => "its transaction is older than a change of its tables",
            Self::Standby => "it is in a transaction on a replica",
            Self::SearchPath => "search_path has a schema before pg_catalog",
            Self::Pooler => "a pooler is between the proxy and PostgreSQL",
            Self::Server => "the server is older than PostgreSQL 15",
            Self::ReservedName => "the client uses a statement name that is reserved for the proxy",
            Self::Memory => "the connection's statements are at their memory limit",
            Self::Slower => "it was slower as a prepared statement",
            Self::Notice => "PostgreSQL sends a notice when it parses it",
            Self::Failure => "prepared statements have failed recently, as after a migration",
        }
    }
}
