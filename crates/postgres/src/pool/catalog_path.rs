//! Keeps the application's `search_path` out of gcache's own SQL.
//!
//! A role that can create an operator, a function or a type in a schema on that path could otherwise run code as
//! gcache's role, or as the administrator of a setup. A catalog query is therefore parsed under the catalog's path. It
//! still runs under the application's, on which functions such as `pg_table_is_visible` and `current_schemas` depend.

/// Sets the catalog's path until the transaction ends. It also makes `regclass` print qualified names.
pub(crate) const CATALOG_PATH: &str = "SET LOCAL search_path = pg_catalog, pg_temp";

/// Saves the application's path for [`catalog_query`], and sets the catalog's, for the transaction or the session.
pub(crate) fn use_catalog_path(is_local: bool) -> String {
    format!(
        "SELECT pg_catalog.set_config('gcache.search_path', pg_catalog.current_setting('search_path'), {is_local}), \
         pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', {is_local})"
    )
}

/// Reverses [`use_catalog_path`], for the application's own SQL.
pub(crate) fn use_application_path(is_local: bool) -> String {
    format!(
        "SELECT pg_catalog.set_config('search_path', pg_catalog.current_setting('gcache.search_path'), {is_local})"
    )
}

/// Makes a query run under the application's path, after [`use_catalog_path`]. The condition is evaluated first.
pub(crate) fn catalog_query(text: &str) -> String {
    format!(
        "SELECT * FROM (\n{text}\n) AS q WHERE ({}) IS NOT NULL",
        use_application_path(true)
    )
}
