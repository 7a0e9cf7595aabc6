//! Takes the reads of statement groups out of a batch, because each needs several lookups.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::Lookups;
use crate::route::{Access, WhenFull};
use gcache_runtime::trace::Span;

impl Lookups<'_> {
    #[inline(never)]
    pub(super) fn start_statements(
        &mut self,
        keys: &Bytes,
        deadline: Instant,
        when_full: WhenFull,
    ) {
        let (router, classes) = (self.router, &self.classes);
        let reads = self.queued.extract_if(.., |(class, _)| {
            classes[*class].group.definition.statements().is_some()
        });
        for (class, read) in reads {
            let (group, mode, key) = (
                Arc::clone(&classes[class].group),
                classes[class].mode,
                keys.slice(read.key),
            );
            self.fallbacks
                .get_or_insert_default()
                .push(Box::pin(async move {
                    let ctx = (deadline, &Span::default());
                    (
                        read.tag,
                        router
                            .read_statement((mode, &group), &key, Access::ByName, ctx, when_full)
                            .await,
                    )
                }));
        }
    }
}
