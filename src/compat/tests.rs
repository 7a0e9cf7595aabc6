//! Adapter tests that need private access. `tests/it/compat/` tests the adapters from an external crate.

use std::sync::Arc;

use super::origin::import;
use crate::config::{self, BindHost, Host, Layers, OriginUrl, RuntimeConfig, SourceFile};
use crate::topology::Command;
use crate::topology::commands::GroupRef;
use crate::topology::fixtures::following;

fn layers(sets: &[&str]) -> Layers<'static> {
    Layers {
        sets: sets.iter().map(|set| (*set).into()).collect(),
        ..Layers::default()
    }
}

#[test]
fn a_released_config_keeps_its_settings_and_the_changes_section() {
    let layers = layers(&[
        "origin.url=postgres://u:sesame@127.0.0.1/app",
        "changes.publication=other",
        "node.miss_queue=7",
    ]);
    let released = config::load(&layers).unwrap().config;
    let (mut converted, expected) = (
        RuntimeConfig::from(&released),
        config::load_layers(&layers).unwrap().config,
    );
    if let Some(OriginUrl::Postgres(url)) = &mut converted.origin.url {
        url.compat_changes = None;
    }
    assert_eq!(converted, expected);
    let debug_output = format!("{released:?}");
    assert!(debug_output.contains("miss_queue: 7,"), "{debug_output}");
    assert!(
        !debug_output.contains("sesame") && !debug_output.contains("advertise"),
        "{debug_output}"
    );
}

#[test]
fn only_the_released_config_reads_a_host_name_as_auto() {
    let layers = layers(&["process.host=cache-1"]);
    assert_eq!(
        config::load(&layers).unwrap().config.process.host,
        Host::Auto
    );
    assert_eq!(
        config::load_layers(&layers).unwrap().config.process.host,
        BindHost::Name("cache-1".into())
    );
}

#[tokio::test]
async fn a_built_in_origin_is_unwrapped_instead_of_bridged_twice() {
    let config = config::load(&layers(&["origin.url=postgres://u@127.0.0.1:1/app"]))
        .unwrap()
        .config;
    let Some(OriginUrl::Postgres(url)) = &config.origin.url else {
        panic!("{config:?}")
    };
    let [first, second] = ["one", "other"]
        .map(|name| crate::origin::open_postgres(url, &config.origin, name).unwrap());
    let backend = import(Arc::clone(&first));
    assert!(Arc::ptr_eq(&backend, &import(first)));
    assert!(!Arc::ptr_eq(&backend, &import(second)));
}

#[test]
fn the_mirror_follows_the_state_and_does_not_affect_equality() {
    let generation = |state: &crate::topology::State| state.groups().next().unwrap().generation.0;
    let mut state = following(1);
    let before = generation(&state);
    assert_eq!(state, following(1));
    state
        .apply(&Command::ResetGroup(GroupRef::Name("a".into())))
        .unwrap();
    assert_eq!(generation(&state), before + 1);
}

#[test]
fn a_group_with_an_unsupported_option_is_an_error() {
    let file = SourceFile {
        name: "groups.toml",
        text: "[groups.a]\nquery = 'SELECT $1'\nttl = '1m'\nnear_cache = true",
    };
    assert!(config::read_groups(file).is_ok());
    let error = config::parse_groups_where(file, |group| !group.near_cache).unwrap_err();
    assert!(
        error.to_string().contains("groups.a has an option"),
        "{error}"
    );
}
