//! The embedded origin serves a file's data unchanged, or says why it cannot.

use std::fs::File;
use std::path::Path;

use tempfile::TempDir;

use crate::harness::dev::Dev;
use crate::testkit::http::get;
use crate::testkit::proc::peak_bytes;
use crate::testkit::process::{Ended, GCACHE, Start};
use crate::testkit::wait::until;

/// The groups `row` and `name` over `table`, keyed by `id`.
fn groups(table: &str) -> String {
    let common = format!("table = '{table}'\nkey_column = 'id'\nttl = '1m'");
    format!(
        "[groups.row]\n{common}\nvalue = 'row'\n[groups.name]\n{common}\nvalue_column = 'name'\n"
    )
}

async fn serve(file: &str, content: impl AsRef<[u8]>, groups: &str) -> (Dev, TempDir) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let write = |name: &str, content: &[u8]| {
        let path = folder.path().join(name);
        std::fs::write(&path, content).expect("the folder is writable");
        path.display().to_string()
    };
    let origin = format!("memory:{}", write(file, content.as_ref()));
    let groups = write("groups.toml", groups.as_bytes());
    let args = ["--nodes", "1", "--origin", &origin, "--groups", &groups];
    (Dev::start(&args).await, folder)
}

#[tokio::test]
async fn json_types_and_digits_are_kept_and_a_repeated_key_is_an_error() {
    let rows = r#"{"id":1.0,"name":19.90,"ok":false,"tags":["a",1.10]}
{"id":2,"name":12345678901234567890123}
{"id":3,"name":"Tom"}
{"id":3,"name":"Ada"}
{"id":4,"name":"Sam","ok":true}
{"id":4,"name":"Sam"}
"#;
    let (dev, _folder) = serve("rows.jsonl", rows, &groups("rows")).await;
    for (path, value) in [
        (
            "row/1",
            r#"{"id":1.0,"name":19.90,"ok":false,"tags":["a",1.10]}"#,
        ),
        ("name/1", "19.90"),
        ("name/2", "12345678901234567890123"),
        ("name/4", "Sam"),
    ] {
        let answer = get(dev.http, &format!("/v1/{path}")).await;
        answer.assert_value(value);
    }
    for path in ["/v1/name/3", "/v1/row/4"] {
        let answer = get(dev.http, path).await;
        assert_eq!(answer.status, 502, "{answer:?}");
        assert!(answer.text().contains("more than one row"), "{answer:?}");
    }
}

#[tokio::test]
async fn a_spreadsheet_export_is_served() {
    let text = "\u{feff}sep=;\r\nid;Name;price\r\n   \r\n1;José;1,5\r\n;;\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let groups = groups("My-Rows")
        + "[groups.some]\ntable = 'my_rows'\nkey_column = 'id'\ncolumns = ['price', 'id']\nttl = '1m'\n";
    let (dev, _folder) = serve("My-Rows.CSV", utf16, &groups).await;
    let row = get(dev.http, "/v1/row/1").await;
    row.assert_value(r#"{"Name":"José","id":"1","price":"1,5"}"#);
    get(dev.http, "/v1/name/1").await.assert_value("José");
    let some = get(dev.http, "/v1/some/1").await;
    some.assert_value(r#"{"price":"1,5","id":"1"}"#);
}

#[tokio::test]
async fn bytes_that_are_not_utf8_are_never_replaced() {
    let rows = b"id,name\r\n1,Tom\r\n2,Jos\xe9\r\n";
    let (dev, _folder) = serve("rows.csv", rows, &groups("rows")).await;
    assert_eq!(get(dev.http, "/v1/name/2").await.body, b"Jos\xe9");
    let row = get(dev.http, "/v1/row/2").await;
    assert_eq!(row.status, 502, "{row:?}");
    assert!(row.text().contains("line 3 of table"), "{row:?}");
    let log = dev.process.stderr();
    assert!(log.contains("line 3 is not valid UTF-8"), "{log}");
}

#[tokio::test]
async fn a_million_short_rows_take_memory_in_proportion_to_the_file() {
    let rows: String = (0..1_000_000).map(|id| format!("{id},x\n")).collect();
    let mut peaks = Vec::new();
    for rows in ["999999,x\n", rows.as_str()] {
        let (dev, _folder) = serve("rows.csv", format!("id,name\n{rows}"), &groups("rows")).await;
        for path in ["/v1/name/999999", "/v1/row/999999"] {
            until("the index is built", async || {
                let answer = get(dev.http, path).await;
                (answer.status == 200).then_some(()).ok_or(answer.text())
            })
            .await;
        }
        peaks.push(peak_bytes(dev.process.id()).expect("the process is running"));
    }
    let growth = peaks[1].saturating_sub(peaks[0]);
    assert!(growth < 8 * rows.len() as u64, "{peaks:?}");
}

/// Runs `gcache dev` on `file` with 700 MB of address space.
async fn under_memory_cap(folder: &Path, file: &str) -> Ended {
    let script = "ulimit -v 700000; exec \"$0\" dev --port 0 --admin-port 0 --set process.workers=1 --origin \"$1\"";
    let args = ["-c", script, *GCACHE, &format!("memory:{file}")];
    let start = Start::new("dev", folder);
    start.program("/bin/sh", &args).ended().await
}

#[tokio::test]
async fn unreadable_files_are_refused_under_a_memory_cap() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let sparse = |name: &str, bytes: u64| File::create(path(name)).unwrap().set_len(bytes).unwrap();
    sparse("huge.csv", (1 << 30) + 1);
    sparse("huge.jsonl", (1 << 30) + 1);
    sparse("large.csv", 1 << 30);
    std::fs::write(path("wide.csv"), ",".repeat(30 << 20)).unwrap();
    std::fs::write(path("quote.csv"), "id,name\n1,\"Tom\n2,Ada\n").unwrap();
    for (file, cause) in [
        ("huge.csv", "size limit of 1GiB"),
        ("huge.jsonl", "size limit of 1GiB"),
        ("large.csv", "large.csv: out of memory"),
        ("wide.csv", "limit of 65536 columns"),
        ("quote.csv", "quote.csv:2: a quoted field has no closing"),
    ] {
        let ended = under_memory_cap(folder.path(), file).await;
        assert_eq!(ended.code, Some(2), "{file}: {ended:?}");
        assert!(ended.stderr.contains(cause), "{file}: {ended:?}");
    }
}
