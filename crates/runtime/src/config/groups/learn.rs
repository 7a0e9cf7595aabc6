//! Reads `learn` and its options. Pure.

use std::collections::BTreeSet;

use crate::config::loader::document::Fields;
use crate::config::loader::report::ErrorList;
use crate::config::syntax::rule::{Rule, Switch};
use crate::config::syntax::value::RawValue;
use gcache_core::topology::model::rules::is_group_name;
use gcache_sql::Learning;
use gcache_sql::learning::MAX_ENTRIES;
use gcache_types::sql_names::TableName;

/// The rule for an array of names.
struct Names {
    min: usize,
    expects: &'static str,
    parse: fn(&str) -> Option<String>,
}

const TABLES: Names = Names {
    min: 1,
    expects: "tables, each as TABLE or SCHEMA.TABLE, without wildcards",
    parse: |text| Some(TableName::parse(text)?.to_string()),
};

const STATEMENTS: Names = Names {
    min: 0,
    expects: "names of statements, as `gcache group report` prints them",
    parse: |text| is_group_name(text).then(|| text.to_owned()),
};

impl Rule for Names {
    type Out = BTreeSet<String>;

    fn read(&self, raw: &RawValue) -> Option<Self::Out> {
        match raw {
            RawValue::Texts(texts) if (self.min..=MAX_ENTRIES).contains(&texts.len()) => {
                texts.iter().map(|it| (self.parse)(it)).collect()
            }
            _ => None,
        }
    }

    fn expects(&self) -> String {
        format!("an array of {} to {MAX_ENTRIES} {}", self.min, self.expects)
    }

    fn show(&self, value: &Self::Out) -> String {
        format!("{:?}", Vec::from_iter(value))
    }
}

/// Returns `Some(None)` for a group without `learn`, and `None` after reporting an error.
pub(super) fn read_learning(
    group: &mut Fields<'_, '_>,
    errors: &mut ErrorList,
) -> Option<Option<Learning>> {
    let tables = group.maybe("learn", &TABLES, errors);
    if !group.has("learn") {
        for field in ["learn_secrets", "learn_exclude"] {
            group.reject(
                field,
                "is set in a group without learn",
                "remove the field",
                errors,
            );
        }
        return Some(None);
    }
    let includes_secrets = group.optional("learn_secrets", &Switch, false, errors);
    let excluded = group.optional("learn_exclude", &STATEMENTS, BTreeSet::new(), errors);
    Some(Some(Learning {
        tables: tables??,
        includes_secrets: includes_secrets?,
        excluded: excluded?,
    }))
}

#[cfg(test)]
mod tests {
    use crate::config::{SourceFile, parse_groups};

    fn parse(fields: &str) -> Result<String, String> {
        let text = format!(
            "[groups.a]\nttl = '1h'\nfollow = true\n{}",
            fields.replace("DIGEST", &"0".repeat(64))
        );
        let groups = parse_groups(SourceFile {
            name: "file",
            text: &text,
        })
        .map_err(|error| error.to_string())?;
        let statements = groups[0].1.statements().unwrap();
        let learning = statements.learning().unwrap();
        Ok(format!(
            "{:?} {} {}",
            learning.tables,
            learning.excluded.len(),
            statements.texts().len()
        ))
    }

    #[test]
    fn a_group_learns_with_or_without_listed_statements() {
        let fields = "token_sha256 = 'DIGEST'\nlearn = ['b', '\"a\"', 'a']\n";
        assert_eq!(
            parse(&format!("{fields}learn_exclude = []")).unwrap(),
            r#"{"a", "b"} 0 0"#
        );
        let both = format!("{fields}learn_exclude = ['x']\n[groups.a.statements]\ns = 'SELECT 1'");
        assert_eq!(parse(&both).unwrap(), r#"{"a", "b"} 1 1"#);
    }

    #[test]
    fn an_invalid_option_is_named() {
        for (fields, words) in [
            ("learn = ['a']", "groups.a has no token_sha256"),
            (
                "token_sha256 = 'DIGEST'\nlearn = []",
                "an array of 1 to 2048 tables",
            ),
            (
                "token_sha256 = 'DIGEST'\nlearn = ['public.*']",
                "without wildcards",
            ),
            (
                "token_sha256 = 'DIGEST'\nlearn = ['a']\ntable = 'a'",
                "groups.a.table conflicts",
            ),
            (
                "learn_secrets = true\nstatements = { s = 'SELECT 1' }",
                "learn_secrets is set in a group without learn",
            ),
        ] {
            let error = parse(fields).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
