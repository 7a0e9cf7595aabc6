//! Ranks the non-empty Raft logs of a data directory to select the source of a recovery. Performs no I/O.

use std::cmp::Reverse;

use crate::log::Position;
use gcache_types::ids::ClusterId;

/// The properties of a log that determine its rank.
#[derive(Clone, Debug)]
pub(super) struct LogSummary {
    pub(super) cluster: ClusterId,
    /// The clusters from which this log's cluster was recovered.
    pub(super) supersedes: Vec<ClusterId>,
    pub(super) end: Position,
    pub(super) is_quarantined: bool,
}

/// Returns the indexes of the lost cluster's logs, most up to date first.
///
/// By Raft's leader completeness property, the log with the greatest last (term, index) contains every committed entry
/// of the others. This also holds for a quarantined log.
///
/// # Errors
/// The candidate clusters, if there are several. Terms are not comparable across clusters.
pub(super) fn order(
    latched: Option<ClusterId>,
    logs: &[LogSummary],
) -> Result<Vec<usize>, Vec<ClusterId>> {
    let Some(lost_cluster) = lost_cluster(latched, logs)? else {
        return Ok(Vec::new());
    };
    let mut positions: Vec<_> = (0..logs.len())
        .filter(|position| logs[*position].cluster == lost_cluster)
        .collect();
    positions.sort_by_key(|position| {
        let LogSummary {
            end,
            is_quarantined,
            ..
        } = logs[*position];
        (Reverse((end.term, end.index)), is_quarantined)
    });
    Ok(positions)
}

/// Identifies the lost cluster: the latched one if it has a log, otherwise the one that no other supersedes. Active
/// logs take precedence over quarantined ones.
fn lost_cluster(
    latched: Option<ClusterId>,
    logs: &[LogSummary],
) -> Result<Option<ClusterId>, Vec<ClusterId>> {
    let has_log = |cluster: &ClusterId| logs.iter().any(|log| log.cluster == *cluster);
    if let Some(latched) = latched.filter(has_log) {
        return Ok(Some(latched));
    }
    let is_last = |log: &&LogSummary| {
        let mut later = logs.iter();
        !later.any(|later| later.supersedes.contains(&log.cluster))
    };
    for is_quarantined in [false, true] {
        let candidates = logs
            .iter()
            .filter(|log| log.is_quarantined == is_quarantined);
        let mut clusters: Vec<_> = candidates.filter(is_last).map(|log| log.cluster).collect();
        clusters.sort_unstable();
        clusters.dedup();
        match clusters[..] {
            [] => {}
            [cluster] => return Ok(Some(cluster)),
            _ => return Err(clusters),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(cluster: u128, term: u64, index: u64, is_quarantined: bool) -> LogSummary {
        LogSummary {
            cluster: ClusterId(cluster),
            supersedes: Vec::new(),
            end: Position { index, term },
            is_quarantined,
        }
    }

    #[test]
    fn the_latest_term_and_then_the_highest_index_win_in_any_location() {
        let latched = Some(ClusterId(1));
        let logs = [
            summary(1, 4, 90, false),
            summary(1, 5, 40, true),
            summary(1, 5, 40, false),
            summary(1, 9, 9, true),
            summary(2, 9, 99, false),
        ];
        assert_eq!(order(latched, &logs), Ok(vec![3, 2, 1, 0]));
        assert_eq!(order(latched, &logs[..3]), Ok(vec![2, 1, 0]));
        assert_eq!(order(latched, &logs[4..]), Ok(vec![0]));
        assert_eq!(order(latched, &[]), Ok(vec![]));
    }

    #[test]
    fn logs_of_several_clusters_need_an_explicit_choice() {
        let several = Err(vec![ClusterId(1), ClusterId(2)]);
        let logs = [summary(2, 1, 1, false), summary(1, 5, 5, false)];
        assert_eq!(order(None, &logs), several);
        assert_eq!(order(Some(ClusterId(3)), &logs), several);
        assert_eq!(order(Some(ClusterId(2)), &logs), Ok(vec![0]));
        assert_eq!(order(None, &logs[1..]), Ok(vec![0]));
    }

    #[test]
    fn the_cluster_that_supersedes_the_others_is_recovered() {
        let mut logs = vec![
            summary(1, 9, 9, false),
            summary(2, 2, 2, true),
            summary(2, 3, 3, false),
        ];
        logs[1].supersedes = vec![ClusterId(1)];
        assert_eq!(order(None, &logs), Ok(vec![2, 1]));
        // The latch takes precedence.
        assert_eq!(order(Some(ClusterId(1)), &logs), Ok(vec![0]));
        // A quarantined log of another cluster is considered only if no active log remains.
        logs[0].is_quarantined = true;
        logs[1].supersedes.clear();
        assert_eq!(order(None, &logs), Ok(vec![2, 1]));
        logs[2].is_quarantined = true;
        assert!(order(None, &logs).is_err());
    }
}
