//! `gcache settings`: shows and changes the cluster-wide settings, which Raft replicates.
//!
//! [`gcache_core::topology::model::timing`] and [`gcache_core::topology::model::connections`] define the settings and their ranges.
//! All changes of one invocation are committed atomically.

use clap::Subcommand;
use serde_json::{Value, json};

use super::args::OperatorArgs;
use super::args::help::examples;
use super::cluster_client::Cluster;
use super::failure::Failure;
use super::print::{print_json, table, write};
use gcache_core::topology::commands::{Command, SetTiming};
use gcache_core::topology::model::connections;
use gcache_core::topology::model::timing::{
    DOWN_AFTER, LEASE, Setting, Timing, mistakes, rule, shown,
};
use gcache_core::topology::state::State;
use gcache_runtime::config::read_duration;
use gcache_types::ids::{Epoch, as_millis};

#[derive(Debug, Subcommand)]
pub(super) enum SettingsCommand {
    /// Show the cluster-wide settings, their ranges and pending changes
    #[command(after_help = examples(&["gcache settings show"]))]
    Show(OperatorArgs),
    /// Change cluster-wide settings
    ///
    /// All changes are committed together, or none is. Invalid values are all reported at once, with exit code 2. A
    /// change to `lease` or `down_after` is refused if someone else changes them at the same time.
    ///
    /// The command returns once the change is committed. A longer `down_after` takes effect immediately; a shorter
    /// one stays pending until all earlier leases have expired.
    ///
    /// `origin.connections` limits the total connections from all members to each origin server. It must be set in
    /// a separate command.
    #[command(after_help = examples(&[
        "gcache settings set lease=5s down_after=8s --dry-run",
        "gcache settings set origin.connections=60",
    ]))]
    Set {
        /// Settings to change: lease and down_after, or origin.connections
        #[arg(value_name = "KEY=VALUE", required = true)]
        changes: Vec<String>,
        /// Show the result without changing anything
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        operator: OperatorArgs,
    },
}

pub(super) async fn settings(command: SettingsCommand) -> Result<(), Failure> {
    match command {
        SettingsCommand::Show(operator) => show(&operator).await,
        SettingsCommand::Set {
            changes,
            dry_run,
            operator,
        } => set(&changes, dry_run, &operator).await,
    }
}

async fn show(operator: &OperatorArgs) -> Result<(), Failure> {
    let observed = Cluster::from_args(operator).await?.observe().await?;
    let state = &observed.state;
    let rows = rows(state, &state.timing(), state.connections());
    if operator.json {
        return print_json(&json!({
            "settings": rows,
            "epoch": state.epoch().0,
            "may_be_old": observed.json(),
        }));
    }
    let text = observed.warning() + &list(&rows);
    write(text.as_bytes(), false)
}

/// Applies the changes, or previews them in a dry run. Idempotent.
async fn set(changes: &[String], is_dry_run: bool, operator: &OperatorArgs) -> Result<(), Failure> {
    let requested =
        RequestedSettings::read(changes).map_err(|errors| Failure::Usage(errors.join("; ")))?;
    let cluster = Cluster::from_args(operator).await?;
    let state = cluster.state().await?;
    let (timing, connections) = requested.merge(&state).map_err(Failure::Usage)?;
    let command = match requested.connections {
        Some(connections) => Command::SetConnections(connections),
        None => Command::SetTiming(SetTiming {
            expected: state.timing().since,
            lease_ms: timing.lease_ms,
            down_ms: timing.wanted_down_ms(),
        }),
    };
    let is_unchanged = (timing, connections) == (state.timing(), state.connections());
    if !is_unchanged {
        // An older node cannot decode the command, and its error does not name the remedy.
        let supported = state.check_members_support(&command);
        supported.map_err(Failure::Failed)?;
    }
    let (state, timing) = match (is_unchanged, is_dry_run) {
        (true, _) => (state, timing),
        (false, true) => {
            let may_use = state.check_version(&command);
            may_use.map_err(|refusal| Failure::Failed(refusal.to_string()))?;
            (state, timing)
        }
        (false, false) => {
            cluster.commit(&command).await?;
            let state: State = cluster.state().await?;
            let timing = state.timing();
            (state, timing)
        }
    };
    let rows = rows(&state, &timing, connections);
    if operator.json {
        return print_json(&json!({
            "settings": rows,
            "epoch": state.epoch().0,
            "dry_run": is_dry_run,
            "was_so": is_unchanged,
        }));
    }
    let status = match (is_unchanged, is_dry_run) {
        (true, _) => "nothing to change".to_owned(),
        (false, true) => "dry run: no changes applied".to_owned(),
        (false, false) => format!("applied: epoch {}", state.epoch()),
    };
    write(format!("{}\n{status}\n", list(&rows)).as_bytes(), false)
}

/// The requested values. `None` leaves a setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct RequestedSettings {
    lease_ms: Option<u64>,
    down_ms: Option<u64>,
    connections: Option<u32>,
}

impl RequestedSettings {
    /// Parses `KEY=VALUE` pairs, or returns all errors.
    fn read(changes: &[String]) -> Result<Self, Vec<String>> {
        let (mut requested, mut errors) = (Self::default(), Vec::new());
        for change in changes {
            errors.extend(requested.read_one(change).err());
        }
        if errors.is_empty() {
            Ok(requested)
        } else {
            Err(errors)
        }
    }

    fn read_one(&mut self, change: &str) -> Result<(), String> {
        let Some((key, value)) = change.split_once('=') else {
            return Err(format!("{change:?} is not KEY=VALUE"));
        };
        let is_duplicate = if key == connections::NAME {
            let Ok(number) = value.parse() else {
                return Err(format!("{key} is {value:?}: expected an integer"));
            };
            self.connections.replace(number).is_some()
        } else {
            let Some(setting) = [LEASE, DOWN_AFTER]
                .into_iter()
                .find(|setting| setting.name == key)
            else {
                return Err(format!(
                    "unknown setting {key:?}: expected {}, {} or {}",
                    LEASE.name,
                    DOWN_AFTER.name,
                    connections::NAME
                ));
            };
            let duration =
                read_duration(value).map_err(|cause| format!("{key} is {value:?}: {cause}"))?;
            let ms = as_millis(duration);
            if let Some(error) = setting.mistake(ms) {
                return Err(error);
            }
            let field = if setting.name == LEASE.name {
                &mut self.lease_ms
            } else {
                &mut self.down_ms
            };
            field.replace(ms).is_some()
        };
        if is_duplicate {
            Err(format!("{key} is specified twice"))
        } else {
            Ok(())
        }
    }

    /// Merges the requested values with the current ones. Returns the timing and connection limit, or all errors.
    fn merge(&self, state: &State) -> Result<(Timing, u32), String> {
        let timing = state.timing();
        let changes_timing = self.lease_ms.is_some() || self.down_ms.is_some();
        let lease_ms = self.lease_ms.unwrap_or(timing.lease_ms);
        let down_ms = self.down_ms.unwrap_or(timing.wanted_down_ms());
        let mut errors = mistakes(lease_ms, down_ms);
        let connections = self.connections.unwrap_or(state.connections());
        if self.connections.is_some() {
            errors.extend(connections::mistake(connections, state.members().len()));
            if changes_timing {
                errors.push(format!(
                    "{} must be set in a separate command: members adopt it one at a time",
                    connections::NAME
                ));
            }
        }
        if !errors.is_empty() {
            return Err(errors.join("; "));
        }
        let is_same = (lease_ms, down_ms) == (timing.lease_ms, timing.wanted_down_ms());
        let next = Epoch(state.epoch().0 + 1);
        let timing = if is_same {
            timing
        } else {
            timing.set(lease_ms, down_ms, next)
        };
        Ok((timing, connections))
    }
}

/// Formats the settings as rows, with `timing` and `connections` instead of the values in `state`.
fn rows(state: &State, timing: &Timing, connections: u32) -> Vec<Value> {
    let row = |setting: Setting, ms, becomes_ms: Option<u64>| {
        json!({
            "setting": setting.name,
            "value": shown(ms),
            "value_ms": ms,
            "default": shown(setting.default_ms),
            "default_ms": setting.default_ms,
            "bounds": format!("{} to {}", shown(setting.min_ms), shown(setting.max_ms)),
            "min_ms": setting.min_ms,
            "max_ms": setting.max_ms,
            "pending": becomes_ms.map(|ms| {
                format!("becomes {} once all earlier leases have expired", shown(ms))
            }),
            "becomes_ms": becomes_ms,
        })
    };
    vec![
        row(LEASE, timing.lease_ms, None),
        row(DOWN_AFTER, timing.down_ms, timing.lowers_to),
        connections_row(state, connections),
    ]
}

fn connections_row(state: &State, limit: u32) -> Value {
    let min = connections::least(state.members().len());
    let held: u32 = state.members().map(|member| member.share.held).sum();
    let pending = if held > limit {
        Some(format!(
            "members are releasing excess connections ({held} allocated)"
        ))
    } else {
        None
    };
    json!({
        "setting": connections::NAME,
        "value": limit.to_string(),
        "default": connections::CONNECTIONS.to_string(),
        "bounds": format!("{min} to {}", connections::CONNECTIONS_MAX),
        "min": min,
        "max": connections::CONNECTIONS_MAX,
        "pending": pending,
    })
}

fn list(rows: &[Value]) -> String {
    let columns = ["setting", "value", "default", "bounds", "pending"];
    format!("{}\n{}\n", table(&columns, rows), rule())
}

#[cfg(test)]
mod tests {
    use super::*;
    use gcache_core::topology::fixtures::named;
    use gcache_types::ids::ClusterId;
    use gcache_types::property::{Property, texts};

    fn read(changes: &[&str]) -> Result<RequestedSettings, Vec<String>> {
        let changes: Vec<String> = changes.iter().map(ToString::to_string).collect();
        RequestedSettings::read(&changes)
    }

    /// A single-member cluster with these timing changes applied in order.
    fn state(times: &[(u64, u64)]) -> State {
        let mut state = State::founded(ClusterId(1), named("n1"));
        for (lease_ms, down_ms) in times {
            let set = Command::SetTiming(SetTiming {
                expected: state.timing().since,
                lease_ms: *lease_ms,
                down_ms: *down_ms,
            });
            state.apply(&set).expect("the timing is valid");
        }
        state
    }

    #[test]
    fn unspecified_settings_keep_their_requested_values() {
        let state = state(&[(10_000, 12_000), (1_000, 4_000)]);
        let table = [
            (vec!["lease=2s"], (2_000, 4_000, 80)),
            (vec!["down_after=5s"], (1_000, 5_000, 80)),
            (vec!["down_after=5s", "lease=1500ms"], (1_500, 5_000, 80)),
            (vec!["origin.connections=60"], (1_000, 4_000, 60)),
        ];
        for (changes, expected) in table {
            let (timing, connections) = read(&changes).unwrap().merge(&state).unwrap();
            let actual = (timing.lease_ms, timing.wanted_down_ms(), connections);
            assert_eq!(actual, expected, "{changes:?}");
        }
    }

    #[test]
    fn connections_are_set_separately_and_must_suffice_for_all_members() {
        let requested = read(&["origin.connections=2", "lease=2100ms"]).unwrap();
        let errors = requested.merge(&state(&[])).unwrap_err();
        let expected = "origin.connections 2 is less than 3: each member needs one (currently 1), and 2 are reserved \
                        for new members; origin.connections must be set in a separate command: members adopt it one at a time";
        assert_eq!(errors, expected);
    }

    #[test]
    fn all_errors_are_reported_at_once() {
        let errors = [
            "lease",
            "leas=2s",
            "lease=fast",
            "down_after=1s",
            "lease=2s",
            "lease=3s",
            "origin.connections=many",
        ];
        let expected = [
            "\"lease\" is not KEY=VALUE",
            "unknown setting \"leas\": expected lease, down_after or origin.connections",
            "lease is \"fast\": expected a duration such as \"250ms\", \"1.5s\" or \"1h30m\"",
            "down_after 1s is not between 2s and 120s",
            "lease is specified twice",
            "origin.connections is \"many\": expected an integer",
        ];
        assert_eq!(read(&errors).unwrap_err(), expected);
    }

    #[test]
    fn pending_changes_are_shown() {
        let state = state(&[(1_000, 2_000)]);
        let text = list(&rows(&state, &state.timing(), 5));
        for part in [
            "lease               1s     2s       1s to 60s",
            "down_after          3s     3s       2s to 120s  becomes 2s once all earlier leases have expired",
            "origin.connections  5      80       3 to 10000  members are releasing excess connections (8 allocated)",
            "down_after must be at least lease + 3% of lease + 500ms",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn the_order_of_changes_does_not_matter() {
        let property = Property {
            name: "cluster-settings",
            check: |input| {
                let text = String::from_utf8_lossy(input);
                let mut changes: Vec<&str> = text.split(' ').collect();
                let requested = read(&changes).ok();
                changes.reverse();
                assert_eq!(read(&changes).ok(), requested);
                if let Some(requested) = requested {
                    let _ = requested.merge(&state(&[]));
                }
            },
            seeds: || {
                texts(&[
                    &format!("{}=3s {}=9000ms", LEASE.name, DOWN_AFTER.name),
                    &format!("{}=40", connections::NAME),
                ])
            },
            tokens: "= ms s m h d",
        };
        seeded::check(&property, 500);
    }
}
