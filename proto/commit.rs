//! Part of the build script: finds the commit that the package is built from.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The number of digits that a full commit hash is abbreviated to.
const ABBREVIATED_LEN: usize = 12;

/// The maximum length of `GCACHE_COMMIT`, which is that of a SHA-256 hash.
const MAX_LEN: usize = 64;

/// The commit of a source tree. Uncommitted changes are not reflected.
#[derive(Debug)]
pub(crate) struct Commit {
    /// An abbreviated hash, the value of `GCACHE_COMMIT`, or `unknown`.
    pub(crate) id: String,
    /// The paths that change when the commit does, absolute or relative to the package. All of them exist, because
    /// Cargo rebuilds every time if a watched path is missing.
    pub(crate) watched: Vec<PathBuf>,
}

/// Finds the commit of the package in `root`: from `variable`, the value of `GCACHE_COMMIT`, unless it is empty, and
/// otherwise from Git.
///
/// Fails if `variable` is not safe to print in a header, a metric label or HTML.
pub(crate) fn find(root: &Path, variable: &str) -> Result<Commit, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    if variable.len() > MAX_LEN || !variable.chars().all(is_allowed) {
        return Err(format!(
            "invalid GCACHE_COMMIT {variable:?}: expected at most {MAX_LEN} letters, digits or characters of \"._+-\""
        ));
    }
    let (id, mut watched) = if !variable.is_empty() {
        (Some(variable.to_owned()), Vec::new())
    } else if root.join(".git").exists() {
        let head = git(root, &["rev-parse", "--verify", "--quiet", "HEAD"]);
        (head, head_paths(root))
    } else {
        // A repository further up, such as one that vendors this source, has unrelated commits.
        (None, Vec::new())
    };
    watched.retain(|path| root.join(path).exists());
    let mut id = id.unwrap_or_else(|| "unknown".to_owned());
    if is_full_hash(&id) {
        id.truncate(ABBREVIATED_LEN);
    }
    Ok(Commit { id, watched })
}

fn is_full_hash(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The paths that Git writes when `HEAD` moves. Some may not exist.
fn head_paths(root: &Path) -> Vec<PathBuf> {
    let directory = |option| git(root, &["rev-parse", option]).map(PathBuf::from);
    // They differ in a linked worktree, which has its own HEAD but shares the branches.
    let (Some(own), Some(common)) = (directory("--git-dir"), directory("--git-common-dir")) else {
        return Vec::new();
    };
    let mut paths = vec![
        own.join("HEAD"),
        own.join("reftable/tables.list"),
        common.join("reftable/tables.list"),
    ];
    if let Some(branch) = git(root, &["symbolic-ref", "--quiet", "HEAD"]) {
        // A packed branch has no file until its next commit, so watch the directory in which that file will appear.
        let file = common.join(branch);
        let existing = file.ancestors().find(|path| root.join(path).exists());
        paths.extend(existing.map(Path::to_owned));
    }
    paths
}

/// Runs Git on the repository in `root`. Returns its output, or `None` if Git is missing or fails.
fn git(root: &Path, args: &[&str]) -> Option<String> {
    let output = Command::new("git")
        // Overrides the GIT_DIR that hooks inherit, and stops the search in parent directories.
        .arg("--git-dir=.git")
        .args(args)
        .current_dir(root)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
