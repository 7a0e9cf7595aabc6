//! A small in-memory file system that can be filled.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Enough for a new Raft log and little more.
const SIZE: &str = "size=8m";

/// The size of each write that fills the disk.
const BALLAST_BYTES: usize = 64 << 10;

/// A mounted disk. It is unmounted when it is dropped.
pub(crate) struct Disk(PathBuf);

impl Disk {
    /// Returns `None` if this user may not mount file systems.
    pub(crate) fn mount(at: &Path) -> Option<Self> {
        super::privilege::require();
        std::fs::create_dir_all(at).expect("the test's folder is writable");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", SIZE, "gcache-test"]);
        let status = mount.arg(at).status().ok()?;
        status.success().then(|| Self(at.to_owned()))
    }

    /// Uses up all free space.
    pub(crate) fn fill(&self) {
        let mut file =
            std::fs::File::create(self.ballast()).expect("there is space for a directory entry");
        let ballast = vec![1; BALLAST_BYTES];
        while file.write_all(&ballast).is_ok() {}
    }

    /// Frees the space again.
    pub(crate) fn empty(&self) {
        std::fs::remove_file(self.ballast()).expect("the disk was filled");
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A lazy unmount, because a process of the test may still have it open.
        let _unmounted = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// A disk whose writes can be made to hang. It is thawed and unmounted when dropped. Drop it before the processes that
/// use it, or they cannot be killed.
pub(crate) struct Freezer(PathBuf);

impl Freezer {
    /// Returns `None` if this user may not mount file systems, or if there are no loop devices.
    pub(crate) fn mount(at: &Path) -> Option<Self> {
        super::privilege::require();
        let image = at.with_extension("image");
        let file = std::fs::File::create(&image).expect("the test's folder is writable");
        file.set_len(64 << 20).expect("a sparse file");
        std::fs::create_dir_all(at).expect("the test's folder is writable");
        let run = |program: &str, args: &[&std::ffi::OsStr]| {
            let status = Command::new(program).args(args).status();
            status.is_ok_and(|status| status.success())
        };
        let is_mounted = run("mkfs.ext4", &["-q".as_ref(), image.as_ref()])
            && run(
                "mount",
                &["-o".as_ref(), "loop".as_ref(), image.as_ref(), at.as_ref()],
            );
        is_mounted.then(|| Self(at.to_owned()))
    }

    /// Blocks all writes from now on.
    pub(crate) fn freeze(&self) {
        let status = Command::new("fsfreeze").arg("-f").arg(&self.0).status();
        assert!(
            status.is_ok_and(|status| status.success()),
            "the disk is mounted"
        );
    }

    /// Unblocks writes.
    pub(crate) fn thaw(&self) {
        let status = Command::new("fsfreeze").arg("-u").arg(&self.0).status();
        assert!(
            status.is_ok_and(|status| status.success()),
            "the disk is frozen"
        );
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        // It may have thawed already.
        let _thawed = Command::new("fsfreeze").arg("-u").arg(&self.0).status();
        let _unmounted = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}
