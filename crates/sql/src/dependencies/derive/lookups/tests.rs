//! Which joins are lookups, and on which keys they depend.

use super::Lookups;
use crate::dependencies::derive::{Relation, Symbols, derive};
use crate::{ParameterType, ValueType};

/// `e.d` and `d.p` are foreign keys without NULL. Only the key of `f` is not a primary key.
fn lookups(sql: &str) -> Lookups {
    let table = |name: &str, columns: &[&str], reference: Option<&str>| Relation {
        schema: "public".into(),
        name: name.into(),
        is_visible: true,
        columns: (columns.iter().map(|it| ((*it).into(), ValueType::Integer))).collect(),
        types: columns.iter().map(|it| ((*it).into(), 23)).collect(),
        unique_keys: vec![vec!["id".into()]],
        primary_key: Vec::from_iter((name != "f").then(|| "id".into())),
        required_references: Vec::from_iter(reference.map(|it| (vec![it.into()], it.into()))),
        ..Relation::default()
    };
    let tables = [
        table("e", &["id", "d", "r", "inner"], Some("d")),
        table("d", &["id", "p", "r"], Some("p")),
        table("p", &["id", "x"], None),
        table("r", &["id", "y"], None),
        table("f", &["id", "z"], None),
    ];
    let parameters = [ParameterType {
        element: ValueType::Integer,
        is_array: false,
    }];
    let analysis = derive(sql, &parameters, &tables, &Symbols::default());
    analysis.unwrap().lookups
}

/// Each lookup as its occurrence, its values and its events.
fn summary(sql: &str) -> String {
    let keys = lookups(sql).keys.into_iter();
    let keys = keys.map(|(occurrence, it)| format!("{occurrence} {:?} {:?}", it.values, it.events));
    keys.collect::<Vec<_>>().join("; ").replace(" []", "")
}

const LEFT: &str = "FROM e LEFT JOIN r ON r.id = e.r";
const CHAIN: &str = "FROM e JOIN d ON e.d = d.id INNER JOIN p ON p.id = d.p";

#[test]
fn a_table_that_only_adds_columns_depends_on_the_keys_in_the_result() {
    for (sql, expected) in [
        (format!("SELECT * {LEFT} OFFSET 5"), "1 References([2])"),
        (
            format!("SELECT DISTINCT e.r, y {LEFT}"),
            "1 References([0])",
        ),
        (format!("SELECT y, r.id {LEFT}"), "1 Matches([1])"),
        (
            format!("SELECT e.r, y + 1 AS n {LEFT} AND y > 0 WHERE e.d = $1 ORDER BY 1 LIMIT 3"),
            "1 References([0])",
        ),
        (
            format!("SELECT * {CHAIN}"),
            "1 References([1]); 2 References([5])",
        ),
        (
            "SELECT s.* FROM (SELECT * FROM e LIMIT 3) s LEFT JOIN e o ON o.id = s.r".into(),
            "1 References([2])",
        ),
    ] {
        assert_eq!(summary(&sql), expected, "{sql}");
    }
}

#[test]
fn a_join_that_can_change_the_number_of_rows_also_depends_on_added_and_removed_keys() {
    for (sql, expected) in [
        (
            "SELECT * FROM e JOIN r ON r.id = e.r".into(),
            "1 References([2]) [Added]",
        ),
        (
            "SELECT * FROM e LEFT JOIN f ON f.id = e.r OFFSET 1".into(),
            "1 References([2]) [Added, Removed]",
        ),
        // An update of `d` could give a skipped row its match in `p`.
        (
            format!("SELECT * {CHAIN} OFFSET 1"),
            "2 References([5]) [Added, Removed]",
        ),
        (
            "SELECT * FROM e LEFT JOIN d ON e.d = d.id JOIN p ON p.id = d.p".into(),
            "2 References([5]) [Added]",
        ),
    ] {
        assert_eq!(summary(&sql), expected, "{sql}");
    }
}

#[test]
fn a_table_that_can_affect_which_rows_qualify_or_their_order_is_no_lookup() {
    for sql in [
        format!("SELECT y {LEFT}"),
        format!("SELECT r.id {LEFT} AND y > 0"),
        format!("SELECT * {LEFT} WHERE y > 0"),
        format!("SELECT * {LEFT} WHERE r IS NULL"),
        format!("SELECT * {LEFT} WHERE EXISTS (SELECT FROM p WHERE x = r.y)"),
        format!("SELECT * {LEFT} ORDER BY r.y"),
        format!("SELECT * {LEFT} ORDER BY 6"),
        format!("SELECT r.*, e.r {LEFT} ORDER BY 2"),
        format!("SELECT * {LEFT} WHERE EXISTS (SELECT r.* FROM p WHERE r.* IS NULL)"),
        format!("SELECT e.r, r.y AS n {LEFT} ORDER BY n"),
        format!("SELECT e.r, r.y + 1 AS n {LEFT} ORDER BY 2"),
        format!("SELECT e.r, 1 / y AS n {LEFT} OFFSET 1"),
        format!("SELECT e.r, r.function {LEFT} ORDER BY 2"),
        "SELECT e.r, w AS n FROM e LEFT JOIN p w ON w.id = e.r ORDER BY n".into(),
        "SELECT e.r, y FROM (SELECT 1) s, e LEFT JOIN r ON r.id = e.r ORDER BY 2".into(),
        format!("SELECT e.r, max(y) {LEFT} GROUP BY 1"),
        format!("SELECT e.r, sum(y) OVER () {LEFT} LIMIT 1"),
        format!("SELECT DISTINCT ON (2) e.r, y {LEFT}"),
        format!("SELECT DISTINCT e.r, y {LEFT} OFFSET 1"),
        format!("SELECT * {LEFT} JOIN p ON p.x = y"),
        format!("SELECT * {LEFT} JOIN f USING (id)"),
        format!("SELECT * {LEFT} RIGHT JOIN p ON true"),
        format!("SELECT * {LEFT}, LATERAL (SELECT x FROM p WHERE x = y) s"),
        format!("SELECT * FROM (SELECT * {LEFT}) s"),
        format!("SELECT e.r {LEFT} UNION SELECT e.r {LEFT}"),
        "SELECT * FROM e JOIN d ON e.d = d.id AND d.r > 0".into(),
        "SELECT * FROM e LEFT JOIN r ON r.y = e.r".into(),
        "SELECT * FROM e LEFT JOIN r ON r.id = e.r OR y = 1".into(),
        "SELECT * FROM e LEFT JOIN r (y, id) ON r.id = e.r".into(),
    ] {
        assert_eq!(summary(&sql), "", "{sql}");
    }
}

#[test]
fn any_other_table_is_guarded_by_the_columns_that_select_and_order_its_rows() {
    for (sql, expected) in [
        (format!("SELECT * {LEFT}"), "0 []"),
        (
            format!("SELECT * {LEFT} WHERE e.d > $1 ORDER BY 4 OFFSET 1"),
            "0 [d, inner]",
        ),
        (format!("SELECT * {LEFT} WHERE y > 0"), "0 [r]; 1 [id, y]"),
        (
            format!("SELECT e.id, r.id {LEFT} AND y > 0"),
            "0 []; 1 [id, y]",
        ),
        (format!("SELECT e.r, y {LEFT}"), ""),
        (format!("SELECT e.id, e.r, 1 / e.d {LEFT} OFFSET 1"), ""),
        (format!("SELECT * {LEFT} WHERE e IS NULL"), ""),
        (
            format!("SELECT e.id, e.r, e.d + 1 AS n {LEFT} ORDER BY n"),
            "",
        ),
    ] {
        let guards = lookups(&sql).guards.into_iter();
        let guards = guards.map(|(at, it)| format!("{at} [{}]", it.columns.join(", ")));
        assert_eq!(guards.collect::<Vec<_>>().join("; "), expected, "{sql}");
    }
}

#[test]
fn only_inner_joins_by_a_required_foreign_key_become_left_joins() {
    let outer = |sql: &str| lookups(sql).outer_joins.map(|it| (it.sql, it.key_outputs));
    assert_eq!(
        outer(&format!("SELECT * {CHAIN}")),
        Some((
            "SELECT * FROM e  LEFT JOIN d ON e.d = d.id  LEFT JOIN p ON p.id = d.p".into(),
            vec![7, 4]
        ))
    );
    assert_eq!(
        outer("SELECT d.id FROM e JOIN f ON z = e.inner JOIN ONLY d ON e.d = d.id").map(|it| it.0),
        Some("SELECT d.id FROM e JOIN f ON z = e.inner  LEFT JOIN ONLY d ON e.d = d.id".into())
    );
    for sql in [
        "SELECT * FROM e JOIN r ON r.id = e.r",
        "SELECT * FROM d JOIN e ON e.id = d.id",
        "SELECT * FROM e JOIN d ON e.d = d.id OFFSET 1",
        "SELECT e.* FROM e JOIN d ON e.d = d.id",
    ] {
        assert_eq!(outer(sql), None, "{sql}");
    }
}
