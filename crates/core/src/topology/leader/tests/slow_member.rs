//! Tests of draining, through the leader's real planning of moves.

use super::*;

const HEALTHY: LoadReport = LoadReport {
    stall_ms: 1,
    busy_percent: 30,
    work_delay_ms: None,
};
const SLOW: LoadReport = LoadReport {
    stall_ms: 400,
    busy_percent: 100,
    work_delay_ms: None,
};

const HALF_SECONDS_PER_MINUTE: u64 = 120;

impl Harness {
    /// Runs for some half seconds, in each of which member `n` reports `loads[n - 1]` and every step is committed.
    fn run(&mut self, half_seconds: u64, loads: &[Option<LoadReport>]) {
        let members: Vec<u64> = (1..=loads.len() as u64).collect();
        for _ in 0..half_seconds {
            self.now = self.now.plus(500);
            self.renew(&members);
            for (member, load) in members.iter().zip(loads) {
                if let Some(load) = load {
                    self.leader
                        .record_load(&self.renewal(*member), *load, self.now);
                }
            }
            let mut steps = self.tick();
            while let Some(step) = steps.pop() {
                steps.extend(self.commit(&step));
            }
        }
    }

    pub(super) fn owned(&self, member: u64) -> usize {
        self.state.table().owned_by(NodeId(member))
    }

    /// Three members, of which the third has just been drained.
    fn drained() -> Self {
        let mut harness = Self::new(3);
        harness.run(14, &THIRD_IS_SLOW);
        assert_eq!(harness.owned(3), 0);
        harness
    }
}

const THIRD_IS_SLOW: [Option<LoadReport>; 3] = [Some(HEALTHY), Some(HEALTHY), Some(SLOW)];
const ALL_HEALTHY: [Option<LoadReport>; 3] = [Some(HEALTHY); 3];

#[test]
fn a_slow_member_loses_its_partitions_and_standbys_until_it_recovers() {
    let mut harness = Harness::drained();
    harness.run(4, &THIRD_IS_SLOW);
    let mut table = harness.state.table().iter();
    assert!(table.all(|(_, it)| it.standby.is_some_and(|standby| standby != NodeId(3))));
    drop(table);
    let epoch = harness.state.epoch();
    harness.run(2 * HALF_SECONDS_PER_MINUTE, &THIRD_IS_SLOW);
    harness.run(18, &ALL_HEALTHY);
    assert_eq!(harness.state.epoch(), epoch);
    harness.run(20, &ALL_HEALTHY);
    assert!(harness.owned(3) >= 1365 && harness.leader.drained_member().is_none());
}

#[test]
fn nothing_moves_unless_every_peer_has_capacity() {
    let busy = LoadReport {
        busy_percent: 50,
        ..HEALTHY
    };
    let stalling = LoadReport {
        stall_ms: 20,
        ..HEALTHY
    };
    let cases: [&[Option<LoadReport>]; 6] = [
        &[Some(SLOW); 3],
        &[Some(HEALTHY), Some(SLOW), Some(SLOW)],
        &[Some(HEALTHY), Some(busy), Some(SLOW)],
        &[Some(HEALTHY), Some(stalling), Some(SLOW)],
        &[Some(HEALTHY), None, Some(SLOW)],
        &[Some(SLOW)],
    ];
    for loads in cases {
        let mut harness = Harness::new(loads.len() as u64);
        let epoch = harness.state.epoch();
        harness.run(40, loads);
        assert_eq!(harness.state.epoch(), epoch, "{loads:?}");
    }
}

#[test]
fn brief_stalls_and_a_paused_ring_move_nothing() {
    let mut harness = Harness::new(3);
    let epoch = harness.state.epoch();
    for _ in 0..5 {
        harness.run(4, &THIRD_IS_SLOW);
        harness.run(1, &ALL_HEALTHY);
    }
    assert_eq!(harness.state.epoch(), epoch);
    harness.state.apply(&Command::SetPaused(true)).unwrap();
    harness.run(40, &THIRD_IS_SLOW);
    assert!(harness.owned(3) >= 1365);
}

#[test]
fn a_drain_ends_when_a_peer_saturates() {
    let saturated = LoadReport {
        busy_percent: 95,
        ..HEALTHY
    };
    for peer in [saturated, SLOW] {
        let mut harness = Harness::drained();
        let loads = [Some(HEALTHY), Some(peer), Some(SLOW)];
        harness.run(16, &loads);
        assert_eq!(
            [1, 2, 3].map(|member| harness.owned(member)),
            [2048, 2048, 0]
        );
        harness.run(24, &loads);
        assert!(harness.owned(3) >= 1365, "{peer:?}");
    }
}

#[test]
fn an_empty_member_is_compared_by_the_work_test_of_all() {
    let tested = |delay_ms| {
        Some(LoadReport {
            work_delay_ms: Some(delay_ms),
            ..HEALTHY
        })
    };
    let mut harness = Harness::drained();
    harness.run(
        2 * HALF_SECONDS_PER_MINUTE,
        &[tested(5), tested(20), tested(190)],
    );
    assert_eq!(harness.owned(3), 0);
    harness.run(40, &[tested(90), tested(70), tested(190)]);
    assert!(harness.owned(3) >= 1365);
}

#[test]
fn a_member_that_is_slow_only_under_load_is_restored_with_backoff() {
    let mut harness = Harness::new(3);
    let mut drains = Vec::new();
    for half_second in 0..9 * HALF_SECONDS_PER_MINUTE {
        let had_partitions = harness.owned(3) > 0;
        harness.run(
            1,
            if had_partitions {
                &THIRD_IS_SLOW
            } else {
                &ALL_HEALTHY
            },
        );
        if had_partitions && harness.owned(3) == 0 {
            drains.push(half_second / 2);
        }
    }
    let gaps: Vec<u64> = drains.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(gaps.len(), 4, "{drains:?}");
    for (gap, hold) in gaps.iter().zip([30, 60, 120, 240]) {
        assert!((hold..hold + 15).contains(gap), "{drains:?}");
    }
}

#[test]
fn a_new_leader_keeps_a_slow_member_drained() {
    let mut harness = Harness::drained();
    harness.run(4, &THIRD_IS_SLOW);
    harness.leader = Leader::new(NodeId(1), Settings::new(3, true));
    let epoch = harness.state.epoch();
    assert_eq!(harness.tick(), []);
    let busy = LoadReport {
        busy_percent: 65,
        ..HEALTHY
    };
    let tested = LoadReport {
        work_delay_ms: Some(190),
        ..SLOW
    };
    harness.run(20, &[Some(busy), Some(busy), Some(tested)]);
    assert_eq!(harness.state.epoch(), epoch);
    harness.run(HALF_SECONDS_PER_MINUTE, &ALL_HEALTHY);
    assert!(harness.owned(3) >= 1365);
}

#[test]
fn a_drained_member_takes_over_when_its_peers_leave() {
    let mut harness = Harness::drained();
    for member in [1, 2] {
        let leave = crate::topology::fixtures::status(member, MemberStatus::Leaving);
        harness.state.apply(&leave).unwrap();
    }
    harness.now = harness.now.plus(100);
    harness.tick();
    assert_eq!(harness.leader.drained_member(), None);
}

#[test]
fn a_slow_member_that_is_failed_over_does_not_get_partitions_when_it_returns() {
    // The failover comes before the drain, and during it.
    for slow_half_seconds in [2, 6] {
        let mut harness = Harness::new(3);
        harness.run(2, &ALL_HEALTHY);
        harness.run(slow_half_seconds, &THIRD_IS_SLOW);
        harness.run(24, &ALL_HEALTHY[..2]);
        assert!(!harness.state.is_up(NodeId(3)) && harness.owned(3) == 0);
        // Without load it seems healthy, until it notices that it has no partitions.
        for loads in [ALL_HEALTHY, THIRD_IS_SLOW] {
            for _ in 0..12 {
                harness.run(1, &loads);
                assert!(harness.owned(3) == 0 && !harness.state.table().is_moving());
            }
        }
        assert!(harness.state.is_up(NodeId(3)));
        harness.run(HALF_SECONDS_PER_MINUTE, &ALL_HEALTHY);
        assert!(harness.owned(3) >= 1365);
    }
}

#[test]
fn a_member_that_is_slow_only_while_it_starts_gets_its_partitions() {
    let mut harness = Harness::drained();
    harness.run(4, &THIRD_IS_SLOW);
    harness.leader = Leader::new(NodeId(1), Settings::new(3, true));
    harness.state.apply(&Command::SetPaused(true)).unwrap();
    harness.run(8, &THIRD_IS_SLOW);
    harness.run(1, &ALL_HEALTHY);
    harness.state.apply(&Command::SetPaused(false)).unwrap();
    harness.run(16, &ALL_HEALTHY);
    assert!(harness.owned(3) >= 1365);
}

#[test]
fn a_leader_that_steps_down_avoids_the_drained_member() {
    let mut harness = Harness::drained();
    for peer in &mut harness.standing.progress {
        peer.silent_ticks = Some(0);
    }
    assert_eq!(
        heir(NodeId(1), &harness.state, &harness.standing),
        Some(NodeId(2))
    );
}
