//! Decides how many worker threads serve connections. Pure.
//!
//! One busy worker sends larger batches and wakes less often than several half-idle ones, so it needs less CPU per request.
//! The number of workers doubles when one is saturated, and decreases when fewer would have sufficed for several
//! seconds.

use std::time::Duration;

/// The time between two samples.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The utilization at which a worker is saturated.
const SATURATED: f64 = 0.8;
/// The highest mean utilization after workers are deactivated. The gap to [`SATURATED`] prevents oscillation.
const CONSOLIDATED: f64 = 0.6;
/// A worker below this utilization can take connections from a saturated one.
const UNDERUSED: f64 = 0.5;

/// The share of a CPU that must be available to activate a worker, and to keep it active.
const CPU_TO_ACTIVATE: f64 = 0.6;
const CPU_TO_KEEP: f64 = 0.3;

/// With so many connections per worker, batches stay large when they are divided, so a smaller share of a CPU pays off.
const CROWD_CONNECTIONS: usize = 96;
const CROWD_CPU_TO_ACTIVATE: f64 = 0.3;
const CROWD_CPU_TO_KEEP: f64 = 0.2;

/// The numbers of consecutive samples required to scale up and to scale down.
const GROW_SAMPLES: u32 = 2;
const SHRINK_SAMPLES: u32 = 25;

/// The number of consecutive unbalanced samples before connections are redistributed. It doubles as long as
/// redistribution does not help, for example when a single connection saturates its worker.
const REBALANCE_SAMPLES_MIN: u32 = 5;
const REBALANCE_SAMPLES_MAX: u32 = 320;

/// The measurements of one interval.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// The utilization of each active worker, from 0 to 1.
    pub(super) utilization: Vec<f64>,
    /// `None` if the kernel does not report CPU usage.
    pub(super) cpus: Option<Cpus>,
    /// The open connections of all workers.
    pub(super) connections: usize,
}

/// The CPUs that the process may run on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cpus {
    pub(super) count: usize,
    /// The CPU capacity not used by other processes, in CPUs.
    pub(super) available: f64,
}

impl Sample {
    /// The number of workers that the available CPUs can run, if the last worker needs only `share` of a CPU.
    ///
    /// The result is at least half of the CPUs, because on a busy shared host a process gets more CPU time only by
    /// running more threads.
    fn cpu_limit(&self, share: f64) -> usize {
        self.cpus.map_or(usize::MAX, |cpus| {
            let available = floor(cpus.available + 1.0 - share);
            available.max(cpus.count / 2).max(1)
        })
    }
}

/// Rounds down.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast rounds down and saturates, as intended"
)]
fn floor(value: f64) -> usize {
    value as usize
}

/// The scaling policy of one process.
#[derive(Debug)]
pub(super) struct Scaler {
    workers: usize,
    streaks: Streaks,
    rebalance_after: u32,
}

/// The number of consecutive samples that met the condition for each change.
#[derive(Debug, Default)]
struct Streaks {
    grow: u32,
    shrink: u32,
    /// The maximum number of workers needed during the shrink streak.
    needed: usize,
    rebalance: u32,
}

impl Scaler {
    /// Creates the policy for a process with `workers` threads.
    pub(super) fn new(workers: usize) -> Self {
        Self {
            workers,
            streaks: Streaks::default(),
            rebalance_after: REBALANCE_SAMPLES_MIN,
        }
    }

    /// Returns the new number of active workers if connections must be redistributed.
    pub(super) fn observe(&mut self, sample: &Sample) -> Option<usize> {
        let active = sample.utilization.len();
        let utilization = || sample.utilization.iter().copied();
        let is_saturated = utilization().any(|busy| busy >= SATURATED);
        let is_uneven = is_saturated && utilization().any(|busy| busy < UNDERUSED);
        let (to_activate, to_keep) = if sample.connections >= CROWD_CONNECTIONS * active.max(2) {
            (CROWD_CPU_TO_ACTIVATE, CROWD_CPU_TO_KEEP)
        } else {
            (CPU_TO_ACTIVATE, CPU_TO_KEEP)
        };
        let grown = (2 * active)
            .min(self.workers)
            .min(sample.cpu_limit(to_activate));
        let needed = if is_saturated {
            active
        } else {
            floor(utilization().sum::<f64>() / CONSOLIDATED) + 1
        };
        let needed = needed.min(sample.cpu_limit(to_keep));

        let extend = |streak: u32, continues: bool| if continues { streak + 1 } else { 0 };
        let before = &self.streaks;
        let streaks = Streaks {
            grow: extend(before.grow, is_saturated && grown > active),
            shrink: extend(before.shrink, needed < active),
            needed: if needed < active {
                needed.max(before.needed)
            } else {
                0
            },
            rebalance: extend(before.rebalance, is_uneven),
        };
        let decision = if streaks.grow >= GROW_SAMPLES {
            Some(grown)
        } else if streaks.shrink >= SHRINK_SAMPLES {
            Some(streaks.needed)
        } else if streaks.rebalance >= self.rebalance_after {
            self.rebalance_after = (2 * self.rebalance_after).min(REBALANCE_SAMPLES_MAX);
            Some(active)
        } else {
            None
        };
        if !is_uneven {
            self.rebalance_after = (self.rebalance_after - 1).max(REBALANCE_SAMPLES_MIN);
        }
        self.streaks = decision.map_or(streaks, |_| Streaks::default());
        decision
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A process with a worker for each CPU of its machine.
    struct Process {
        scaler: Scaler,
        active: usize,
        connections: usize,
    }

    impl Process {
        fn new(cpus: usize) -> Self {
            Self {
                scaler: Scaler::new(cpus),
                active: 1,
                connections: 64,
            }
        }

        /// Observes `samples` intervals in which other processes use `others` CPUs. Returns the decisions.
        fn run(
            &mut self,
            samples: u32,
            others: f64,
            utilization: impl Fn(usize) -> Vec<f64>,
        ) -> Vec<usize> {
            let count = self.scaler.workers;
            let available = count as f64 - others;
            let observe = |_| {
                let decision = self.scaler.observe(&Sample {
                    utilization: utilization(self.active),
                    cpus: Some(Cpus { count, available }),
                    connections: self.connections,
                });
                self.active = decision.unwrap_or(self.active);
                decision
            };
            (0..samples).filter_map(observe).collect()
        }
    }

    /// A load that needs `cpus`, spread evenly.
    fn even(cpus: f64) -> impl Fn(usize) -> Vec<f64> {
        move |active| vec![(cpus / active as f64).min(1.0); active]
    }

    /// One connection that saturates its worker.
    fn one_connection(active: usize) -> Vec<f64> {
        let mut utilization = vec![0.0; active];
        utilization[0] = 1.0;
        utilization
    }

    #[test]
    fn saturation_activates_sixteen_workers_within_two_seconds() {
        let mut process = Process::new(16);
        assert_eq!(process.run(100, 0.0, even(0.7)), [0; 0]);
        assert_eq!(process.run(8, 0.0, even(100.0)), [2, 4, 8, 16]);
        assert!(8 * SAMPLE_INTERVAL < Duration::from_secs(2));
    }

    #[test]
    fn a_single_busy_sample_changes_nothing() {
        let mut process = Process::new(16);
        for _ in 0..10 {
            process.run(1, 0.0, even(1.0));
            process.run(1, 0.0, even(0.1));
        }
        assert_eq!(process.active, 1);
    }

    #[test]
    fn workers_are_deactivated_only_after_a_lasting_decline_and_cover_its_peak() {
        let mut process = Process::new(16);
        process.run(8, 0.0, even(100.0));
        assert_eq!(process.run(SHRINK_SAMPLES - 1, 0.0, even(0.1)), [0; 0]);
        process.run(1, 0.0, even(100.0));
        assert_eq!(process.run(1, 0.0, even(2.0)), [0; 0]);
        assert_eq!(process.run(2 * SHRINK_SAMPLES, 0.0, even(0.1)), [4, 1]);
    }

    #[test]
    fn a_second_worker_needs_a_cpu_that_other_processes_leave_free() {
        let mut process = Process::new(2);
        assert_eq!(process.run(100, 0.6, even(100.0)), [0; 0]);
        assert_eq!(process.run(100, 0.2, even(100.0)), [2]);
        assert_eq!(process.run(100, 0.6, even(100.0)), [0; 0]);
        assert_eq!(process.run(100, 0.9, even(100.0)), [1]);
    }

    #[test]
    fn many_connections_get_a_second_worker_for_a_third_of_a_cpu() {
        let mut process = Process::new(2);
        process.connections = 256;
        assert_eq!(process.run(100, 0.75, even(100.0)), [0; 0]);
        assert_eq!(process.run(100, 0.6, even(100.0)), [2]);
        assert_eq!(process.run(100, 0.75, even(100.0)), [0; 0]);
        assert_eq!(process.run(100, 0.9, even(100.0)), [1]);
    }

    #[test]
    fn a_busy_shared_host_still_allows_half_of_its_cpus() {
        assert_eq!(Process::new(16).run(100, 15.0, even(100.0)), [2, 4, 8]);
    }

    #[test]
    fn unknown_cpu_usage_does_not_limit_workers() {
        let sample = Sample {
            utilization: vec![1.0],
            cpus: None,
            connections: 1,
        };
        let mut scaler = Scaler::new(2);
        assert_eq!(scaler.observe(&sample), None);
        assert_eq!(scaler.observe(&sample), Some(2));
    }

    #[test]
    fn an_uneven_load_is_redistributed_with_backoff() {
        let mut process = Process::new(2);
        assert_eq!(process.run(GROW_SAMPLES, 0.0, one_connection), [2]);
        assert_eq!(process.run(5, 0.0, one_connection), [2]);
        assert_eq!(process.run(10 + 20 + 40, 0.0, one_connection), [2; 3]);
        assert_eq!(process.run(1_000, 0.0, even(2.0)), [0; 0]);
        assert_eq!(process.run(5, 0.0, one_connection), [2]);
    }

    proptest! {
        #[test]
        fn a_steady_load_settles_on_enough_workers_and_no_more(
            cpus in 1_usize..=128,
            earlier in 0.0..150.0,
            load in 0.0..150.0_f64,
        ) {
            let mut process = Process::new(cpus);
            process.run(100, 0.0, even(earlier));
            process.run(100, 0.0, even(load));
            prop_assert_eq!(process.run(200, 0.0, even(load)), [0; 0]);
            let active = process.active as f64;
            prop_assert!(process.active == cpus || load / active < SATURATED);
            prop_assert!(active - 1.0 <= load / CONSOLIDATED + 1e-9 || active <= 2.0 * load / SATURATED);
        }

        #[test]
        fn any_samples_give_a_valid_number_of_workers(
            cpus in 1_usize..=32,
            phases in prop::collection::vec((1_u32..40, -1.0..40.0, 0.0..40.0), 0..20),
        ) {
            let mut process = Process::new(cpus);
            for (samples, others, load) in phases {
                for active in process.run(samples, others, even(load)) {
                    prop_assert!((1..=cpus).contains(&active));
                }
            }
        }
    }
}
