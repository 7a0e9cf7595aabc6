//! Tests for the supported file formats and their parse errors.

use serde_json::{Value, json};

use super::*;

fn read_as_file(name: &str, content: impl AsRef<[u8]>) -> Result<Tables, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::write(&path, content).unwrap();
    read(&path).map_err(|error| error.to_string())
}

/// The row whose column `id` is `key`.
fn row(table: &Table, key: &str) -> Option<Value> {
    let id = table.columns.iter().position(|column| column.name == "id");
    let index = Index::build(table, vec![id.expect("a column id")]).unwrap();
    let all = Projection::Object((0..table.columns.len()).collect());
    let value = index.get(table, key.as_bytes(), &all).unwrap()?;
    Some(serde_json::from_slice(&value).unwrap())
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[test]
fn delimiters_line_ends_and_encodings_give_the_same_row() {
    let cases = [
        ("t.csv", "id,v\n1,\"é,;\"\n"),
        ("t.csv", "\"id\",\"v\"\r\n\"1\",\"é,;\""),
        ("t.csv", "id,v\r1,\"é,;\"\r"),
        ("t.csv", "\n \t\n,\nid,v\n  \n1,\"é,;\"\n,\n\t\n"),
        ("t.csv", "id;v\n1;\"é,;\"\n"),
        ("t.csv", "\"id\";\"v\"\n1;\"é,;\"\n"),
        ("t.csv", "id\tv\n1\té,;\n"),
        ("t.csv", "id;v\r\n1;\"é,;\"\r\n\x1a"),
        ("t.csv", "id|v\n1|é,;\n"),
        ("t.csv", "sep=:\r\nid:v\r\n1:é,;\r\n"),
        ("t.csv", "\"SEP=,\"\nid,v\n1,\"é,;\"\n"),
        ("t.tsv", "sep=;;\nid;v\n1;\"é,;\"\n"),
        ("t.TSV", "id\tv\n1\té,;\n"),
        ("t.JSONL", "\n{\"id\":\"1\",\"v\":\"é,;\"}\r\n \r\n"),
        ("t.ndjson", "{\"id\":\"0\"}\r{\"id\":\"1\",\"v\":\"é,;\"}\r"),
    ];
    for (name, text) in cases {
        let marked = format!("\u{feff}{text}");
        for content in [
            text.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            marked.into_bytes(),
        ] {
            let tables = read_as_file(name, content).unwrap();
            let expected = json!({"id": "1", "v": "é,;"});
            assert_eq!(row(&tables["t"], "1"), Some(expected), "{text:?}");
            assert_eq!(tables["t"].warnings, [""; 0], "{text:?}");
        }
    }
}

#[test]
fn the_delimiter_is_the_one_that_fits_every_line() {
    let tables = read_as_file("t.csv", "id;price, EUR\n1;2\n2;2,5\n").unwrap();
    let expected = json!({"id": "2", "price, EUR": "2,5"});
    assert_eq!(row(&tables["t"], "2"), Some(expected));

    let tables = read_as_file("t.csv", "id,a;b\n1,x;y\n").unwrap();
    assert_eq!(row(&tables["t"], "1").unwrap()["a;b"], "x;y");
    assert!(tables["t"].warnings[0].contains("ambiguous"));
}

#[test]
fn csv_keeps_quotes_commas_and_newlines() {
    let tables = from_csv("t", "id,v,w\n\"a,b\",\"1\n\"\"2\"\"\",5\" disk\n").unwrap();
    let expected = json!({"id": "a,b", "v": "1\n\"2\"", "w": "5\" disk"});
    assert_eq!(row(&tables["t"], "a,b"), Some(expected));
}

#[test]
fn errors_name_the_line_and_the_cause() {
    let wide = ",".repeat(table::MAX_COLUMNS);
    let sparse: String = (0..table::MAX_COLUMNS)
        .map(|column| format!("{{\"c{column}\":1}}\n"))
        .collect();
    let cases: [(&str, &[u8], &str); 17] = [
        ("t.csv", b"id,v\n1,\"Tom\n2,Ada\n", ":2: a quoted field"),
        ("t.csv", b"id,v\n1,\"Tom\n2,\"Ada\"\n", ":2: a quoted"),
        ("t.csv", b"id;v\r\n\r\n1;\"Al\" Y\r\n", ":3: a quoted"),
        ("t.csv", b"id,v\r\n\r\n1,2\r\nAnn\r\n", ":4: this row has 1"),
        (
            "t.csv",
            b"sep=;\rid;v\r1;2;3\r",
            ":3: this row has 3 fields separated by ';', but the header in line 2 has 2",
        ),
        ("t.csv", b"id;a\tb\n1;x\ty\n", ":1: the delimiter is ambig"),
        ("t.csv", b"\nid,caf\xe9\n", ":2: the header is not valid"),
        ("t.csv", b"i\0d\0,\0v\0", "UTF-16 without a byte order"),
        ("t.csv", b"\x1f\x8b\x08\0", "gzip"),
        ("t.csv", wide.as_bytes(), ":1: the file exceeds the limit"),
        ("t.jsonl", sparse.as_bytes(), "limit of 65536 columns"),
        ("t.jsonl", b"{}\n{\"v\":\"\xe9\"}\n", "line 2 is not valid"),
        ("t.jsonl", b"{}\n[1]\n", ":2: not a JSON object"),
        ("t.jsonl", b"{}\n{\n}\n", ":2: not a JSON object"),
        (
            "t.jsonl",
            b"{\"table\":1}",
            ":1: \"table\" must be a string",
        ),
        ("t.jsonl", b"{\"v\":\"\\ud800\"}", ":1: a string has an unp"),
        ("t.xlsx", b"", ".csv, .jsonl or .ndjson"),
    ];
    for (name, content, cause) in cases {
        let error = read_as_file(name, content).unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

#[test]
fn a_doubtful_header_is_a_warning() {
    for (text, warning) in [
        ("id,v,,,v\n1,a,,,b\n", "several columns named \"v\""),
        ("id, v\n1, a\n", "spaces are part of keys and values"),
        ("\n", "the file is empty"),
    ] {
        let warnings = &from_csv("t", text).unwrap()["t"].warnings;
        assert!(warnings[0].contains(warning), "{warnings:?}");
    }
}

#[test]
fn csv_keys_are_numbers_only_if_all_end_in_point_zero() {
    let floats = from_csv("t", "id,v\n1.0,a\n,b\n-2.0,c\n").unwrap();
    for (key, value) in [("1", "a"), ("1.0", "a"), ("-2", "c")] {
        assert_eq!(row(&floats["t"], key).unwrap()["v"], value);
    }
    let versions = from_csv("t", "id,v\n1.0,a\n1.10,b\n").unwrap();
    for key in ["1", "1.1"] {
        assert_eq!(row(&versions["t"], key), None);
    }
}

#[test]
fn json_lines_may_hold_several_tables_and_uneven_rows() {
    let text =
        "{\"id\":\"a\",\"v\":1}\n\n{\"table\":\"other\",\"id\":true}\n{\"id\":\"b\",\"w\":null}\n";
    let tables = read_as_file("x.jsonl", text).unwrap();
    let expected = json!({"id": "a", "v": 1, "w": null});
    assert_eq!(row(&tables["x"], "a"), Some(expected));
    assert_eq!(row(&tables["other"], "true"), Some(json!({"id": true})));
}

#[test]
fn a_json_number_is_found_by_its_value_and_a_string_by_its_text() {
    for (id, keys, other) in [
        ("1.0", &["1", "1.0"][..], "01"),
        ("-1e3", &["-1000", "-1e3"], "1000"),
        ("1.50", &["1.5", "1.50"], "1"),
        (
            "9007199254740993.0",
            &["9007199254740993"],
            "9007199254740992",
        ),
        ("12345678901234567890123", &["12345678901234567890123"], "1"),
        ("\"1.0\"", &["1.0"], "1"),
    ] {
        let tables = read_as_file("t.jsonl", format!("{{\"id\":{id}}}")).unwrap();
        for key in keys {
            assert!(row(&tables["t"], key).is_some(), "{id}: {key}");
        }
        assert_eq!(row(&tables["t"], other), None, "{id}");
    }
}
