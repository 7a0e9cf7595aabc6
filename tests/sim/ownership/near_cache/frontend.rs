//! The frontend's end of the lease streams: local hits, fills, renewals and confirmations.

use gcache_core::near_cache::{Holder, Key, Loan, LookupResult, MAX_TERM_MS, Renewal, Update};
use gcache_types::ids::{Epoch, Millis};

use super::{CORES, Endpoints, Event, FillRequest, Message, Response, Stream};
use crate::ownership::call::Call;
use crate::ownership::member::clock;
use crate::ownership::oracle::Detail;
use crate::ownership::slips::Slip;
use crate::ownership::world::{FRONTENDS, World, key_of};
use crate::queue::MILLISECOND;

impl World {
    /// Serves a read from the near cache, and returns whether it did. Otherwise the call may ask for a fill.
    pub(in crate::ownership) fn read_near_cache(&mut self, call: &mut Call) -> bool {
        let frontend = call.number % FRONTENDS;
        let (now, bytes) = (self.near_clock(frontend), key_of(call.key));
        let key = self.near_key(call.key, &bytes);
        let store = &self.near.stores[frontend as usize];
        match store.get(&key, now, |entry, age_ms| (*entry.value(), age_ms)) {
            LookupResult::Hit((version, age_ms)) => {
                self.seen.near_hits += 1;
                self.seen.renewed_hits += u64::from(age_ms > MAX_TERM_MS);
                let (key, began) = (call.key, call.began);
                self.tell(|| format!("frontend {frontend}: key {key} is {version} locally"));
                self.oracle.answered(key, version, began, Detail::Owner);
                return true;
            }
            LookupResult::Wanted => call.fill = self.begin_fill(frontend, call.key),
            LookupResult::Unwanted => {}
        }
        false
    }

    /// The rate of this clock is independent of which frontends use stream leases.
    fn near_clock(&self, frontend: u64) -> Millis {
        clock((self.seed / 6).wrapping_add(frontend), self.now())
    }

    fn near_key<'a>(&self, key: usize, bytes: &'a [u8]) -> Key<'a> {
        Key {
            group: self.group(),
            key: bytes,
            hash: self.hash(key),
        }
    }

    fn begin_fill(&mut self, frontend: u64, key: usize) -> Option<FillRequest> {
        let (_, view) = &self.log[self.frontends[&frontend]];
        let owner = view.route_of(self.partition(key)).owner?;
        let endpoints = Endpoints {
            frontend,
            member: view.at(owner).id.0,
            core: self.dice.within(0..CORES),
        };
        let known = self.near.current.get(&endpoints).copied();
        let stream = known.unwrap_or_else(|| self.open_stream(endpoints));
        let (hash, now) = (self.hash(key), self.near_clock(frontend));
        let holder = self.near.streams[stream].holder.as_mut()?;
        let fill = holder.begin_fill(hash, now);
        Some(FillRequest { stream, fill })
    }

    fn open_stream(&mut self, endpoints: Endpoints) -> usize {
        let id = self.near.streams.len();
        self.near.streams.push(Stream {
            endpoints,
            start: self.members[&endpoints.member].start,
            holder: Some(Holder::default()),
            applied: 0,
            tracker: None,
            epoch: Epoch(0),
            is_closed: false,
            channels: Default::default(),
        });
        self.near.current.insert(endpoints, id);
        self.tell(|| format!("stream {id}: {endpoints:?}"));
        self.transmit(id, Message::Open);
        self.tick_stream(id);
        id
    }

    pub(super) fn close_at_frontend(&mut self, id: usize) {
        let stream = &mut self.near.streams[id];
        if stream.holder.take().is_some() {
            self.near.current.remove(&stream.endpoints);
            self.seen.closed_streams += 1;
            self.tell(|| format!("stream {id}: closed at the frontend"));
        }
    }

    pub(super) fn finish_fill(&mut self, id: usize, response: Response) {
        let frontend = self.near.streams[id].endpoints.frontend;
        let (now, bytes) = (self.near_clock(frontend), key_of(response.key));
        let key = self.near_key(response.key, &bytes);
        let ignores_recalls = self.has_slip(Slip::FillKeptAfterRecall);
        let Some(holder) = &mut self.near.streams[id].holder else {
            return;
        };
        let fill = if ignores_recalls {
            holder.begin_fill(key.hash, now)
        } else {
            response.fill
        };
        let loan = response.is_lent.then_some(Loan {
            value: response.version,
            inline: &[],
            bytes: 0,
            ttl_ms: response.ttl_ms,
        });
        let is_renewing = holder.needs_lease(now);
        let is_stored = holder.finish_fill(fill, &key, loan, &self.near.stores[frontend as usize]);
        self.seen.cancelled_fills += u64::from(response.is_lent && !is_stored);
        if !is_renewing {
            self.request_renewal(id);
        }
    }

    pub(super) fn tick_stream(&mut self, id: usize) {
        if self.near.streams[id].holder.is_some() {
            self.request_renewal(id);
            self.schedule(id, self.near.term_ms / 4 * MILLISECOND, Event::Tick);
        }
    }

    fn request_renewal(&mut self, id: usize) {
        let stream = &self.near.streams[id];
        let sent_at = self.near_clock(stream.endpoints.frontend);
        if (stream.holder.as_ref()).is_some_and(|holder| holder.needs_lease(sent_at)) {
            let term_ms = self.near.term_ms;
            self.transmit(id, Message::Renew(Renewal { sent_at, term_ms }));
        }
    }

    pub(super) fn apply_update(&mut self, id: usize, mut update: Update) {
        let frontend = self.near.streams[id].endpoints.frontend;
        if self.has_slip(Slip::LeaseFromReceipt)
            && let Some(grant) = &mut update.grant
        {
            grant.sent_at = self.near_clock(frontend);
        }
        let stream = &mut self.near.streams[id];
        let Some(holder) = &mut stream.holder else {
            return;
        };
        if let Some(recalls) = holder.apply(update, &self.near.stores[frontend as usize]) {
            stream.applied = recalls;
            self.transmit(id, Message::Confirm(recalls));
        }
    }
}
