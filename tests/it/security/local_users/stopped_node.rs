//! A listener of another user on a node's port receives nothing.

use std::net::SocketAddr;

use tokio::io::AsyncReadExt;

use super::{OTHER, ROOT, SERVICE, prepare, run_as, socket_of};
use crate::harness::learning::learning_group;
use crate::testkit::wait::in_time;

#[tokio::test]
async fn only_a_listener_of_the_same_user_or_root_is_taken_for_a_node() {
    let cluster = prepare();
    let host = cluster.hosts[0];
    cluster.write("token.toml", &learning_group("['t']"));
    let frontend = format!("frontend --host {host}");
    let node = format!(
        "node --host {host} --data-dir data --origin {}",
        cluster.origin
    );
    let open = format!("{frontend} --set node.peer_authentication=never");
    for (user, command, owner, is_trusted) in [
        (SERVICE, &*frontend, OTHER, false),
        (ROOT, &frontend, OTHER, false),
        (SERVICE, &node, OTHER, false),
        (SERVICE, "group apply groups.toml", OTHER, false),
        (ROOT, "group apply token.toml", OTHER, false),
        (ROOT, "group apply groups.toml", OTHER, true),
        (SERVICE, &frontend, SERVICE, true),
        (SERVICE, &frontend, ROOT, true),
        (SERVICE, &open, OTHER, true),
    ] {
        let socket = socket_of(owner);
        socket.bind(SocketAddr::from((host, 0))).unwrap();
        let listener = socket.listen(16).unwrap();
        let seed = listener.local_addr().unwrap();
        let _process = run_as(&cluster, user, &format!("{command} --seeds {seed}"));
        let claim = format!("{user} trusts {owner} in {command}: {is_trusted}");
        let verdict = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                match stream.read_u8().await {
                    // A liveness ping has no data, and a trusted connection may time out.
                    Ok(gcache::net::PING) => {}
                    Err(_) if is_trusted => {}
                    first_byte => return first_byte.is_ok(),
                }
            }
        };
        assert_eq!(in_time(&claim, verdict).await, is_trusted, "{claim}");
    }
}
