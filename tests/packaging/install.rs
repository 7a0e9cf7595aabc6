//! Building from source: how the build script finds the commit, and how `justw` rejects other systems.

#[path = "../../proto/commit.rs"]
mod commit;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use tempfile::TempDir;

const HASH: &str = "0123456789abcdef0123456789abcdef01234567";

/// Runs Git without the user's configuration, and returns its output.
fn git(directory: &Path, args: &str) -> String {
    let output = Command::new("git")
        .args(["-c", "user.name=test", "-c", "user.email=test@example.org"])
        .args(args.split(' '))
        .current_dir(directory)
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .output()
        .expect("git is installed");
    assert!(output.status.success(), "git {args}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

const COMMIT: &str = "commit --allow-empty --message change";

/// A repository with one commit.
fn repository() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    git(directory.path(), "init --initial-branch main");
    git(directory.path(), COMMIT);
    directory
}

/// Whether Cargo would rerun the build script in `root` after `change`. As Cargo does, it looks for a watched path
/// that is missing or modified, and descends into directories.
fn is_rebuilt_after(root: &Path, change: impl FnOnce() -> String) -> bool {
    let found = commit::find(root, "").expect("the variable is empty");
    assert_eq!(found.id, git(root, "rev-parse HEAD")[..12]);
    let mut pending: Vec<_> = found.watched.iter().map(|path| root.join(path)).collect();
    let mut paths = Vec::new();
    while let Some(path) = pending.pop() {
        // Backdated, so that the result does not depend on the resolution of timestamps.
        let file = fs::File::open(&path).expect("a watched path exists");
        file.set_modified(SystemTime::UNIX_EPOCH)
            .expect("the test owns the file");
        let entries = fs::read_dir(&path).into_iter().flatten().flatten();
        pending.extend(entries.map(|entry| entry.path()));
        paths.push(path);
    }
    change();
    paths.iter().any(|path| {
        let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
        modified.ok() != Some(SystemTime::UNIX_EPOCH)
    })
}

#[test]
fn a_new_commit_causes_a_rebuild_and_other_git_commands_do_not() {
    let (checkout, linked) = (repository(), tempfile::tempdir().unwrap());
    let add = format!("worktree add -b topic/one {}", linked.path().display());
    git(checkout.path(), &add);
    for (root, other) in [
        (checkout.path(), linked.path()),
        (linked.path(), checkout.path()),
    ] {
        fs::write(root.join("file"), "text").unwrap();
        assert!(!is_rebuilt_after(root, || git(root, "status")));
        assert!(!is_rebuilt_after(root, || git(root, "add file")));
        assert!(is_rebuilt_after(root, || git(root, COMMIT)));
        git(other, COMMIT);
        assert!(!is_rebuilt_after(root, || git(other, COMMIT)));

        git(root, "pack-refs --all");
        assert!(!is_rebuilt_after(root, || git(root, "status")));
        assert!(is_rebuilt_after(root, || git(root, COMMIT)));

        assert!(is_rebuilt_after(root, || git(root, "checkout HEAD~")));
        assert!(is_rebuilt_after(root, || git(root, COMMIT)));
    }
}

#[test]
fn the_commit_comes_from_the_variable_then_the_crate_then_git() {
    let checkout = repository();
    let root = checkout.path();
    let id = |root: &Path, variable: &str| commit::find(root, variable).unwrap().id;
    assert_eq!(id(root, ""), git(root, "rev-parse HEAD")[..12]);

    let vendored = root.join("vendor/gcache");
    fs::create_dir_all(&vendored).unwrap();
    assert_eq!(id(&vendored, ""), "unknown");
    fs::create_dir(vendored.join(".git")).unwrap();
    assert_eq!(id(&vendored, ""), "unknown");

    assert_eq!(id(root, HASH), "0123456789ab");
    assert_eq!(id(root, "a1f2860-dirty"), "a1f2860-dirty");
    assert!(commit::find(root, "dev").unwrap().watched.is_empty());
    for invalid in ["two words", "a\nb", "<b>", "\"", &"a".repeat(65)] {
        let error = commit::find(root, invalid).unwrap_err();
        assert!(error.starts_with("invalid GCACHE_COMMIT"), "{error}");
    }
}

#[test]
fn justw_rejects_other_systems_before_it_runs_anything() {
    for system in ["Darwin", "FreeBSD", "MINGW64_NT-10.0"] {
        let bin = tempfile::tempdir().unwrap();
        let uname = bin.path().join("uname");
        // Written by a child: if this process held it open while another test forks, executing it would fail.
        let written = Command::new("/bin/sh")
            .args(["-c", r#"printf '#!/bin/sh\necho %s\n' "$1" >"$0""#])
            .arg(&uname)
            .arg(system)
            .status();
        assert!(written.unwrap().success());
        fs::set_permissions(&uname, fs::Permissions::from_mode(0o755)).unwrap();

        let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/justw"))
            .arg("dev")
            .env_clear()
            .env("PATH", bin.path())
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
        for expected in ["Linux", system, "docker compose"] {
            assert!(stderr.contains(expected), "{expected} in {stderr}");
        }
    }
}
