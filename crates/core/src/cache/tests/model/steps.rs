//! The operations of the model test, and their random generator.

use proptest::prelude::*;

use super::{KEYS, LoadErrorKind, Role, UNAVAILABLE};

#[derive(Clone, Debug)]
pub(super) enum Step {
    Lookup { key: u8, role: Role },
    Finish { index: usize, loaded: Reply },
    Abandon { index: usize },
    Leave { index: usize },
    Delete { key: u8 },
    Expire { key: u8 },
    Reset { group: u32 },
    NewTenure { inherits: bool },
    Advance { ms: u64 },
    Sweep { max: usize },
}

#[derive(Clone, Debug)]
pub(super) enum Reply {
    Value(usize),
    Absent,
    Failed(LoadErrorKind),
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    let role =
        prop_oneof![6 => Just(Role::Owner), 2 => Just(Role::Standby), 1 => Just(Role::LastResort)];
    let reply = prop_oneof![
        6 => (4usize..300).prop_map(Reply::Value),
        1 => (300usize..8_000).prop_map(Reply::Value),
        1 => Just(Reply::Absent),
        2 => Just(Reply::Failed(UNAVAILABLE)),
        1 => Just(Reply::Failed(LoadErrorKind::Overloaded)),
    ];
    let index = 0usize..8;
    prop_oneof![
        30 => (0..KEYS, role).prop_map(|(key, role)| Step::Lookup { key, role }),
        24 => (index.clone(), reply).prop_map(|(index, loaded)| Step::Finish { index, loaded }),
        2 => index.clone().prop_map(|index| Step::Abandon { index }),
        4 => index.prop_map(|index| Step::Leave { index }),
        4 => (0..KEYS).prop_map(|key| Step::Delete { key }),
        3 => (0..KEYS).prop_map(|key| Step::Expire { key }),
        1 => (0u32..2).prop_map(|group| Step::Reset { group }),
        2 => any::<bool>().prop_map(|inherits| Step::NewTenure { inherits }),
        10 => prop_oneof![0u64..50, 100u64..700, 1_000u64..6_000].prop_map(|ms| Step::Advance { ms }),
        2 => (0usize..5).prop_map(|max| Step::Sweep { max }),
    ]
}
