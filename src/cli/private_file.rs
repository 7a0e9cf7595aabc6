//! Keeps files with secrets from other users.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::unistd::getegid;

const GROUP_BITS: u32 = 0o070;
const OTHER_BITS: u32 = 0o007;

/// Whether every user may read the regular file at `path`, given access to its directory.
pub(super) fn is_public(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|it| it.is_file() && it.mode() & 0o004 != 0)
}

/// Closes a regular file that is open to all users. Its group keeps access if `is_shared`, or if it is not the default
/// group of this process, and so was chosen.
pub(super) fn make_private(file: &File, is_shared: bool) -> io::Result<()> {
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.mode() & OTHER_BITS == 0 {
        return Ok(());
    }
    let removed = if is_shared || metadata.gid() != getegid().as_raw() {
        OTHER_BITS
    } else {
        GROUP_BITS | OTHER_BITS
    };
    file.set_permissions(Permissions::from_mode(metadata.mode() & 0o7777 & !removed))
}

/// Writes `content` to a new file and syncs it. Fails if `path` exists.
pub(super) fn create_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(content)?;
    file.sync_all()
}
