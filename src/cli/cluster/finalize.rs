//! `gcache cluster finalize`: activates a new cluster version once every member supports it.

use serde_json::json;

use crate::cli::args::OperatorArgs;
use crate::cli::cluster_client::Cluster;
use crate::cli::failure::Failure;
use crate::cli::print::{print_json, write};
use gcache_core::topology::commands::{COMMAND_VERSION, Command, Finalize};
use gcache_core::topology::state::State;

/// Activates this executable's cluster version, or previews that in a dry run. Idempotent.
pub(super) async fn finalize(is_dry_run: bool, operator: &OperatorArgs) -> Result<(), Failure> {
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state_at_any_version().await?;
    let plan = plan(&state, COMMAND_VERSION).map_err(Failure::Failed)?;
    if let (Some(version), false) = (plan, is_dry_run) {
        let cluster_name = cluster.name().as_str().into();
        let request = Finalize {
            version,
            cluster_name,
        };
        cluster.commit(&Command::Finalize(request)).await?;
    }
    if operator.json {
        return print_json(&json!({
            "version": COMMAND_VERSION,
            "before": state.version(),
            "dry_run": is_dry_run,
            "was_so": plan.is_none(),
        }));
    }
    let text = describe(plan, state.version(), is_dry_run);
    write(format!("{text}\n").as_bytes(), false)
}

/// Returns the version to activate, or `None` if it is already active. `supported` is the highest version
/// that this executable supports.
fn plan(state: &State, supported: u32) -> Result<Option<u32>, String> {
    let active = state.version();
    if active > supported {
        return Err(format!(
            "cluster version {active} is active, but this executable supports only versions up to {supported}: use a newer release"
        ));
    }
    if active == supported {
        return Ok(None);
    }
    let outdated = state.members().filter(|member| member.version < supported);
    let outdated: Vec<String> = outdated
        .map(|member| format!("{} supports up to {}", member.name, member.version))
        .collect();
    if outdated.is_empty() {
        Ok(Some(supported))
    } else {
        Err(format!(
            "not every member supports cluster version {supported}: {}; upgrade these nodes first, or remove those that no longer exist",
            outdated.join(", ")
        ))
    }
}

fn describe(plan: Option<u32>, active: u32, is_dry_run: bool) -> String {
    match (plan, is_dry_run) {
        (None, _) => format!("cluster version {active} is already active"),
        (Some(version), true) => format!(
            "every member supports cluster version {version}: finalize would upgrade from version {active}, and older \
             executables, including frontends, would then be refused"
        ),
        (Some(version), false) => {
            format!(
                "cluster version {version} is active: older executables, including frontends, are refused from now on"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::topology::commands::{Joiner, Resume};
    use gcache_core::topology::fixtures::named;
    use gcache_types::ids::{ClusterId, Incarnation, NodeId};

    /// A cluster at version 2 whose second and third members support `version`.
    fn state(version: u32) -> State {
        let first = Joiner {
            version: 2,
            ..named("a")
        };
        let mut state = State::founded(ClusterId(1), first.clone());
        for (name, version) in [("b", version), ("c", version)] {
            let joiner = Joiner {
                version,
                ..named(name)
            };
            state.apply(&Command::Join(joiner)).unwrap();
        }
        state
    }

    #[test]
    fn a_version_is_finalized_once_every_member_supports_it() {
        let too_old = plan(&state(2), 3).unwrap_err();
        assert!(
            too_old.contains("a supports up to 2, b supports up to 2"),
            "{too_old}"
        );
        assert_eq!(plan(&state(2), 2), Ok(None));
        let mut upgraded = state(3);
        let a = Joiner {
            incarnation: Incarnation(2),
            ..named("a")
        };
        let id = NodeId(1);
        upgraded
            .apply(&Command::Resume(Resume { id, node: a }))
            .unwrap();
        assert_eq!(plan(&upgraded, 3), Ok(Some(3)));
        let request = Finalize {
            version: 3,
            cluster_name: "gcache".into(),
        };
        upgraded.apply(&Command::Finalize(request)).unwrap();
        assert_eq!(plan(&upgraded, 3), Ok(None));
        let too_new = plan(&state(3), 1).unwrap_err();
        assert!(too_new.contains("use a newer release"), "{too_new}");
    }

    #[test]
    fn the_outcome_is_described() {
        assert_eq!(
            describe(None, 3, true),
            "cluster version 3 is already active"
        );
        assert!(describe(Some(3), 2, true).contains("would then be refused"));
        assert!(describe(Some(3), 2, false).contains("are refused from now on"));
    }
}
