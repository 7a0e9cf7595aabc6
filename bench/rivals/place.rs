//! The environment of a run: exclusive loopback addresses and a temporary directory.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use tempfile::TempDir;

use crate::testkit::address::Block;

/// A block of addresses, 127.N.0.0 to 127.N.255.255, and a directory that is removed on drop.
pub(crate) struct Place {
    block: Block,
    folder: TempDir,
    gcache: PathBuf,
}

impl Place {
    /// Claims a free block, so that tests can run concurrently.
    pub(crate) fn claim(gcache: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            block: Block::claim(),
            folder: tempfile::tempdir().context("no temporary folder")?,
            gcache: gcache.to_owned(),
        })
    }

    /// The absolute path of the executable that is measured.
    pub(crate) fn gcache(&self) -> &Path {
        &self.gcache
    }

    /// The address 127.N.`kind`.`index`: one per listening process, from 1.
    pub(crate) fn host(&self, kind: u8, index: usize) -> Ipv4Addr {
        self.block.host(kind, index - 1)
    }

    /// Like [`Place::host`], with a port.
    pub(crate) fn address(&self, kind: u8, index: usize, port: u16) -> SocketAddr {
        (self.host(kind, index), port).into()
    }

    /// The source address of the library's clients.
    pub(crate) fn client(&self) -> IpAddr {
        self.host(9, 1).into()
    }

    /// The temporary directory.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }
}
