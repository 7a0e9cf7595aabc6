//! The `follow` field of a group and its options. Pure.

use super::query::MAPPING;
use super::{KEY_COLUMNS, TABLE};
use crate::config::loader::document::Fields;
use crate::config::loader::report::ErrorList;
use crate::config::syntax::rule::{DurationRange, Rule, Switch, Text};
use crate::config::syntax::value::RawValue;
use gcache_core::topology::model::follow::{
    Consistency, Follow, FollowAction, FollowedTable, MAX_FOLLOWED_TABLES, MAX_STALENESS,
    MIN_STALENESS, OnBehind, OnChange,
};
use gcache_core::topology::model::group::GroupSource;

/// The fields that need `follow`.
const OPTIONS: [&str; 4] = ["max_staleness", "on_behind", "consistency", "on_change"];

const EXAMPLE: &str = "[{ table = \"orders\", columns = [\"id\"] }]";

const STALENESS: DurationRange = DurationRange {
    min: MIN_STALENESS,
    max: MAX_STALENESS,
};

const ON_BEHIND: Text<OnBehind> = Text {
    expects: "\"serve\" or \"origin\"",
    read: OnBehind::from_name,
    write: |choice| choice.name().to_owned(),
};

const CONSISTENCY: Text<Consistency> = Text {
    expects: "\"bounded\" or \"strict\"",
    read: Consistency::from_name,
    write: |choice| choice.name().to_owned(),
};

const ON_CHANGE: Text<OnChange> = Text {
    expects: "\"drop\" or \"refresh\"",
    read: OnChange::from_name,
    write: |choice| choice.name().to_owned(),
};

/// The rule for a `follow` that is not a list of tables.
struct Enabled;

impl Rule for Enabled {
    type Out = bool;

    fn read(&self, raw: &RawValue) -> Option<bool> {
        Switch.read(raw)
    }

    fn expects(&self) -> String {
        format!("true, false, or a list of tables such as {EXAMPLE}")
    }

    fn show(&self, value: &bool) -> String {
        value.to_string()
    }
}

/// Reads a group's `follow` and its options. `source` is `None` if the group's source is invalid. Returns `Some(None)`
/// if the group has no `follow`, and `None` on an error.
pub(super) fn read_follow(
    fields: &mut Fields<'_, '_>,
    source: Option<&GroupSource>,
    errors: &mut ErrorList,
) -> Option<Option<Follow>> {
    let tables = if let Some(entries) = fields.entries("follow") {
        read_tables(fields, entries, source, errors)
    } else {
        match fields.optional("follow", &Enabled, false, errors) {
            Some(false) => {
                for option in OPTIONS {
                    let remedy = "add follow = true, or remove the field";
                    fields.reject(option, "is set without follow", remedy, errors);
                }
                return Some(None);
            }
            Some(true) if matches!(source, Some(GroupSource::Query { .. })) => {
                let remedy =
                    format!("list the tables that the query reads, as in follow = {EXAMPLE}");
                fields.reject("follow", "is true in a query group", &remedy, errors);
                None
            }
            Some(true) => Some(Vec::new()),
            None => None,
        }
    };
    let default = Follow::default();
    let staleness = fields.optional("max_staleness", &STALENESS, default.max_staleness, errors);
    let on_behind = fields.optional("on_behind", &ON_BEHIND, OnBehind::Origin, errors);
    let consistency = fields.optional("consistency", &CONSISTENCY, default.consistency, errors);
    let on_change = fields.optional("on_change", &ON_CHANGE, default.on_change, errors);
    Some(Some(Follow {
        tables: tables?,
        max_staleness: staleness?,
        on_behind: on_behind?,
        consistency: consistency?,
        on_change: on_change?,
    }))
}

/// Reads a `follow` list. It is sorted, so that reordering it does not reset the group.
fn read_tables(
    group: &mut Fields<'_, '_>,
    entries: Vec<Fields<'_, '_>>,
    source: Option<&GroupSource>,
    errors: &mut ErrorList,
) -> Option<Vec<FollowedTable>> {
    if !(1..=MAX_FOLLOWED_TABLES).contains(&entries.len()) {
        let problem = format!("has {} entries", entries.len());
        let remedy = format!("expected 1 to {MAX_FOLLOWED_TABLES}, as in {EXAMPLE}");
        group.reject("follow", &problem, &remedy, errors);
        return None;
    }
    let mut tables: Vec<FollowedTable> = Vec::new();
    let count = entries.len();
    for mut entry in entries {
        let table = entry.required("table", &TABLE, errors);
        let action = read_action(&mut entry, source, errors);
        if let (Some(table), Some(action)) = (table, action) {
            let is_exclusive = |action: &FollowAction| action.columns().is_empty();
            let conflicts = |other: &FollowedTable| {
                other.table == table
                    && (other.action == action
                        || is_exclusive(&action)
                        || is_exclusive(&other.action))
            };
            if tables.iter().any(conflicts) {
                let remedy = "a table can have several entries only with different columns or keys";
                entry.reject("table", "is already listed", remedy, errors);
            } else {
                tables.push(FollowedTable { table, action });
            }
        }
        entry.finish(errors);
    }
    if tables.len() < count {
        return None;
    }
    if tables
        .iter()
        .all(|entry| entry.action == FollowAction::Ignore)
    {
        let remedy = "follow at least one table, or remove follow";
        group.reject("follow", "ignores every table", remedy, errors);
        return None;
    }
    tables.sort();
    Some(tables)
}

fn read_action(
    entry: &mut Fields<'_, '_>,
    source: Option<&GroupSource>,
    errors: &mut ErrorList,
) -> Option<FollowAction> {
    const ONE_ACTION: &str = "expected exactly one of columns, reset = true and ignore = true";
    let reset = entry.optional("reset", &Switch, false, errors);
    let ignore = entry.optional("ignore", &Switch, false, errors);
    let columns = entry.maybe("columns", &KEY_COLUMNS, errors);
    let query = entry.maybe("keys", &MAPPING, errors);
    match (columns?, query?, reset?, ignore?) {
        (None, None, true, false) => return Some(FollowAction::Reset),
        (None, None, false, true) => return Some(FollowAction::Ignore),
        (Some(columns), None, false, false) => {
            let parts = source?.key_parts();
            if columns.len() == parts {
                return Some(FollowAction::Keys { columns });
            }
            let remedy = format!(
                "expected {parts}: one column for each part of the group's key, or one column and a keys query"
            );
            let problem = format!("has a length of {}", columns.len());
            entry.reject("columns", &problem, &remedy, errors);
        }
        (Some(columns), Some(query), false, false) => {
            if columns.len() == 1 {
                return Some(FollowAction::Mapping { columns, query });
            }
            let remedy = "expected one column, whose changed values the keys query receives as $1";
            let problem = format!("has a length of {}", columns.len());
            entry.reject("columns", &problem, remedy, errors);
        }
        (None, Some(_), false, false) => {
            let remedy = "expected the column whose changed values the keys query receives as $1";
            entry.report_missing("columns", remedy, errors);
        }
        (None, None, false, false) => {
            entry.report_missing("columns, reset or ignore", ONE_ACTION, errors)
        }
        (_, _, true, _) => entry.reject_conflict("reset", ONE_ACTION, errors),
        (_, _, false, true) => entry.reject_conflict("ignore", ONE_ACTION, errors),
    }
    None
}

/// Reads `near_cache`, which a strict group cannot set.
pub(super) fn read_near_cache(
    fields: &mut Fields<'_, '_>,
    follow: Option<&Follow>,
    errors: &mut ErrorList,
) -> Option<bool> {
    let is_enabled = fields.optional("near_cache", &Switch, false, errors)?;
    if is_enabled && follow.is_some_and(|follow| follow.consistency == Consistency::Strict) {
        let remedy = "strict reads cannot use the near cache: remove near_cache, or set consistency = \"bounded\"";
        fields.reject("near_cache", "is true in a strict group", remedy, errors);
        return None;
    }
    Some(is_enabled)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::{SourceFile, parse_groups};
    use gcache_core::topology::model::group::GroupDefinition;
    use gcache_core::topology::model::rules::invalid_field;

    const TABLE_GROUP: &str = "table = 't'\nkey_column = 'k'\nvalue = 'row'";
    const QUERY_GROUP: &str = "query = 'SELECT k, v FROM t WHERE k = ANY($1)'";

    fn read(source: &str, options: &str) -> Result<GroupDefinition, String> {
        let text = &format!("[groups.g]\nttl = '1m'\n{source}\n{options}\n");
        let groups = parse_groups(SourceFile {
            name: "g.toml",
            text,
        });
        let definition = groups.map_err(|error| error.to_string())?.remove(0).1;
        assert_eq!(invalid_field(&definition), None, "{options}");
        Ok(definition)
    }

    #[test]
    fn follow_has_defaults_and_changes_no_other_field() {
        let plain = read(TABLE_GROUP, "").unwrap();
        assert_eq!(read(TABLE_GROUP, "follow = false").unwrap(), plain);
        let followed = read(TABLE_GROUP, "follow = true").unwrap();
        let expected = Follow {
            on_behind: OnBehind::Origin,
            ..Follow::default()
        };
        assert_eq!(followed.follow, Some(expected));
        assert_eq!(followed.content_type.as_str(), "application/json");
        assert_eq!(followed.max_value_bytes, 1 << 20);
        assert_eq!(followed.with_follow(None), plain);
    }

    #[test]
    fn a_list_is_read_in_any_order_and_syntax() {
        let options = "max_staleness = '1.5s'\non_behind = 'serve'\nconsistency = 'strict'\non_change = 'refresh'";
        let mut entries = [
            "table = 'a'; columns = ['from_id']",
            "table = 'a'; columns = ['to_id']",
            "table = 'b'; columns = ['id']; keys = 'SELECT k FROM a WHERE b = ANY($1)'",
            "table = 's.\"c;d\"'; reset = true",
            "table = 'z'; ignore = true; reset = false",
        ];
        let inline = entries.map(|entry| format!("{{ {} }}", entry.replace("; ", ", ")));
        let inline = format!("{options}\nfollow = [{}]", inline.join(", "));
        let definition = read(QUERY_GROUP, &inline).unwrap();
        entries.reverse();
        let headed =
            entries.map(|entry| format!("[[groups.g.follow]]\n{}\n", entry.replace("; ", "\n")));
        let headed = format!("{options}\n{}", headed.concat());
        assert_eq!(read(QUERY_GROUP, &headed).unwrap(), definition);

        let follow = definition.follow.as_ref().unwrap();
        let kinds: Vec<_> = follow
            .tables
            .iter()
            .map(|entry| entry.action.kind())
            .collect();
        assert_eq!(kinds, ["keys", "keys", "mapping", "reset", "ignore"]);
        assert_eq!(follow.tables[3].table, "s.\"c;d\"");
        assert_eq!(follow.max_staleness, Duration::from_millis(1_500));
        assert_eq!(follow.on_behind, OnBehind::Serve);
        assert_eq!(follow.consistency, Consistency::Strict);
        assert_eq!(follow.on_change, OnChange::Refresh);
    }

    #[test]
    fn each_error_is_reported() {
        let many = format!("follow = [{}]", "{ table = 't', reset = true },".repeat(65));
        for (options, expected) in [
            ("follow = true", "list the tables that the query reads"),
            ("follow = 'yes'", "true, false, or a list of tables"),
            ("follow = ['t']", "true, false, or a list of tables"),
            (
                "follow = { table = 't' }",
                "true, false, or a list of tables",
            ),
            ("follow = []", "has 0 entries"),
            (many.as_str(), "has 65 entries"),
            (
                "consistency = 'strict'",
                "consistency is set without follow",
            ),
            ("folow = true", "unknown field \"folow\""),
        ] {
            let error = read(QUERY_GROUP, options).unwrap_err();
            assert!(error.contains(expected), "{options}: {error}");
        }
        for (entry, expected) in [
            ("", "follow[0] has no columns, reset or ignore"),
            (", ignore = true", "ignores every table"),
            (", columns = ['a', 'b']", "one column for each part"),
            (", columns = []", "distinct column names"),
            (", column = 'a'", "unknown field \"column\""),
            (", columns = ['a'], reset = true", "exactly one of"),
            (", reset = true, ignore = true", "exactly one of"),
            (", keys = 'SELECT $1'", "has no columns"),
            (", columns = ['a'], keys = 'SELECT 1'", "does not use $1"),
            (
                ", columns = ['a', 'b'], keys = 'SELECT $1'",
                "expected one column",
            ),
            (
                ", reset = true }, { table = 't', columns = ['a']",
                "follow[1].table is already listed",
            ),
        ] {
            let error =
                read(QUERY_GROUP, &format!("follow = [{{ table = 't'{entry} }}]")).unwrap_err();
            assert!(error.contains(expected), "{entry}: {error}");
        }
        for option in [
            "max_staleness = '999ms'",
            "max_staleness = '61m'",
            "on_behind = 'refuse'",
        ] {
            let error = read(TABLE_GROUP, &format!("follow = true\n{option}")).unwrap_err();
            assert!(error.contains("expected"), "{option}: {error}");
        }
    }
}
