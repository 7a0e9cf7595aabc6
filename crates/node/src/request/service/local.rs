//! Serves the frontend of the same process, with the session and the read path of every other frontend.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use tonic::Status;

use super::Service;
use crate::request::cluster_check::ExpectedCluster;
use gcache_core::changes::tags::SyncPoint;
use gcache_rpc::changes::sync::SyncQuery;
use gcache_rpc::pipeline::local::{LocalReads, LocalService, StatementEntry};
use gcache_rpc::pipeline::outbox::OutboxStream;
use gcache_rpc::proto::{PipelineReply, PipelineRequest};
use gcache_rpc::wire::ResponseItem;

impl LocalService for Service {
    fn open<'a>(
        &'a self,
        cluster: &'a str,
        requests: OutboxStream<PipelineRequest>,
    ) -> BoxFuture<'a, Result<OutboxStream<PipelineReply>, Status>> {
        Box::pin(async move {
            let expected_cluster = ExpectedCluster::new(Some(cluster));
            expected_cluster.check(&self.path.view())?;
            self.startup.opened().await?;
            if self.shutdown.has_begun() {
                return Err(Status::unavailable("this node is shutting down"));
            }
            // Parts would only add a copy, because no value occupies a connection.
            let (session, responses) = self.session(expected_cluster, false);
            drop(self.shutdown.spawn(session.run(requests.map(Ok))));
            Ok(responses)
        })
    }

    fn serve_statement_hit(&self, read: StatementEntry<'_>) -> Option<ResponseItem> {
        self.path.statement_hit(read)
    }

    fn sync<'a>(&'a self, cluster: &'a str, query: SyncQuery) -> BoxFuture<'a, Option<SyncPoint>> {
        Box::pin(self.path.sync(cluster, query))
    }

    fn serve_hits(&self, reads: LocalReads<'_>, on_hit: &mut dyn FnMut(usize, ResponseItem)) {
        let view = self.path.view();
        if view.cluster() != reads.cluster {
            return;
        }
        let hashes = reads.reads.iter().map(|read| read.hash);
        let mut hits = self.path.hits(&view, hashes);
        for read in reads.reads {
            if let Some(hit) = hits.serve(reads.call, &reads.keys[read.key.clone()]) {
                on_hit(read.tag, hit);
            }
        }
    }
}
