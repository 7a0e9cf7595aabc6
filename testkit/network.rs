//! A virtual network for one test, with a host for each process and links that can be cut.
//!
//! The test's thread moves into a new network namespace, the hub, which routes all traffic. Each host is a namespace
//! linked to the hub. A link is cut in one direction at a time, by a rule in the hub that silently drops packets from
//! one host to another, like a broken cable or a firewall. The hub, where the test and its PostgreSQL run, can always
//! reach every host.
//!
//! A namespace exists only while a process or thread is in it, so nothing is left behind however the test ends.

use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, ChildStdin, Command, Stdio};

use nix::sched::{CloneFlags, unshare};
use parking_lot::Mutex;

/// The hub's address, at which hosts reach the test's own servers.
pub(crate) const HUB: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// Keeps a namespace alive until its stdin closes, at the latest when the test ends.
const HOLD: &str = "echo; exec cat";

/// Hosts and the links between them.
pub(crate) struct Network {
    hosts: Vec<Host>,
    /// The hub's rules that currently cut links.
    cuts: Mutex<Vec<String>>,
}

struct Host {
    address: Ipv4Addr,
    holder: Child,
    /// Closing it makes the holder exit.
    _hold: ChildStdin,
}

impl Network {
    /// Creates a network with a host for each node and frontend. The calling thread stays in it permanently, and the
    /// threads and processes that it starts inherit it.
    pub(crate) fn new(nodes: usize, frontends: usize) -> Self {
        super::privilege::require();
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
            panic!("this test needs root to create network namespaces: {error}");
        }
        // Disable reverse path filtering, because the return path may be cut.
        sh(
            "ip link set lo up && ip addr add \"$1/32\" dev lo && cd /proc/sys/net/ipv4 && \
            echo 1 >ip_forward && echo 0 >conf/all/rp_filter && echo 0 >conf/default/rp_filter",
            &[&HUB],
        );
        let nodes = (0..nodes).map(node);
        let all = nodes.chain((0..frontends).map(frontend));
        Self {
            hosts: all.map(Host::start).collect(),
            cuts: Mutex::default(),
        }
    }

    /// The address of the node with this index.
    pub(crate) fn node(&self, index: usize) -> Ipv4Addr {
        node(index)
    }

    /// The address of the frontend with this index.
    pub(crate) fn frontend(&self, index: usize) -> Ipv4Addr {
        frontend(index)
    }

    /// A command that runs its arguments on this host.
    pub(crate) fn at(&self, host: Ipv4Addr) -> Command {
        let host = self.hosts.iter().find(|known| known.address == host);
        host.expect("a host of this network").command()
    }

    /// Drops all packets from the hosts in `from` to those in `to`.
    pub(crate) fn cut_one_way(&self, from: &[Ipv4Addr], to: &[Ipv4Addr]) {
        for from in from {
            for to in to {
                self.cut_by(format!("from {from} to {to}"));
            }
        }
    }

    /// Makes this port of `host` unreachable.
    pub(crate) fn cut_port(&self, host: Ipv4Addr, port: u16) {
        self.cut_by(format!("to {host} ipproto tcp dport {port}"));
    }

    /// Makes connections from `host` to this port of the hub fail at once, or with `is_refused` unset, work again.
    pub(crate) fn refuse_hub_port(&self, host: Ipv4Addr, port: &str, is_refused: bool) {
        let mut inside = self.at(host);
        inside.args(["sh", "-c"]);
        let verb = if is_refused { "add" } else { "del" };
        let script = format!("ip rule {verb} to {HUB} ipproto tcp dport {port} prohibit");
        run(inside, &script, &[]);
    }

    fn cut_by(&self, rule: String) {
        sh(&format!("ip rule add {rule} blackhole"), &[]);
        self.cuts.lock().push(rule);
    }

    /// Drops all packets between the two sides, in both directions.
    pub(crate) fn cut(&self, one: &[Ipv4Addr], other: &[Ipv4Addr]) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Undoes all cuts.
    pub(crate) fn heal(&self) {
        for rule in self.cuts.lock().drain(..) {
            sh(&format!("ip rule del {rule} blackhole"), &[]);
        }
    }
}

fn node(index: usize) -> Ipv4Addr {
    address(1, index)
}

fn frontend(index: usize) -> Ipv4Addr {
    address(2, index)
}

fn address(kind: u8, index: usize) -> Ipv4Addr {
    let last = u8::try_from(index + 1).expect("the index fits in an address");
    Ipv4Addr::new(10, 77, kind, last)
}

impl Host {
    fn start(address: Ipv4Addr) -> Self {
        let mut holder = Command::new("unshare")
            .args(["--net", "sh", "-c", HOLD])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("util-linux is installed");
        let hold = holder.stdin.take().expect("the stream is piped");
        // The line is printed inside the namespace, so it shows that the namespace exists.
        let mut line = String::new();
        let mut stdout = BufReader::new(holder.stdout.take().expect("the stream is piped"));
        let bytes = stdout.read_line(&mut line).expect("a pipe can be read");
        assert_eq!(bytes, 1, "no namespace for {address}");
        let [_, _, kind, last] = address.octets();
        let name = format!("h{kind}-{last}");
        let pid = holder.id();
        sh(
            "ip link add name \"$1\" type veth peer name eth0 netns \"$2\" && \
            ip link set \"$1\" up && ip route add \"$3\" dev \"$1\" src \"$4\"",
            &[&name, &pid, &address, &HUB],
        );
        let host = Self {
            address,
            holder,
            _hold: hold,
        };
        let mut inside = host.command();
        inside.args(["sh", "-c"]);
        run(
            inside,
            "ip link set lo up && ip link set eth0 up && ip addr add \"$1/32\" dev eth0 && \
            ip route add \"$2\" dev eth0 && ip route add default via \"$2\"",
            &[&address, &HUB],
        );
        host
    }

    fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.holder.id()));
        command
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // Any process that still runs in the namespace keeps it alive.
        let _ended = self.holder.kill();
        let _reaped = self.holder.wait();
    }
}

/// Runs a script in the calling thread's namespace; it must succeed.
fn sh(script: &str, args: &[&dyn ToString]) {
    let mut command = Command::new("sh");
    command.arg("-c");
    run(command, script, args);
}

fn run(mut command: Command, script: &str, args: &[&dyn ToString]) {
    command.args([script, "sh"]);
    command.args(args.iter().map(|arg| arg.to_string()));
    let output = command.output().expect("a shell is installed");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{script}: {said} (iproute2 is needed)"
    );
}
