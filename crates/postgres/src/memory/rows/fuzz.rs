//! Properties of the embedded origin's file parsers.

use super::index::{Index, Projection};
use super::table::Table;
use super::{delimited, json_lines};
use gcache_types::property::{Property, texts};

/// Fuzz properties of the embedded origin's file parsers.
pub const PROPERTIES: &[Property] = &[
    Property {
        name: "an accepted CSV file has a cell for every row and column",
        check: csv_file,
        seeds: || {
            texts(&[
                "id,name\n1,Tom\n2,\"a,\"\"b\"\"\n\"\n",
                "\u{feff}sep=;\r\nid;price\r\n \r\n1;1,5\r\n",
                "id\tname|x\n1\tTom\n",
            ])
        },
        tokens: ", ; \t | \" \"\" \r \n sep= \u{feff}",
    },
    Property {
        name: "every row of an accepted JSON Lines file is served as JSON",
        check: json_file,
        seeds: || {
            texts(&[
                "{\"id\":1.0,\"tags\":[\"a\"],\"ok\":false}\n{\"id\":\"x\",\"n\":null}\n",
                "{\"table\":\"other\",\"id\":1e3,\"text\":\"\\u00e9\\n\"}\r\n",
            ])
        },
        tokens: "{ } [ ] : , \" \\ \n \r \"table\" null .0 e9 \\ud800",
    },
];

fn csv_file(input: &[u8]) {
    if let Ok(table) = delimited::parse(input, None) {
        for row in table.rows() {
            assert_eq!(table.cells(row).count(), table.columns.len());
        }
        check_lookups(&table);
    }
}

fn json_file(input: &[u8]) {
    if let Ok(tables) = json_lines::parse(&String::from_utf8_lossy(input), "t") {
        tables.values().for_each(check_lookups);
    }
}

/// Each row is found by its first column, unless its key is repeated.
fn check_lookups(table: &Table) {
    let index = Index::build(table, vec![0]).expect("the table is small");
    let all = Projection::Object((0..table.columns.len()).collect());
    let keys = table.rows().filter_map(|row| table.cell(row, 0));
    for key in keys.filter(|key| !key.bytes.is_empty()).take(16) {
        match index.get(table, key.bytes, &all) {
            Ok(value) => {
                let value = value.expect("the row is found by its own key");
                serde_json::from_slice::<serde::de::IgnoredAny>(&value).expect("a row is JSON");
            }
            Err(_) => assert!(index.has_duplicates),
        }
    }
}
