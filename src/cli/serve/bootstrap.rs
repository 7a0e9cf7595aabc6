//! Checks `cluster.bootstrap_expect` against a node's seeds and flags.
//!
//! This check is not part of configuration validation, because frontends ignore the setting and may share it while
//! using different seeds.

use std::collections::BTreeSet;

use crate::cli::failure::Failure;
use gcache_runtime::config::{NodeAddress, Seed};

/// Returns the initial members, or None if `expect` is 0.
///
/// # Errors
/// Fails unless the seeds list exactly `expect` distinct nodes, or if `--bootstrap` was also passed.
pub(super) fn initial_members(
    expect: usize,
    seeds: &[Seed],
    has_bootstrap_flag: bool,
) -> Result<Option<Vec<NodeAddress>>, Failure> {
    if expect == 0 {
        return Ok(None);
    }
    let conflict = |problem: &str| {
        Failure::Usage(format!(
            "cluster.bootstrap_expect is {expect}, but {problem}"
        ))
    };
    if has_bootstrap_flag {
        return Err(conflict(
            "--bootstrap creates a cluster without waiting for other nodes: remove --bootstrap",
        ));
    }
    let (mut members, mut seen) = (Vec::new(), BTreeSet::new());
    for seed in seeds {
        let Seed::At(address) = seed else {
            return Err(conflict(&format!(
                "seed {seed} is a Cloud Map service: list the address or host name of each initial member"
            )));
        };
        if !seen.insert(address.canonical()) {
            return Err(conflict(&format!(
                "cluster.seeds lists {seed} twice: list each initial member once"
            )));
        }
        members.push(address.clone());
    }
    if members.len() != expect {
        return Err(conflict(&format!(
            "cluster.seeds lists {}: list exactly the initial members, each by its own address or host name",
            members.len()
        )));
    }
    Ok(Some(members))
}
