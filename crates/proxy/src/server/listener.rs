//! Accepts clients on a TCP port and on a Unix socket, and hands each to a worker.

use std::fs::{self, Permissions};
use std::future::pending;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::client::{Accepted, Client};
use super::limits::Limits;
use super::{Worker, login};

/// The pause after an error, such as a lack of memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A socket at the path that libpq derives from a directory and a port. The file is removed when this is dropped.
#[derive(Debug)]
pub struct UnixSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl UnixSocket {
    /// Replaces a socket that no process listens on. As with PostgreSQL's, the directory's mode restricts access.
    pub fn bind(directory: &Path, port: u16) -> io::Result<Self> {
        let path = directory.join(format!(".s.PGSQL.{port}"));
        let is_socket = fs::symlink_metadata(&path).is_ok_and(|it| it.file_type().is_socket());
        let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if is_socket && std::os::unix::net::UnixStream::connect(&path).is_err_and(is_refused) {
            fs::remove_file(&path)?;
        }
        let listener = UnixListener::bind(&path)?;
        let socket = Self { listener, path };
        fs::set_permissions(&socket.path, Permissions::from_mode(0o777))?;
        Ok(socket)
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        let _already_removed = fs::remove_file(&self.path);
    }
}

/// Never returns. Dropping it closes the sockets.
///
/// Further clients wait in the kernel's backlog only until a surplus connection has got its error.
pub(super) async fn accept(
    tcp: TcpListener,
    unix: Option<UnixSocket>,
    workers: Vec<Arc<Worker>>,
    limits: Limits,
) {
    let permits = Arc::new(Semaphore::new(limits.sessions + limits.surplus));
    let mut is_failing = false;
    loop {
        let permit = (Arc::clone(&permits).acquire_owned().await).expect("it is never closed");
        let accepted = next(&tcp, unix.as_ref()).await;
        match (accepted, workers.iter().min_by_key(|it| it.clients.len())) {
            (Ok(accepted), Some(worker)) => {
                is_failing = false;
                let own = Arc::clone(worker);
                let is_crowded = permits.available_permits() < limits.surplus;
                worker.spawn_client(async move {
                    match Client::new(accepted, permit) {
                        Ok(client) => login::serve(client, own, is_crowded).await,
                        Err(error) => {
                            tracing::debug!(%error, "a connection has ended before its startup")
                        }
                    }
                });
            }
            (result, _) => {
                if let (Err(error), false) = (result, std::mem::replace(&mut is_failing, true)) {
                    tracing::warn!(%error, "failed to accept a connection");
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn next(tcp: &TcpListener, unix: Option<&UnixSocket>) -> io::Result<Accepted> {
    let local = async {
        match unix {
            Some(socket) => socket.listener.accept().await,
            None => pending().await,
        }
    };
    Ok(tokio::select! {
        accepted = tcp.accept() => Accepted::Tcp(accepted?.0.into_std()?),
        accepted = local => Accepted::Unix(accepted?.0.into_std()?),
    })
}
