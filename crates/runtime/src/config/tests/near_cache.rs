//! Tests of the `[near_cache]` section.

use crate::config::{ByteSize, ConfigError, Layers, load_layers, sections::NearCacheConfig};

fn load_with(set: &str) -> Result<NearCacheConfig, ConfigError> {
    let layers = Layers {
        sets: vec![set.into()],
        ..Layers::default()
    };
    load_layers(&layers).map(|loaded| loaded.config.near_cache)
}

#[test]
fn the_tracking_budget_has_a_default_and_can_be_set() {
    let defaults = load_layers(&Layers::default()).unwrap().config;
    assert_eq!(defaults.near_cache.tracking_memory, ByteSize::mib(32));
    let smallest = load_with("near_cache.tracking_memory=1KiB").unwrap();
    assert_eq!(smallest.tracking_memory, ByteSize::kib(1));
}

#[test]
fn invalid_settings_are_rejected_with_the_remedy() {
    for (set, expected) in [
        ("near_cache.tracking_memory=0B", "expected a size from"),
        ("near_cache.tracking_memory=17GiB", "expected a size from"),
        ("near_cache.max_age=100ms", "unknown setting"),
    ] {
        let error = load_with(set).unwrap_err().to_string();
        assert!(error.contains(expected), "{set}: {error}");
    }
}
