//! The messages to the server that determine the order of its replies. Pure.

use super::statement::Statement;

/// A message that has replies, or that ends `COPY`.
#[derive(Debug)]
pub(crate) enum Request {
    Parse(Box<[u8]>, Statement),
    Bind {
        is_unnamed: bool,
    },
    Describe {
        is_unnamed_portal: bool,
    },
    Execute,
    /// With the name, if it closes a statement.
    Close(Option<Box<[u8]>>),
    Sync,
    Query,
    FunctionCall,
    CopyEnd,
}

impl Request {
    /// Whether it replaces or closes the unnamed statement.
    pub(crate) fn replaces_unnamed(&self) -> bool {
        match self {
            Self::Parse(name, _) | Self::Close(Some(name)) => name.is_empty(),
            Self::Query => true,
            _ => false,
        }
    }
}
