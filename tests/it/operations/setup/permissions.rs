//! A file with a token or its digest is closed to other users.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

use super::site::{Site, assert_ended};
use crate::testkit::process::{GCACHE, Start};

const FILES: [&str; 3] = ["gcache.toml", "groups.toml", "app.token"];

fn mode(site: &Site, name: &str) -> u32 {
    let metadata = site.folder().join(name).metadata();
    metadata.expect("the file exists").permissions().mode() & 0o777
}

#[tokio::test]
async fn the_setup_writes_no_secret_to_a_file_that_git_tracks() {
    let site = Site::start("");
    let git = async |args: &[&str]| {
        let git = Start::new("git", site.folder()).program("git", args);
        assert_ended(&git.ended().await, 0, &[]);
    };
    site.write("groups.toml", "");
    git(&["init"]).await;
    git(&["add", "groups.toml"]).await;
    let args = ["setup", "--yes", "--origin", site.postgres.url()];
    let setup = Start::new("setup", site.folder()).gcache(&args);
    assert_ended(&setup.ended().await, 1, &["git rm --cached groups.toml"]);
    assert_eq!(site.read("groups.toml"), "");
    assert_eq!(site.sql("select count(*) from pg_publication"), "0");

    git(&["rm", "--cached", "groups.toml"]).await;
    site.setup(&[]).await;
    git(&["check-ignore", "groups.toml"]).await;
}

#[tokio::test]
async fn the_setup_and_group_init_leave_no_secret_open_to_all() {
    let site = Site::start("");
    std::fs::create_dir(site.folder().join(".git")).unwrap();
    site.write(".gitignore", "*.pyc");
    site.setup(&[]).await;
    assert_eq!(FILES.map(|name| mode(&site, name)), [0o600; 3]);
    // A file that is shared with only its group stays so.
    for (before, after) in [(0o644, 0o600), (0o640, 0o640)] {
        for name in FILES {
            set_permissions(site.folder().join(name), Permissions::from_mode(before)).unwrap();
        }
        site.setup(&[]).await;
        assert_eq!(FILES.map(|name| mode(&site, name)), [after; 3]);
    }

    let ignored = site.read(".gitignore");
    let ignored: Vec<_> = ignored.lines().filter(|it| !it.starts_with('#')).collect();
    assert_eq!(
        ignored.join(" "),
        "*.pyc /gcache.toml /groups.toml /app.token /gcache-data/"
    );

    site.write("shop.sql", "SELECT id FROM orders WHERE id = $1");
    let script = r#"umask 022; "$0" group init --statements shop.sql --token-file shop.token --origin "$1" >shop.toml"#;
    let args = ["-c", script, *GCACHE, site.postgres.url()];
    let init = Start::new("init", site.folder()).program("/bin/sh", &args);
    assert_ended(&init.ended().await, 0, &[]);
    assert!(site.read("shop.toml").contains("token_sha256"));
    assert_eq!(mode(&site, "shop.toml"), 0o600);
}
