//! Deletes a key over RESP and reads it in the same pipeline, before the delete is acknowledged.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use super::{EXCUSED, Seen, Versions, note};
use crate::testkit::processes::Processes;
use crate::testkit::resp::{Client, Reply, encode_all};
use crate::testkit::wait::in_time;

impl Versions {
    /// Deletes every third key over RESP, and reads it in the same pipeline.
    pub(crate) fn with_resp(self, grown: &Processes) -> Self {
        let addresses = (0..grown.frontends.len()).map(|index| grown.resp(index));
        self.seen.resp.get_or_init(|| addresses.collect());
        self
    }

    /// The number of such pipelines that were verified so far.
    pub(crate) fn pipelined(&self) -> u64 {
        self.seen.pipelined.load(Ordering::Relaxed)
    }
}

/// The frontend's RESP address, if this key is deleted over RESP.
pub(super) fn address(seen: &Seen, frontend: usize, key: usize) -> Option<SocketAddr> {
    let addresses = seen.resp.get().filter(|_| key.is_multiple_of(3))?;
    Some(addresses[frontend])
}

/// Returns whether the delete was acknowledged. If so, the reads behind it must return `version`, which is committed.
pub(super) async fn delete(seen: &Seen, frontend: SocketAddr, key: usize, version: u64) -> bool {
    let name = format!("scores:key-{key}");
    let action = format!("DEL {name} at {frontend}");
    let [deleted, plain, marked] = match in_time(&action, exchange(frontend, &name)).await {
        Ok(replies) => replies,
        Err(error) => {
            // An isolated frontend closes its connections.
            assert_ne!(
                error.kind(),
                io::ErrorKind::InvalidData,
                "{action}: {error}"
            );
            return false;
        }
    };
    if deleted != Reply::Integer(1) {
        deleted.assert_error("TRYAGAIN", "");
        return false;
    }
    // A plain GET has no marks. The GCACHE.GET behind it starts at the same time, and so shows how both were served.
    if marked.is_error("TRYAGAIN") {
        return true;
    }
    let [value, status, _age] = marked.elements() else {
        panic!("{action}: GCACHE.GET returned {marked:?}");
    };
    let status = status.text();
    if EXCUSED.iter().any(|mark| status.ends_with(mark)) || plain.is_error("TRYAGAIN") {
        return true;
    }
    let expected = Reply::bulk(version.to_string());
    if plain != expected || *value != expected {
        let found = format!("{action}: {version} was committed, read {plain:?} and {marked:?}");
        note(&seen.wrong, found);
    }
    seen.pipelined.fetch_add(1, Ordering::Relaxed);
    true
}

async fn exchange(frontend: SocketAddr, key: &str) -> io::Result<[Reply; 3]> {
    let mut client = Client::open(frontend).await?;
    // The first read may still be in flight with the old value when the delete starts.
    let commands = ["GET", "DEL", "GET", "GCACHE.GET"].map(|name| format!("{name} {key}"));
    client.write(&encode_all(&commands)).await?;
    client.read().await?;
    Ok([
        client.read().await?,
        client.read().await?,
        client.read().await?,
    ])
}

#[tokio::test]
async fn an_old_row_behind_a_delete_is_caught_unless_it_is_marked() {
    use tokio::io::AsyncWriteExt;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    for (plain, marked, status, violations) in [
        (2, 2, "hit", 0),
        (1, 2, "hit", 1),
        (2, 1, "hit; detail=hot", 1),
        (1, 1, "hit; detail=standby", 0),
    ] {
        let replies = format!(
            "$1\r\n1\r\n:1\r\n$1\r\n{plain}\r\n*3\r\n$1\r\n{marked}\r\n${}\r\n{status}\r\n:0\r\n",
            status.len()
        );
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(replies.as_bytes()).await.unwrap();
            stream
        };
        let seen = Seen::default();
        let (is_acknowledged, _open) = tokio::join!(delete(&seen, address, 0, 2), serve);
        assert!(is_acknowledged);
        assert_eq!(seen.wrong.lock().len(), violations, "{replies:?}");
    }
}
