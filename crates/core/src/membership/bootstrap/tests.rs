//! Tests of the reasons that a waiting node reports. The protocol's guarantees are checked in `tests/sim/bootstrap/`.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::*;
use crate::topology::commands::{Command, SharedSettings};
use crate::topology::fixtures::{named, status};
use crate::topology::model::member::MemberStatus;
use crate::topology::state::BootstrapParams;
use gcache_types::ids::NodeId;

fn list(seeds: &[&str]) -> SeedList {
    SeedList::of(&seeds.iter().map(ToString::to_string).collect::<Vec<_>>())
}

fn peer(name: &str, process: u64) -> Peer {
    let report = Report {
        seeds: list(&["b", "a"]),
        process,
        phase: Phase::Empty,
        vote: Some("n1".into()),
    };
    Peer {
        name: name.into(),
        cluster: None,
        joined: 0,
        report: Some(report),
    }
}

fn response(result: Result<Peer, Failure>) -> Response {
    let address = Ipv4Addr::LOCALHOST.into();
    Response { address, result }
}

fn unresponsive() -> Response {
    response(Err(Failure {
        error: "refused".into(),
        is_other_name: false,
    }))
}

fn modified_report(change: impl FnOnce(&mut Report)) -> Vec<Response> {
    let mut peer = peer("n2", 2);
    change(peer.report.as_mut().unwrap());
    vec![response(Ok(peer))]
}

/// Returns the action of n1 (seed `a`) in its second round, given these responses from seed `b`.
fn decide(responses: Vec<Response>) -> Action {
    let poll = |seed: &str, responses| SeedPoll {
        seed: seed.into(),
        responses,
    };
    let polls = [
        poll("a", vec![response(Ok(peer("n1", 1)))]),
        poll("b", responses),
    ];
    let mut node = Bootstrap::new("n1".into(), 1, list(&["a", "b"]));
    let mut round = || {
        node.begin_round(Stored {
            cluster: None,
            vote: Some("n1".into()),
        });
        node.decide(&polls)
    };
    assert_ne!(round(), Action::Create);
    round()
}

#[test]
fn a_waiting_node_names_the_seed_and_the_cause() {
    let older = Peer {
        report: None,
        ..peer("n2", 2)
    };
    let n2 = || response(Ok(peer("n2", 2)));
    let (settings, unformed) = (Kind::OtherSettings, Kind::NotFounded);
    #[rustfmt::skip]
    let cases = [
        (vec![], Kind::SilentSeeds, "seed b has no address yet"),
        (vec![unresponsive()], Kind::SilentSeeds, "seed b does not respond (refused)"),
        (vec![n2(), unresponsive()], Kind::SilentSeeds, "seed b does not respond"),
        (vec![n2(), response(Ok(peer("n3", 3)))], settings, "seed b resolves to several nodes (n2 and n3)"),
        (vec![response(Ok(peer("n1", 1)))], settings, "seeds a and b are the same node n1"),
        (vec![response(Ok(peer("n1", 2)))], settings, "seeds a and b need different --id values"),
        (vec![response(Ok(older))], settings, "seed b runs without cluster.bootstrap_expect"),
        (modified_report(|report| report.seeds = list(&["b"])), settings, "seed b has cluster.bootstrap_expect = 1"),
        (modified_report(|report| report.seeds = list(&["b", "c"])), settings, "seed b has different cluster.seeds"),
        (modified_report(|report| report.phase = Phase::Starting), unformed, "seed b is still opening"),
        (modified_report(|report| report.phase = Phase::HasState), unformed, "seed b has the data directory"),
        (modified_report(|report| report.vote = None), unformed, "waiting for seed b to reach all seeds"),
        (modified_report(|report| report.vote = Some("gone".into())), unformed, "delete nodes/n2/VOTE"),
    ];
    for (responses, kind, cause) in cases {
        let Action::Wait(obstacle) = decide(responses) else {
            panic!("no wait for: {cause}");
        };
        assert!(obstacle.why.contains(cause), "{obstacle}");
        assert_eq!(obstacle.kind, kind, "{obstacle}");
    }
}

#[test]
fn a_seed_may_have_several_addresses_and_be_silent_in_one_family() {
    let n2 = || response(Ok(peer("n2", 2)));
    let other_family = Response {
        address: Ipv6Addr::LOCALHOST.into(),
        ..unresponsive()
    };
    assert_eq!(decide(vec![other_family, n2(), n2()]), Action::Create);
}

#[test]
fn a_cluster_of_an_older_release_is_joined() {
    let member = Peer {
        cluster: Some(ClusterId(7)),
        report: None,
        ..peer("n2", 2)
    };
    assert_eq!(
        decide(vec![response(Ok(member))]),
        Action::Join(ClusterId(7))
    );
}

#[test]
fn a_recovery_or_a_removal_ends_the_wait_for_a_majority() {
    let bootstrap = |supersedes| {
        State::found(BootstrapParams {
            cluster: ClusterId(1),
            supersedes,
            settings: SharedSettings::ours(),
            first: named("n1"),
        })
    };
    assert!(is_past_bootstrap(&bootstrap(vec![ClusterId(7)])));
    let mut state = bootstrap(Vec::new());
    let second = NodeId(2);
    state.apply(&Command::Join(named("n2"))).unwrap();
    state.apply(&status(2, MemberStatus::Up)).unwrap();
    state.apply(&state.plan_assign().unwrap()).unwrap();
    state.apply(&state.plan_fail_over(second).unwrap()).unwrap();
    assert!(!is_past_bootstrap(&state));
    state.apply(&Command::RemoveMember(second)).unwrap();
    assert!(is_past_bootstrap(&state));
}
