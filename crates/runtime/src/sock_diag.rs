//! Asks the kernel about one TCP socket of this network namespace, through `sock_diag(7)`.

use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::LazyLock;
use std::time::Duration;

use nix::libc::{AF_INET, AF_INET6, AF_NETLINK, IPPROTO_TCP, NETLINK_SOCK_DIAG, NLM_F_REQUEST};
use procfs::net::TcpState;
use socket2::{Socket, Type};

/// The message type of a request and of its successful response.
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;

/// Enough for `tcp_info` and the attributes before it.
const MAX_RESPONSE_BYTES: usize = 1024;

/// The offsets of the fields of `inet_diag_msg` in a response, and of the attributes that follow it.
const STATE: usize = 17;
const TIMER: usize = 18;
const RETRANSMISSIONS: usize = 19;
const WRITE_QUEUE: usize = 76;
const UID: usize = 80;
const INODE: usize = 84;
const ATTRIBUTES: usize = 88;

/// The attribute with `tcp_info`, and the offsets of `tcpi_last_data_recv` and `tcpi_last_ack_recv` after its header.
const INET_DIAG_INFO: u8 = 2;
const LAST_RECEIVED: [usize; 2] = [56, 60];

const ZERO_WINDOW_TIMER: u8 = 4;

/// Some kernels and sandboxes lack `sock_diag`.
pub static IS_SUPPORTED: LazyLock<bool> = LazyLock::new(|| {
    let probe = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let (local, remote) = (listener.local_addr()?, (Ipv4Addr::UNSPECIFIED, 0).into());
        SocketId { local, remote }.query()
    };
    probe().is_ok()
});

/// The two addresses of a TCP socket.
#[derive(Clone, Copy, Debug)]
pub struct SocketId {
    /// The address that the socket is bound to.
    pub local: SocketAddr,
    /// The address of its peer.
    pub remote: SocketAddr,
}

/// What the kernel reports about a TCP socket.
#[derive(Clone, Debug, Default)]
pub struct SocketInfo {
    /// `None` if the kernel reports an unknown state.
    pub state: Option<TcpState>,
    /// `None` if no process has it open: it has been closed, or not been accepted yet.
    pub owner: Option<u32>,
    /// The written bytes that the peer has not acknowledged.
    pub queued_bytes: u32,
    /// Whether the kernel is probing the peer's closed receive window.
    pub is_window_closed: bool,
    /// The retransmissions or probes since the last acknowledgment.
    pub unanswered: u8,
    /// The time since the peer's last packet.
    pub silence: Duration,
}

impl SocketId {
    /// Does not block, because the kernel responds during the send. Without a matching connection, the kernel describes
    /// any listener at the local address.
    ///
    /// # Errors
    /// `NotFound` if there is no such socket.
    pub fn query(self) -> io::Result<SocketInfo> {
        let Self { local, remote } = self;
        let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
        let octets = |address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
            IpAddr::V6(ip) => ip.octets(),
        };
        let extensions = 1 << (INET_DIAG_INFO - 1);
        let request: [&[u8]; 12] = [
            &REQUEST_BYTES.to_ne_bytes(),
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &(NLM_F_REQUEST as u16).to_ne_bytes(),
            &[0; 8], // sequence number and port ID
            &[family as u8, IPPROTO_TCP as u8, extensions, 0],
            &[0xff; 4], // any state
            &local.port().to_be_bytes(),
            &remote.port().to_be_bytes(),
            &octets(local),
            &octets(remote),
            &[0; 4],    // any interface
            &[0xff; 8], // no cookie
        ];
        let mut socket = Socket::new(
            AF_NETLINK.into(),
            Type::DGRAM,
            Some(NETLINK_SOCK_DIAG.into()),
        )?;
        socket.set_nonblocking(true)?;
        socket.send(&request.concat())?;
        let mut response = [0; MAX_RESPONSE_BYTES];
        let length = socket.read(&mut response)?;
        parse(&response[..length]).ok_or_else(|| {
            // `nlmsgerr` begins with the negated error number.
            let number = word(&response, 16).unwrap_or_default();
            io::Error::from_raw_os_error(number.cast_signed().wrapping_neg())
        })
    }
}

fn parse(response: &[u8]) -> Option<SocketInfo> {
    let (message, attributes) = response.split_at_checked(ATTRIBUTES)?;
    (message[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()).then_some(())?;
    let is_open = word(message, INODE)? != 0;
    let info = tcp_info(attributes).unwrap_or_default();
    let silence_ms = LAST_RECEIVED.iter().filter_map(|it| word(info, *it)).min();
    Some(SocketInfo {
        state: TcpState::from_u8(message[STATE]),
        owner: word(message, UID).filter(|_| is_open),
        queued_bytes: word(message, WRITE_QUEUE)?,
        is_window_closed: message[TIMER] == ZERO_WINDOW_TIMER,
        unanswered: message[RETRANSMISSIONS],
        silence: Duration::from_millis(silence_ms.unwrap_or_default().into()),
    })
}

/// The attributes from [`INET_DIAG_INFO`] on. Each has a length and a type, and is padded to four bytes.
fn tcp_info(mut attributes: &[u8]) -> Option<&[u8]> {
    loop {
        let [a, b, kind @ ..] = *attributes.first_chunk::<4>()?;
        if u16::from_ne_bytes(kind) == u16::from(INET_DIAG_INFO) {
            return Some(attributes);
        }
        let length = usize::from(u16::from_ne_bytes([a, b]));
        attributes = attributes.get(length.max(1).next_multiple_of(4)..)?;
    }
}

fn word(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}
