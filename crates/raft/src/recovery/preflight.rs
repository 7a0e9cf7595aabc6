//! Checks whether recovery is needed. If all voters' logs are intact, the nodes only need to be started.

use std::sync::Arc;

use super::{DiscoveredLog, LogInventory, Recovered, RecoveryError};
use crate::driver::orphan::Orphan;
use crate::rocks::RocksDisk;
use gcache_types::ids::{Incarnation, NodeId};

impl LogInventory {
    /// Returns the result of a completed recovery whose bootstrap node has not started yet. Recovering again would
    /// needlessly create another cluster.
    #[must_use]
    pub fn done(&self) -> Option<(&str, Recovered)> {
        let (found, log) = self.best().ok()?;
        let state = log.state();
        let members: Vec<_> = state.members().map(|member| member.id).collect();
        let is_done = !found.is_aside()
            && self.latched == Some(log.ident().cluster)
            && log.ident().incarnation == Incarnation(0)
            && !state.supersedes().is_empty()
            && members == [log.ident().node];
        let recovered = Recovered {
            state: state.as_ref().clone(),
            founder: log.ident().node,
            aside: None,
        };
        is_done.then(|| (found.node(), recovered))
    }

    /// Returns the state in `node`'s log, if the log is not quarantined and belongs to the latched cluster. Such a node
    /// only needs to be started.
    #[must_use]
    pub fn member(&self, node: &str) -> Option<Recovered> {
        let found = self.found.iter().find(|found| found.directory == node)?;
        let log = found.log.as_ref().ok()?;
        let ident = log.ident();
        (Some(ident.cluster) == self.latched).then(|| Recovered {
            state: log.state().as_ref().clone(),
            founder: ident.node,
            aside: None,
        })
    }

    /// Checks that the cluster is lost, as far as its logs show.
    ///
    /// # Errors
    /// [`RecoveryError::Intact`], or [`RecoveryError::NotStarted`] after a recovery. Both mean that starting the nodes
    /// would suffice. An operator can override the check if the nodes cannot be started.
    pub fn check_loss(&self) -> Result<(), RecoveryError> {
        if let Some((name, _)) = self.done() {
            return Err(RecoveryError::NotStarted {
                founder: name.to_owned(),
            });
        }
        match self.intact() {
            Some(voters) => Err(RecoveryError::Intact { voters }),
            None => Ok(()),
        }
    }

    /// The names of the last known voters, if each has an intact log in its own directory.
    fn intact(&self) -> Option<Vec<Arc<str>>> {
        let (_, best) = self.best().ok()?;
        let (cluster, state) = (best.ident().cluster, best.state());
        if self.latched.is_some_and(|latched| latched != cluster) {
            return None;
        }
        let is_voter_log = |node: NodeId, found: &&DiscoveredLog| {
            let matches_voter = |log: &Orphan<RocksDisk>| {
                let ident = log.ident();
                (ident.cluster, ident.node) == (cluster, node) && log.end().index > 0
            };
            !found.is_aside() && found.log.as_ref().is_ok_and(matches_voter)
        };
        let quorum = state.quorum();
        let voters = quorum.voters.iter().chain(&quorum.outgoing);
        let mut names = voters
            .map(|voter| {
                let member = state.member(*voter)?;
                let mut found = self.found.iter();
                let log = found.find(|found| is_voter_log(*voter, found))?;
                (log.node() == &*member.name).then(|| member.name.clone())
            })
            .collect::<Option<Vec<_>>>()?;
        names.sort_unstable();
        names.dedup();
        Some(names)
    }
}
