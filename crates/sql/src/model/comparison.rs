//! The database settings that a session must share with those that load a statement group's results. Pure.

use std::collections::BTreeMap;

/// The digest of the empty string, which also stands for a setting that a session does not have.
pub const EMPTY_DIGEST: u64 = 0xe3b0_c442_98fc_1c14;

/// Extensions that only observe statements, and gcache's session marker.
pub const IGNORED_PREFIXES: [&str; 4] = [
    "auto_explain.",
    "gcache.",
    "pg_stat_statements.",
    "pgaudit.",
];

/// The built-in settings that a comparison omits. `*` matches the start or the end of a name.
const OMITTED: [&str; 7] = [
    // Hooks compare these by value.
    "bytea_output client_encoding datestyle default_transaction_* extra_float_digits intervalstyle lc_monetary \
     lc_numeric lc_time search_path timezone transaction_* xmlbinary",
    // Connections and timeouts.
    "application_name client_connection_check_interval tcp_* *_timeout",
    // Messages and statistics.
    "client_min_messages compute_query_id debug_pretty_print debug_print_* escape_string_warning lc_messages log_* \
     stats_fetch_consistency trace_* track_* update_process_title",
    // Memory, I/O and JIT.
    "hash_mem_multiplier io_combine_limit jit* max_stack_depth temp_* *_io_concurrency *work_mem",
    // Writes and maintenance.
    "backend_flush_after commit_* max_parallel_maintenance_workers synchronous_commit vacuum_* wal_*",
    // DDL.
    "check_function_bodies default_statistics_target default_table* default_toast_compression password_encryption",
    // gcache prepares statements regardless of whether the application does.
    "plan_cache_mode",
];

/// Digests of a session's settings. The values are not kept, because those of extensions can be API keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The database role that loads results.
    pub role: String,
    /// By lowercase name, the first 64 bits of the SHA-256 of each known spelling of the value.
    pub digests: BTreeMap<String, Vec<u64>>,
}

impl Comparison {
    /// Whether a session may have the value with this digest. An unlisted setting must be empty.
    pub fn accepts(&self, name: &str, digest: u64) -> bool {
        let listed = self.digests.get(name);
        listed.map_or(digest == EMPTY_DIGEST, |it| it.contains(&digest))
    }

    /// Whether `other` has the same settings, and no spelling that this one lacks.
    pub fn covers(&self, other: &Self) -> bool {
        self.role == other.role
            && self.digests.keys().eq(other.digests.keys())
            && (other.digests.iter())
                .all(|(name, digests)| digests.iter().all(|it| self.accepts(name, *it)))
    }

    /// The size that counts toward the limit of the replicated state. Every release must compute the same.
    pub fn size(&self) -> usize {
        let settings = self.digests.iter();
        let sizes = settings.map(|(name, digests)| name.len() + 8 * (1 + digests.len()));
        self.role.len() + sizes.sum::<usize>()
    }
}

/// Whether the setting with this lowercase name belongs in a comparison. If so, the name needs no escaping in SQL.
pub fn is_compared(name: &str) -> bool {
    let is_valid = |c: char| !c.is_ascii() || c.is_ascii_alphanumeric() || "_$.".contains(c);
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => name == pattern,
    };
    let is_omitted = if name.contains('.') {
        IGNORED_PREFIXES.iter().any(|it| name.starts_with(it))
    } else {
        OMITTED.iter().flat_map(|it| it.split(' ')).any(matches)
    };
    !is_omitted && name.chars().all(is_valid)
}

/// The compared dotted names that the `options` parameter of a connection sets.
pub fn custom_names(options: &str) -> Vec<String> {
    // An escaped space is part of a value, whose rest must not be taken for a name.
    let mut is_escaped = false;
    let words = options.split(|c: char| {
        let is_separator = c.is_ascii_whitespace() && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_separator
    });
    let names = words.filter_map(|word| {
        let (name, _) = word.split_once('=')?;
        let bare = name.strip_prefix("--").or_else(|| name.strip_prefix("-c"));
        Some(bare.unwrap_or(name).replace('-', "_").to_ascii_lowercase())
    });
    names
        .filter(|name| name.contains('.') && is_compared(name))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_of_built_in_settings_do_not_match_those_of_extensions() {
        for name in ["enable_seqscan", "search.scan_timeout", "log_fdw.path"] {
            assert!(is_compared(name), "{name}");
        }
        for name in ["lock_timeout", "work_mem", "jit", "pgaudit.log", "a.b'"] {
            assert!(!is_compared(name), "{name}");
        }
    }

    #[test]
    fn options_yield_names_and_no_part_of_a_value() {
        let options = r"-c A.b=1 -cc.d=x\ secret.key=2\\ --e.f-g=3 -c geqo=off -c pgaudit.log=all";
        assert_eq!(custom_names(options), ["a.b", "c.d", "e.f_g"]);
    }

    #[test]
    fn only_a_new_value_spelling_or_name_needs_a_new_comparison() {
        let of = |name: &str, digests: &[u64]| Comparison {
            role: "gcache".into(),
            digests: [(name.into(), digests.into())].into(),
        };
        let known = of("a.b", &[1, 2]);
        assert!(known.covers(&of("a.b", &[1])));
        for other in [
            of("a.b", &[3]),
            of("a.b", &[1, 3]),
            of("a.c", &[EMPTY_DIGEST]),
        ] {
            assert!(!known.covers(&other), "{other:?}");
        }
    }
}
