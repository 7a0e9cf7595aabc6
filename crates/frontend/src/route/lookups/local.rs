//! Takes the hits of the node in this process out of a batch. Like near-cache hits, they never wait and need no permit.

use super::Lookups;
use crate::nodes::Routing;
use crate::route::{ReadMode, Routed, call};
use gcache_core::topology::view::MemberIndex;
use gcache_rpc::pipeline::local::{LocalRead, LocalReads, LocalService, into_reply};
use gcache_rpc::proto::Role;

/// The class of a queued read that has been served.
const SERVED: usize = usize::MAX;

impl Lookups<'_> {
    pub(super) fn serve_local_hits(
        &mut self,
        routing: &Routing,
        member: MemberIndex,
        node: &dyn LocalService,
    ) {
        let view = &routing.view;
        let is_only_member = view.members().len() == 1;
        for run in self
            .queued
            .chunk_by_mut(|previous, next| previous.0 == next.0)
        {
            let class = &mut self.classes[run[0].0];
            // Other modes have conditions that the fast path does not check, and a statement needs several lookups.
            if !matches!(class.mode, ReadMode::Normal | ReadMode::Unmarked)
                || class.group.definition.statements().is_some()
            {
                continue;
            }
            let reads = run.iter().map(|(_, read)| read).enumerate();
            let owned = reads
                .filter(|(_, read)| is_only_member || view.route(read.hash).owner == Some(member));
            self.local_reads.clear();
            self.local_reads.extend(owned.map(|(tag, read)| LocalRead {
                tag,
                hash: read.hash,
                key: read.key.clone(),
            }));
            let call = call(class.mode.call(Role::Owner), &class.group, routing);
            let reads = LocalReads {
                cluster: view.cluster(),
                call: &call,
                keys: &self.keys,
                reads: &self.local_reads,
            };
            let finished = &mut self.finished;
            node.serve_hits(reads, &mut |index, hit| {
                finished.push((
                    run[index].1.tag,
                    Ok(Routed::new(into_reply(hit), Role::Owner)),
                ));
                run[index].0 = SERVED;
                class.remaining -= 1;
            });
        }
        self.queued.retain(|(class, _)| *class != SERVED);
    }
}
