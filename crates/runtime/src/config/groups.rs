//! The groups file: every cache group with its origin statement and its freshness rules.
//!
//! ```toml
//! [groups.scores]
//! table = "public.scores"
//! key_column = "name"
//! value_column = "score"
//! ttl = "60s"
//! ```
//!
//! Pure: the origin checks whether the table exists. Called by `cli` and the roles.

mod follow;
mod learn;
mod query;
mod statements;

use std::time::Duration;

use toml::de::DeValue;

use self::follow::{read_follow, read_near_cache};
use self::query::QUERY;
use self::statements::read_statements;
pub use self::statements::statement_text;
use super::ConfigError;
use super::loader::document::{Document, Fields, MAX_GROUPS_BYTES, describe};
use super::loader::location::SourceFile;
use super::loader::report::ErrorList;
use super::syntax::rule::{Choice, Count, DurationRange, FloatRange, Rule, Size, Text};
use super::syntax::value::{ByteSize, RawValue};
use crate::config::redact::quote;
use gcache_core::topology::model::group::{
    Admission, DEFAULT_NEGATIVE_TTL, GroupDefinition, GroupSource, GroupValue, MAX_COPIES,
    MIN_MEMORY_SHARE, OnIsolated, OnOversize, OnPrimaryDown,
};
use gcache_core::topology::model::rules::{
    MAX_COLUMNS, MAX_ERROR_TTL, MAX_GROUPS, MAX_TTL, MAX_TTL_JITTER, MAX_VALUE_BYTES,
    MIN_ERROR_TTL, MIN_TTL, are_distinct, is_content_type, is_group_name, needs_extended_syntax,
};
use gcache_types::keys::{KeyType, MAX_KEY_COLUMNS};
use gcache_types::sql_names::{TableName, parse_column, spelling};

const GROUP_NAME: &str = "1 to 64 characters (a-z, 0-9, \"_\" and \"-\"), starting with a letter";

const TTL: DurationRange = DurationRange {
    min: MIN_TTL,
    max: MAX_TTL,
};
const WINDOW: DurationRange = DurationRange {
    min: Duration::ZERO,
    max: MAX_TTL,
};
const ERROR_TTL: DurationRange = DurationRange {
    min: MIN_ERROR_TTL,
    max: MAX_ERROR_TTL,
};
const TTL_JITTER: FloatRange = FloatRange {
    min: 0.0,
    max: MAX_TTL_JITTER,
};
const MEMORY_SHARE: FloatRange = FloatRange {
    min: MIN_MEMORY_SHARE,
    max: 1.0,
};
const MAX_VALUE: Size = Size {
    min: ByteSize(1),
    max: ByteSize(MAX_VALUE_BYTES),
};

const IDENTIFIER: Text<String> = Text {
    expects: "a column name of 1 to 63 bytes; put a name with punctuation in double quotes, as in '\"cost (net)\"'",
    read: parse_column,
    write: |name| spelling(name),
};

/// A list of at most `max` different columns.
struct Columns {
    max: usize,
}

const KEY_COLUMNS: Columns = Columns {
    max: MAX_KEY_COLUMNS,
};
const COLUMNS: Columns = Columns { max: MAX_COLUMNS };

impl Rule for Columns {
    type Out = Vec<String>;

    fn read(&self, raw: &RawValue) -> Option<Vec<String>> {
        let RawValue::Texts(names) = raw else {
            return None;
        };
        let names = names.iter().map(|name| parse_column(name));
        let names: Vec<String> = names.collect::<Option<_>>()?;
        are_distinct(&names, self.max).then_some(names)
    }

    fn expects(&self) -> String {
        format!("an array of 1 to {} distinct column names", self.max)
    }

    fn syntax_hint(&self, raw: &RawValue) -> Option<&'static str> {
        let RawValue::Texts(names) = raw else {
            return None;
        };
        let is_malformed = names.iter().any(|name| parse_column(name).is_none());
        is_malformed.then_some(IDENTIFIER.expects)
    }

    fn show(&self, value: &Vec<String>) -> String {
        format!("{value:?}")
    }
}

/// The rule for `uuid_columns`: a subset of the given key columns, parsed into a bit mask.
struct UuidColumns<'a>(&'a [String]);

impl Rule for UuidColumns<'_> {
    type Out = u8;

    fn read(&self, raw: &RawValue) -> Option<u8> {
        KEY_COLUMNS.read(raw)?.iter().try_fold(0, |bits, name| {
            let position = self.0.iter().position(|key| key == name)?;
            Some(bits | (1 << position))
        })
    }

    fn expects(&self) -> String {
        "an array of distinct names from key_columns".to_owned()
    }

    fn show(&self, value: &u8) -> String {
        value.to_string()
    }
}

const VALUE: Text<GroupValue> = Text {
    expects: "\"row\" for the whole row as JSON (use value_column for a single column)",
    read: |text| (text == "row").then_some(GroupValue::Row),
    write: |_| "row".to_owned(),
};

const TABLE: Text<String> = Text {
    expects: "TABLE or SCHEMA.TABLE, each name of 1 to 63 bytes; put a name with punctuation in double quotes, as in \
              'public.\"orders.2024\"'",
    read: |text| TableName::parse(text).map(|name| name.to_string()),
    write: String::clone,
};

const KEY_TYPE: Choice<KeyType> = Choice(&KeyType::ALL);

const ON_ISOLATED: Choice<OnIsolated> = Choice(&OnIsolated::ALL);

const ON_OVERSIZE: Choice<OnOversize> = Choice(&OnOversize::ALL);

const ON_PRIMARY_DOWN: Choice<OnPrimaryDown> = Choice(&OnPrimaryDown::ALL);

const ADMISSION: Choice<Admission> = Choice(&Admission::ALL);

const COPIES: Count<u8> = Count {
    min: 1,
    max: MAX_COPIES,
};

const CONTENT_TYPE: Text<String> = Text {
    expects: "a media type such as \"application/json\"",
    read: |text| is_content_type(text).then(|| text.to_owned()),
    write: String::clone,
};

/// Reads a groups file, sorted by name.
///
/// # Errors
///
/// Returns all errors in the file. A file that defines no group is an error.
pub fn parse_groups(file: SourceFile<'_>) -> Result<Vec<(String, GroupDefinition)>, ConfigError> {
    let mut errors = ErrorList::default();
    let mut groups = Vec::new();
    if let Some(document) = Document::parse(file, MAX_GROUPS_BYTES, &mut errors) {
        groups = read_document(&document, &mut errors);
        groups.sort_by(|(a, _), (b, _)| a.cmp(b));
    }
    errors.into_result(groups)
}

/// Reads all valid groups.
fn read_document(
    document: &Document<'_>,
    errors: &mut ErrorList,
) -> Vec<(String, GroupDefinition)> {
    document.reject_other_keys("groups", "expected [groups.NAME]", errors);
    let Some(value) = document.root.get("groups") else {
        let problem = "no groups are defined".to_owned();
        errors.push(
            document.file_location(),
            problem,
            "expected at least one [groups.NAME]",
        );
        return Vec::new();
    };
    let DeValue::Table(table) = value.get_ref() else {
        let problem = format!("groups is {}", describe(value.get_ref()));
        let location = document.location(value.span().start);
        errors.push(location, problem, "expected [groups.NAME]");
        return Vec::new();
    };
    if table.len() > MAX_GROUPS {
        let problem = format!("{} groups are defined", table.len());
        errors.push(
            document.file_location(),
            problem,
            format!("expected at most {MAX_GROUPS}"),
        );
    }
    let mut groups = Vec::new();
    for (name, value) in table.iter().take(MAX_GROUPS) {
        let start = name.span().start;
        let name = name.get_ref();
        let mut display_name = name.to_string();
        if !is_group_name(name) {
            display_name = quote(name);
            let problem = format!("the group name is {display_name}");
            errors.push(
                document.location(start),
                problem,
                format!("expected {GROUP_NAME}"),
            );
        }
        let DeValue::Table(table) = value.get_ref() else {
            let problem = format!("groups.{display_name} is {}", describe(value.get_ref()));
            errors.push(document.location(start), problem, "expected [groups.NAME]");
            continue;
        };
        let fields = Fields::new(document, table, format!("groups.{display_name}"), start);
        groups.extend(read_group(fields, errors).map(|definition| (name.to_string(), definition)));
    }
    groups
}

/// Reads one group; `None` if it is invalid.
fn read_group(mut fields: Fields<'_, '_>, errors: &mut ErrorList) -> Option<GroupDefinition> {
    let source = read_source(&mut fields, errors);
    let uuid_columns = read_uuid_columns(&mut fields, source.as_ref(), errors);
    let is_json = matches!(
        &source,
        Some(GroupSource::Table { value, .. }) if !matches!(value, GroupValue::Column(_))
    );
    let default_type = if is_json || statements::is_statement_group(&fields) {
        "application/json"
    } else {
        "application/octet-stream"
    };
    let default_type = default_type.to_owned();
    let content_type = fields.optional("content_type", &CONTENT_TYPE, default_type, errors);
    let ttl = fields.required("ttl", &TTL, errors);
    let ttl_jitter = fields.optional("ttl_jitter", &TTL_JITTER, 0.1, errors);
    let stale = fields.optional("stale", &WINDOW, Duration::ZERO, errors);
    let stale_if_error = fields.optional("stale_if_error", &WINDOW, Duration::ZERO, errors);
    let negative_ttl = fields.optional("negative_ttl", &WINDOW, DEFAULT_NEGATIVE_TTL, errors);
    let half_second = Duration::from_millis(500);
    let error_ttl = fields.optional("error_ttl", &ERROR_TTL, half_second, errors);
    let one_mib = ByteSize::mib(1);
    let max_value_bytes = fields.optional("max_value_bytes", &MAX_VALUE, one_mib, errors);
    let on_oversize = fields.optional("on_oversize", &ON_OVERSIZE, OnOversize::Serve, errors);
    let serve = OnIsolated::Serve;
    let on_isolated = fields.optional("on_isolated", &ON_ISOLATED, serve, errors);
    let copies = fields.optional("copies", &COPIES, 1, errors);
    let max_age = fields.optional("max_age", &WINDOW, Duration::ZERO, errors);
    let auto = Admission::Auto;
    let admission = fields.optional("admission", &ADMISSION, auto, errors);
    let memory_share = fields.optional("memory_share", &MEMORY_SHARE, 1.0, errors);
    let fail = OnPrimaryDown::Fail;
    let on_primary_down = fields.optional("on_primary_down", &ON_PRIMARY_DOWN, fail, errors);
    let follow = read_follow(&mut fields, source.as_ref(), errors);
    statements::check_options(&mut fields, follow.as_ref(), on_primary_down, errors);
    let near_cache = read_near_cache(
        &mut fields,
        follow.as_ref().and_then(Option::as_ref),
        errors,
    );
    let tokens = statements::read_tokens(&mut fields, errors);
    fields.finish(errors);
    let source = source?;
    Some(GroupDefinition {
        has_extended_syntax: needs_extended_syntax(&source),
        source,
        content_type: content_type?,
        ttl: ttl?,
        ttl_jitter: ttl_jitter?,
        stale: stale?,
        stale_if_error: stale_if_error?,
        negative_ttl: negative_ttl?,
        error_ttl: error_ttl?,
        max_value_bytes: max_value_bytes?.0,
        on_oversize: on_oversize?,
        on_primary_down: on_primary_down?,
        on_isolated: on_isolated?,
        copies: copies?,
        max_age: max_age?,
        admission: admission?,
        memory_share: memory_share?,
        follow: follow?,
        near_cache: near_cache?,
        tokens: tokens?,
        uuid_columns: uuid_columns?,
    })
}

/// Reads a group's source: a table with key and value columns, a query, or statements.
fn read_source(fields: &mut Fields<'_, '_>, errors: &mut ErrorList) -> Option<GroupSource> {
    if statements::is_statement_group(fields) {
        for field in TABLE_FIELDS.into_iter().chain(["query", "key_type"]) {
            fields.reject_conflict(
                field,
                "a group with statements has no table or query",
                errors,
            );
        }
        return read_statements(fields, errors);
    }
    fields.declare("statements");
    learn::read_learning(fields, errors);
    let key_type = fields.maybe("key_type", &KEY_TYPE, errors);
    if fields.has("query") {
        let statement = fields.required("query", &QUERY, errors);
        for field in TABLE_FIELDS {
            fields.reject_conflict(field, "expected a query or a table, not both", errors);
        }
        return Some(GroupSource::Query {
            statement: statement?,
            key_type: key_type?.unwrap_or(KeyType::Text),
        });
    }
    if !TABLE_FIELDS.iter().any(|field| fields.has(field)) {
        let remedy = "expected table, key_column and value_column, or a query";
        fields.report_missing("table or query", remedy, errors);
        TABLE_FIELDS
            .into_iter()
            .for_each(|field| fields.declare(field));
        fields.declare("query");
        return None;
    }
    let table = fields.required("table", &TABLE, errors);
    let key_columns = if fields.has("key_columns") {
        let remedy = "expected key_column or key_columns, not both";
        fields.reject_conflict("key_column", remedy, errors);
        let columns = fields.required("key_columns", &KEY_COLUMNS, errors);
        if columns.as_ref().is_some_and(|columns| columns.len() > 1) {
            let remedy = "each column of a composite key has its own type";
            fields.reject_conflict("key_type", remedy, errors);
        }
        columns
    } else {
        fields.declare("key_columns");
        let column = fields.required("key_column", &IDENTIFIER, errors);
        column.map(|column| vec![column])
    };
    let value = read_value(fields, errors);
    fields.declare("query");
    Some(GroupSource::Table {
        table: table?,
        key_columns: key_columns?,
        value: value?,
        key_type: key_type?,
    })
}

/// Reads which parts of a composite key are UUIDs. `source` is `None` if it is invalid.
fn read_uuid_columns(
    fields: &mut Fields<'_, '_>,
    source: Option<&GroupSource>,
    errors: &mut ErrorList,
) -> Option<u8> {
    match source {
        Some(GroupSource::Table { key_columns, .. }) if key_columns.len() > 1 => {
            return fields.optional("uuid_columns", &UuidColumns(key_columns), 0, errors);
        }
        Some(_) => {
            let remedy = "it applies to composite keys; for a single key, use key_type = \"uuid\"";
            fields.reject_conflict("uuid_columns", remedy, errors);
        }
        None => fields.declare("uuid_columns"),
    }
    Some(0)
}

/// Reads which columns of a table make up the value.
fn read_value(fields: &mut Fields<'_, '_>, errors: &mut ErrorList) -> Option<GroupValue> {
    if fields.has("columns") {
        let remedy = "expected value_column or columns, not both";
        fields.reject_conflict("value_column", remedy, errors);
        let row = fields.maybe("value", &VALUE, errors);
        let columns = fields.required("columns", &COLUMNS, errors);
        return row.and(columns).map(GroupValue::Columns);
    }
    fields.declare("columns");
    if fields.has("value") {
        let remedy = "expected value_column or value, not both";
        fields.reject_conflict("value_column", remedy, errors);
        return fields.required("value", &VALUE, errors);
    }
    fields.declare("value");
    let column = fields.required("value_column", &IDENTIFIER, errors);
    column.map(GroupValue::Column)
}

/// The fields that define a table source.
const TABLE_FIELDS: [&str; 6] = [
    "table",
    "key_column",
    "key_columns",
    "value_column",
    "value",
    "columns",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<(String, GroupDefinition)>, ConfigError> {
        parse_groups(SourceFile {
            name: "groups.toml",
            text,
        })
    }

    #[test]
    fn a_group_of_required_fields_gets_the_documented_defaults() {
        let groups = read(
            "[groups.zebra]\ntable=\"public.t\"\nkey_column=\"k\"\nvalue_column=\"v\"\nttl=\"60s\"\n\
             [groups.ant]\ntable=\"t\"\nkey_column=\"k\"\nvalue_column=\"v\"\nttl=\"1500ms\"\n",
        )
        .unwrap();
        assert_eq!(groups[0].0, "ant", "sorted by name");
        assert_eq!(groups[0].1.ttl, Duration::from_millis(1500));
        let expected = GroupDefinition {
            source: GroupSource::table("public.t", "k", "v"),
            content_type: "application/octet-stream".to_owned(),
            ttl: Duration::from_mins(1),
            ttl_jitter: 0.1,
            stale: Duration::ZERO,
            stale_if_error: Duration::ZERO,
            negative_ttl: Duration::from_secs(5),
            error_ttl: Duration::from_millis(500),
            max_value_bytes: 1 << 20,
            on_isolated: OnIsolated::Serve,
            copies: 1,
            max_age: Duration::ZERO,
            admission: Default::default(),
            on_oversize: OnOversize::Serve,
            on_primary_down: OnPrimaryDown::Fail,
            follow: None,
            near_cache: false,
            memory_share: 1.0,
            tokens: Vec::new(),
            uuid_columns: 0,
            has_extended_syntax: false,
        };
        assert_eq!(groups[1], ("zebra".to_owned(), expected));
    }

    #[test]
    fn only_sources_that_older_nodes_refuse_need_version_11() {
        for (source, is_extended) in [
            (r#"table='"Camel"', key_column='"Id"', value='row'"#, false),
            ("query='SELECT $1; -- costs $5'", false),
            ("query='SELECT $1 -- costs $5'", true),
            ("table='Order Items', key_column='k', value='row'", true),
            ("table='t', key_columns=['k', 'größe'], value='row'", true),
            ("table='t', key_column='k', value_column='a.b'", true),
            ("table='t', key_column='k', columns=['k']", true),
        ] {
            let groups = read(&format!("groups.a = {{ ttl='1s', {source} }}")).unwrap();
            let definition = &groups[0].1;
            assert_eq!(definition.has_extended_syntax, is_extended, "{source}");
            assert_eq!(
                gcache_core::topology::model::rules::invalid_field(definition),
                None
            );
        }
    }

    #[test]
    fn near_cache_changes_no_other_field_and_is_refused_for_strict_groups() {
        let group = |options: &str| {
            let text =
                format!("[groups.a]\ntable='t'\nkey_column='k'\nvalue='row'\nttl='1s'\n{options}");
            read(&text).map(|mut groups| groups.remove(0).1)
        };
        for options in [
            "",
            "follow=true\non_oversize='refuse'\nmax_value_bytes='64MiB'",
        ] {
            let plain = group(options).unwrap();
            assert!(!plain.near_cache);
            assert_eq!(
                group(&format!("near_cache=false\n{options}")).unwrap(),
                plain
            );
            let enabled = group(&format!("near_cache=true\n{options}")).unwrap();
            assert!(enabled.near_cache);
            assert_eq!(enabled.max_value_bytes, plain.max_value_bytes);
            assert_eq!(enabled.with_near_cache(false), plain);
        }
        let strict = "follow=true\nconsistency='strict'";
        group(&format!("near_cache=false\n{strict}")).unwrap();
        for (option, expected) in [
            (
                "near_cache=true",
                "groups.a.near_cache is true in a strict group",
            ),
            ("near_cache='500ms'", "expected true or false"),
            ("nearcache=true", "unknown field \"nearcache\""),
        ] {
            let error = group(&format!("{option}\n{strict}"))
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{option}: {error}");
        }
    }

    #[test]
    fn a_column_list_selects_a_json_object() {
        let group = "[groups.a]\ntable='t'\nkey_column='k'\nttl='1s'\ncolumns=['v', '\"a,b\"']\n";
        let groups = read(group).unwrap();
        assert_eq!(read(&format!("{group}value='row'")).unwrap(), groups);
        let GroupSource::Table { value, .. } = &groups[0].1.source else {
            panic!("not a table");
        };
        assert_eq!(*value, GroupValue::Columns(vec!["v".into(), "a,b".into()]));
        assert_eq!(groups[0].1.content_type, "application/json");
    }

    #[test]
    fn a_query_defaults_to_text() {
        let source = |extra: &str| {
            let text = format!("[groups.a]\nquery=\"SELECT $1\"\nttl=\"1s\"\n{extra}\n");
            read(&text).map(|groups| groups[0].1.source.clone())
        };
        let query = |key_type| GroupSource::Query {
            statement: "SELECT $1".to_owned(),
            key_type,
        };
        assert_eq!(source(""), Ok(query(KeyType::Text)));
        assert_eq!(source("key_type=\"uuid\""), Ok(query(KeyType::Uuid)));
        let error = source("table=\"t\"").unwrap_err().to_string();
        assert!(error.contains("a query or a table, not both"), "{error}");
    }

    #[test]
    fn a_table_may_have_several_key_columns_and_its_rows_as_values() {
        let group = |fields: &str| {
            let text = format!("[groups.a]\ntable=\"t\"\nttl=\"1s\"\n{fields}\n");
            read(&text).map(|mut groups| groups.remove(0).1)
        };
        let rows = group("key_columns=[\"tenant\", \"id\"]\nvalue=\"row\"").unwrap();
        let expected = GroupSource::Table {
            table: "t".to_owned(),
            key_columns: vec!["tenant".to_owned(), "id".to_owned()],
            value: GroupValue::Row,
            key_type: None,
        };
        assert_eq!(
            (rows.source, rows.content_type.as_str()),
            (expected, "application/json")
        );
        for (fields, fragment) in [
            ("key_columns=[]\nvalue=\"row\"", "an empty array"),
            (
                "key_columns=[\"a\", \"a\"]\nvalue=\"row\"",
                "distinct column names",
            ),
            ("key_columns=\"a, b\"\nvalue=\"row\"", "an array of 1 to 8"),
            (
                "key_columns=[\"a\"]\nkey_column=\"a\"\nvalue=\"row\"",
                "not both",
            ),
            (
                "key_column=\"a\"\nvalue=\"row\"\nvalue_column=\"v\"",
                "not both",
            ),
            (
                "key_column='a'\nuuid_columns=['a']\nvalue='row'",
                "use key_type",
            ),
            (
                "key_columns=['a', 'b']\nuuid_columns=['c']\nvalue='row'",
                "names from key_columns",
            ),
            ("key_column='a'\ncolumns=[]", "an empty array"),
            (
                "key_column='a'\ncolumns=['b', '\"b\"']",
                "distinct column names",
            ),
            (
                "key_column='a'\ncolumns=['b']\nvalue_column='b'",
                "not both",
            ),
            ("key_column=\"a\"\nvalue=\"v\"", "the whole row as JSON"),
            (
                "key_columns=[\"a\", \"b\"]\nvalue=\"row\"\nkey_type=\"text\"",
                "its own type",
            ),
        ] {
            let message = group(fields).unwrap_err().to_string();
            assert!(message.contains(fragment), "{fields}: {message}");
        }
    }

    #[test]
    fn a_content_type_must_be_a_valid_header_value() {
        for text in ["text/plain", "text/plain; charset=utf-8"] {
            assert!(is_content_type(text), "{text}");
        }
        for text in [
            "",
            "text",
            "/",
            "text/",
            "text/plain\r\nx: y",
            "text/pläin",
            " text/plain",
        ] {
            assert!(!is_content_type(text), "{text}");
        }
    }
}
