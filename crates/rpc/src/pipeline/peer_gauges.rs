//! Per-peer gauges, aggregated over a process's pipelines to that peer (one per core).

use std::sync::Arc;

use metrics::Gauge;
use parking_lot::Mutex;

/// The gauges of one peer. Clones share them.
#[derive(Clone)]
pub(crate) struct PeerGauges(Arc<Peer>);

struct Peer {
    reachable: Gauge,
    in_flight: Gauge,
    pipelines: Mutex<Vec<State>>,
}

/// One pipeline's contribution to the gauges.
#[derive(Clone, Copy, Default)]
struct State {
    is_reachable: bool,
    is_refused: bool,
    in_flight: usize,
}

/// A pipeline's handle for updating its contribution.
pub(crate) struct PipelineGauges {
    peer: Arc<Peer>,
    index: usize,
}

impl PeerGauges {
    pub(crate) fn new(reachable: Gauge, in_flight: Gauge) -> Self {
        Self(Arc::new(Peer {
            reachable,
            in_flight,
            pipelines: Mutex::default(),
        }))
    }

    /// Registers a new pipeline.
    pub(crate) fn add_pipeline(&self) -> PipelineGauges {
        let mut pipelines = self.0.pipelines.lock();
        pipelines.push(State::default());
        PipelineGauges {
            peer: Arc::clone(&self.0),
            index: pipelines.len() - 1,
        }
    }
}

impl PipelineGauges {
    /// Records whether this pipeline reaches the peer. The peer counts as reachable only if all pipelines do. Returns
    /// whether that aggregate changed.
    pub(crate) fn set_reachable(&self, is_reachable: bool) -> bool {
        self.update(|state| state.is_reachable = is_reachable)
    }

    /// Records whether the peer refuses this pipeline. Returns true if it does and no pipeline was refused before.
    pub(crate) fn set_refused(&self, is_refused: bool) -> bool {
        let mut pipelines = self.peer.pipelines.lock();
        let is_first = is_refused && pipelines.iter().all(|state| !state.is_refused);
        pipelines[self.index].is_refused = is_refused;
        is_first
    }

    /// Records this pipeline's number of in-flight calls.
    pub(crate) fn set_in_flight(&self, in_flight: usize) {
        self.update(|state| state.in_flight = in_flight);
    }

    fn update(&self, update: impl FnOnce(&mut State)) -> bool {
        let mut pipelines = self.peer.pipelines.lock();
        let was_reachable = pipelines.iter().all(|state| state.is_reachable);
        update(&mut pipelines[self.index]);
        let is_reachable = pipelines.iter().all(|state| state.is_reachable);
        let in_flight: usize = pipelines.iter().map(|state| state.in_flight).sum();
        self.peer.reachable.set(f64::from(u8::from(is_reachable)));
        self.peer.in_flight.set(in_flight as f64);
        is_reachable != was_reachable
    }
}

#[cfg(test)]
mod tests {
    use crate::pipeline::Metrics;
    use gcache_runtime::metrics::Registry;

    #[test]
    fn a_peer_is_reachable_once_all_pipelines_reach_it_and_their_calls_add_up() {
        let registry = Registry::new();
        let metrics = Metrics::register(&registry, "a", true);
        let parts = [
            metrics.peer_gauges.add_pipeline(),
            metrics.peer_gauges.add_pipeline(),
        ];
        let assert_gauge = |name: &str, value: u32| {
            let line = format!("{name}{{peer=\"a\"}} {value}\n");
            assert!(registry.render().contains(&line), "{}", registry.render());
        };
        for (gauges, (reachable, in_flight)) in parts.iter().zip([(0, 2), (1, 4)]) {
            assert_eq!(gauges.set_reachable(true), reachable == 1);
            gauges.set_in_flight(2);
            assert_gauge("gcache_pipeline_reachable_peers", reachable);
            assert_gauge("gcache_pipeline_in_flight_calls", in_flight);
        }
        assert!(parts[0].set_reachable(false) && !parts[1].set_reachable(false));
        assert_gauge("gcache_pipeline_reachable_peers", 0);
    }
}
