//! Lets equal lookups wait for one of them, so that a slow load needs one connection and gets at most one rival.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::commands::Lookup;

/// The lookups in progress. Each belongs to a client's session, or has a connection to gcache.
#[derive(Default)]
pub(crate) struct Flights(Mutex<HashMap<u64, watch::Receiver<()>>>);

/// The place of the lookup that the others wait for, until it is dropped.
pub(crate) struct Lead {
    flights: Arc<Flights>,
    key: u64,
    _followers: watch::Sender<()>,
}

impl Flights {
    /// Returns the lead, or `None` once its holder has finished. Each follower then needs its own lookup, for its own
    /// position in the WAL. Cancel-safe.
    pub(crate) async fn join(self: &Arc<Self>, lookup: &Lookup) -> Option<Lead> {
        let key = lookup.key();
        let mut lead = match self.0.lock().entry(key) {
            Entry::Occupied(flight) => flight.get().clone(),
            Entry::Vacant(place) => {
                let (sender, receiver) = watch::channel(());
                place.insert(receiver);
                return Some(Lead {
                    flights: Arc::clone(self),
                    key,
                    _followers: sender,
                });
            }
        };
        let _is_dropped = lead.changed().await;
        None
    }
}

impl Drop for Lead {
    fn drop(&mut self) {
        self.flights.0.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_an_equal_lookup_waits_for_the_lead() {
        let flights = Arc::new(Flights::default());
        let [lookup, other] = ["a", "b"].map(|it| Lookup::without_values(it, 0));
        let lead = flights.join(&lookup).now_or_never().unwrap().unwrap();
        assert!(flights.join(&other).now_or_never().unwrap().is_some());
        let mut follower = Box::pin(flights.join(&lookup));
        assert!((&mut follower).now_or_never().is_none());
        drop(lead);
        assert!(follower.now_or_never().unwrap().is_none() && flights.0.lock().is_empty());
    }
}
