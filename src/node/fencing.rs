//! Keeps this node's fences, so that it reads replicas of the database which are new enough, and no others.
//!
//! The rules are in [`crate::ownership::fences`]. Here the primary is asked how far its log goes, as soon as a fence waits
//! for that. Where the origin has no replicas, nothing is kept or asked.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::known::Known;
use super::lease::Held;
use super::me::Me;
use crate::cache::{Lead, Role};
use crate::clock::Clock;
use crate::hash::KeyHash;
use crate::ids::{Partition, Tenure};
use crate::metrics::Registry;
use crate::origin::Origin;
use crate::ownership::Duty;
use crate::ownership::fences::{FENCED_KEYS_MAX, Fences, Loaded, Need};
use crate::shutdown::Shutdown;
use crate::topology::view::{Route, View};

/// The pause between two questions to the primary: one answers for all fences before it.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// The longest pause, after questions that were not answered.
const ASK_AGAIN_MAX: Duration = Duration::from_secs(5);

/// How long the primary may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// What a node knows of its partitions.
pub(super) struct Owned {
    me: Me,
    view: watch::Receiver<Arc<View>>,
    held: Held,
    clock: Clock,
}

impl Owned {
    pub(super) fn of(known: &Known, clock: Clock) -> Self {
        Self {
            me: known.me.clone(),
            view: known.view.clone(),
            held: known.held.clone(),
            clock,
        }
    }

    /// The partitions that the node acts for now, with their tenures.
    fn partitions(&self) -> Vec<(Partition, Tenure)> {
        let (me, view) = (self.me.get(), Arc::clone(&self.view.borrow()));
        let (lease, now) = (self.held.state(), self.clock.now());
        let acts = |route: &Route| {
            view.is_owner(me, route.partition) && lease.duty(Role::Owner, route, now) == Duty::Acts
        };
        let owned = view.routes().filter(acts);
        owned.map(|route| (route.partition, route.tenure)).collect()
    }
}

/// The fences of a node. Clones are the same.
#[derive(Clone, Default)]
pub(super) struct Fencing(Option<Arc<Shared>>);

struct Shared {
    fences: Mutex<Fences>,
    /// A fence waits for a question.
    waits: Notify,
    /// Since when one has waited for an answer.
    unanswered: Mutex<Option<Instant>>,
}

impl Fencing {
    /// Begins to keep fences, if `origin` has replicas.
    pub(super) fn start(
        origin: &Arc<dyn Origin>,
        owned: Owned,
        registry: &Registry,
        shutdown: &Shutdown,
    ) -> Self {
        if !origin.has_replicas() {
            return Self::default();
        }
        let shared = Arc::new(Shared {
            fences: Mutex::new(Fences::new(FENCED_KEYS_MAX)),
            waits: Notify::new(),
            unanswered: Mutex::default(),
        });
        let fenced = registry.gauge("gcache_origin_fenced_keys", &[]);
        let waited = registry.gauge("gcache_origin_fence_wait_seconds", &[]);
        let shown = Arc::downgrade(&shared);
        registry.on_scrape(move || {
            let Some(shared) = shown.upgrade() else {
                return false;
            };
            fenced.set(shared.fences.lock().keys() as f64);
            let since = *shared.unanswered.lock();
            waited.set(since.map_or(0.0, |since| since.elapsed().as_secs_f64()));
            true
        });
        let asked = (Arc::clone(&shared), owned);
        let asking = ask(asked, Arc::clone(origin), shutdown.clone());
        shutdown.spawn_critical("primary WAL position poller", asking);
        let watching = watch(Arc::clone(origin), shutdown.clone());
        shutdown.spawn_critical("read replica monitor", watching);
        Self(Some(shared))
    }

    /// Fences a key. To be called before it is acknowledged that the key is deleted or expired.
    pub(super) fn key(&self, hash: KeyHash) {
        if let Some(shared) = &self.0 {
            shared.fences.lock().key(hash);
            shared.waits.notify_one();
        }
    }

    /// What loads need that begin now; none if there are no replicas.
    pub(super) fn needs<'a>(&self, leads: impl Iterator<Item = &'a Lead>) -> Option<Vec<Need>> {
        let shared = self.0.as_ref()?;
        let mut fences = shared.fences.lock();
        let need = |lead: &Lead| {
            // Whoever stands in for the owner has not heard of its deletes.
            if lead.role() != Role::Owner {
                return Need::Primary;
            }
            let token = lead.token();
            fences.need(&Loaded {
                hash: lead.hash(),
                tenure: token.tenure,
                group: lead.group(),
                generation: token.generation,
            })
        };
        let needs = leads.map(need).collect();
        let is_asked = fences.has_question();
        drop(fences);
        if is_asked {
            shared.waits.notify_one();
        }
        Some(needs)
    }
}

/// Asks the primary how far its log goes, whenever a fence waits for that.
async fn ask((shared, owned): (Arc<Shared>, Owned), origin: Arc<dyn Origin>, shutdown: Shutdown) {
    let asking = async {
        let (mut pause, mut database) = (ASK_EVERY, None);
        loop {
            if !shared.fences.lock().has_question() {
                shared.waits.notified().await;
                continue;
            }
            let began = Instant::now();
            shared.unanswered.lock().get_or_insert(began);
            let partitions = owned.partitions();
            let number = {
                let mut fences = shared.fences.lock();
                for (partition, tenure) in partitions {
                    fences.acts(partition, tenure);
                }
                fences.ask()
            };
            let answer = timeout(PATIENCE, origin.position()).await;
            {
                let mut fences = shared.fences.lock();
                match answer {
                    Ok(Ok((own, _))) if database.replace(own).is_some_and(|last| last != own) => {
                        // Positions in another database's log mean something else.
                        *fences = Fences::new(FENCED_KEYS_MAX);
                        *shared.unanswered.lock() = None;
                        pause = ASK_EVERY;
                    }
                    Ok(Ok((_, position))) => {
                        fences.answered(number, position);
                        *shared.unanswered.lock() = None;
                        pause = ASK_EVERY;
                    }
                    // Until it is answered, what is fenced is asked of the primary alone.
                    Ok(Err(_)) | Err(_) => {
                        fences.unanswered();
                        pause = (pause * 2).min(ASK_AGAIN_MAX);
                    }
                }
            }
            sleep_until(began + pause).await;
        }
    };
    tokio::select! {
        () = asking => {}
        () = shutdown.begun() => {}
    }
}

async fn watch(origin: Arc<dyn Origin>, shutdown: Shutdown) {
    let watching = async {
        loop {
            origin.watch_replicas().await;
        }
    };
    tokio::select! {
        () = watching => {}
        () = shutdown.begun() => {}
    }
}
