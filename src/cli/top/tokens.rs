//! The statistics of each client token over one interval, summed over all frontends. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use super::rates::Selection;

/// The statistics of an entry of `frontend.tokens`.
#[derive(Clone, Debug, Default, Serialize, PartialEq)]
pub(super) struct TokenRow {
    pub(super) name: String,
    pub(super) connections: f64,
    /// Connections refused by the token's `max_connections`.
    pub(super) refused_connections_per_second: f64,
    /// Requests that needed the token.
    pub(super) requests_per_second: f64,
    pub(super) misses_per_second: f64,
}

/// Returns a row for each token that a frontend reports, sorted by name.
pub(super) fn token_rows(all: &Selection<'_>) -> Vec<TokenRow> {
    let mut by_token: BTreeMap<&str, Selection<'_>> = BTreeMap::new();
    for series in &all.0 {
        let token = series.sample.label("token");
        if !token.is_empty() {
            by_token.entry(token).or_default().0.push(*series);
        }
    }
    let rows = by_token.into_iter().map(|(name, series)| TokenRow {
        name: name.to_owned(),
        connections: series.value("gcache_frontend_token_connections"),
        refused_connections_per_second: series
            .rate("gcache_frontend_token_refused_connections_total"),
        requests_per_second: series.rate("gcache_frontend_token_requests_total"),
        misses_per_second: series.rate("gcache_frontend_token_misses_total"),
    });
    rows.collect()
}
