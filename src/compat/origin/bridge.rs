//! Bridges between the released [`Origin`] trait and the internal [`Backend`] trait, one in each direction.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{FallbackLoad, Origin};
use crate::cache::LoadError;
use crate::config::PostgresUrl;
use crate::ids::GroupId;
use crate::metrics::Registry;
use crate::origin::memory::Memory;
use crate::origin::{
    Backend, BoxFuture, ChangeSource, FallbackRequest, Finding, MarkedRowCallback, OpenError,
    RowCallback, Timelines,
};
use crate::ownership::replica_fences::{Position, ServerRequirement};
use crate::topology::{CacheGroup, Group};

/// Adapts a backend to [`Origin`].
#[derive(Debug)]
struct Exported(Arc<dyn Backend>);

/// Adapts an externally implemented origin to [`Backend`]. Methods that [`Origin`] lacks use their defaults.
#[derive(Debug)]
pub(super) struct Imported<O>(pub(super) O);

/// The origins returned by [`export`]. The frozen trait does not support downcasting, so [`import`] identifies them by
/// address. The weak references prevent those addresses from being reused.
static EXPORTED: Mutex<Vec<Weak<Exported>>> = Mutex::new(Vec::new());

pub(super) fn export(backend: Arc<dyn Backend>) -> Arc<dyn Origin> {
    let origin = Arc::new(Exported(backend));
    let mut exported = EXPORTED.lock();
    exported.retain(|weak| weak.strong_count() > 0);
    exported.push(Arc::downgrade(&origin));
    origin
}

/// Converts an origin to a backend. An exported origin is unwrapped to its original backend, which preserves the
/// methods and group options that [`Origin`] lacks. Any other origin is bridged.
pub(in crate::compat) fn import(origin: Arc<dyn Origin>) -> Arc<dyn Backend> {
    let is_same = |weak: &&Weak<Exported>| std::ptr::addr_eq(weak.as_ptr(), Arc::as_ptr(&origin));
    let exported = EXPORTED.lock().iter().find(is_same).and_then(Weak::upgrade);
    match exported {
        Some(exported) => Arc::clone(&exported.0),
        None => Arc::new(Imported(origin)),
    }
}

type LoadFuture<'a, T> = BoxFuture<'a, Result<T, LoadError>>;

/// Implements both bridges from pairs of `Origin` and `Backend` methods. The methods in `with_group` take a group as
/// their first argument and return a [`LoadFuture`].
macro_rules! bridge {
    (
        with_group<$a:lifetime> { $( $old:ident = $new:ident($($arg:ident: $type:ty),*) -> $output:ty; )* }
        unchanged { $( $plain_old:ident = $plain_new:ident $(<$life:lifetime>)? ($($plain_arg:ident: $plain_type:ty),*) $(-> $plain_output:ty)?; )* }
    ) => {
        impl Origin for Exported {
            $( fn $old<$a>(&$a self, group: &$a Group, $($arg: $type),*) -> LoadFuture<$a, $output> {
                Box::pin(async move { self.0.$new(&group.into(), $($arg),*).await })
            } )*

            $( fn $plain_old $(<$life>)? (&$($life)? self, $($plain_arg: $plain_type),*) $(-> $plain_output)? {
                self.0.$plain_new($($plain_arg),*)
            } )*

            fn load_with_fallback<'a>(
                &'a self,
                load: FallbackLoad<'a>,
                on_row: &'a mut MarkedRowCallback<'_>,
            ) -> LoadFuture<'a, ()> {
                let FallbackLoad { group, keys, needs, max_silence } = load;
                Box::pin(async move {
                    let load = FallbackRequest { group: &group.into(), keys, needs, max_silence };
                    self.0.load_with_fallback(load, on_row).await
                })
            }

            fn blocked(&self, group: &Group) -> Option<LoadError> {
                self.0.blocked(&group.into())
            }
        }

        impl<O: Deref<Target: Origin> + Send + Sync + fmt::Debug> Backend for Imported<O> {
            $( fn $new<$a>(&$a self, group: &$a CacheGroup, $($arg: $type),*) -> LoadFuture<$a, $output> {
                Box::pin(async move { self.0.$old(&group.into(), $($arg),*).await })
            } )*

            $( fn $plain_new $(<$life>)? (&$($life)? self, $($plain_arg: $plain_type),*) $(-> $plain_output)? {
                self.0.$plain_old($($plain_arg),*)
            } )*

            fn load_with_fallback<'a>(
                &'a self,
                load: FallbackRequest<'a>,
                on_row: &'a mut MarkedRowCallback<'_>,
            ) -> LoadFuture<'a, ()> {
                let FallbackRequest { group, keys, needs, max_silence } = load;
                Box::pin(async move {
                    let load = FallbackLoad { group: &group.into(), keys, needs, max_silence };
                    self.0.load_with_fallback(load, on_row).await
                })
            }

            fn blocked(&self, group: &CacheGroup) -> Option<LoadError> {
                self.0.blocked(&group.into())
            }
        }
    };
}

bridge! {
    with_group<'a> {
        load = load(keys: &'a [Bytes], on_row: &'a mut RowCallback<'_>) -> ();
        load_where = load_fenced(keys: &'a [Bytes], needs: &'a [ServerRequirement], on_row: &'a mut RowCallback<'_>) -> ();
        check = check() -> ();
        check_key = check_key(key: &'a [u8]) -> ();
        inspect = inspect() -> Vec<Finding>;
    }
    unchanged {
        detect_schema_changes = detect_schema_changes<'a>(groups: &'a [GroupId]) -> LoadFuture<'a, Vec<GroupId>>;
        prepare = prepare() -> LoadFuture<'_, ()>;
        is_scarce = is_ramping_up() -> bool;
        wanted = desired_connections() -> u32;
        allow = limit_connections(connections: Option<u32>, cluster_limit: u32);
        are_kept = wait_for_connection_limit() -> BoxFuture<'_, ()>;
        has_replicas = has_replicas() -> bool;
        warnings = warnings() -> Vec<String>;
        group_warnings = group_warnings(group: GroupId) -> Vec<String>;
        is_away = is_unavailable() -> bool;
        probe = probe(timeout: Duration) -> BoxFuture<'_, bool>;
        network_restored = network_restored();
        replicas = replicas() -> Vec<(String, Result<(), String>)>;
        position = position() -> LoadFuture<'_, (i64, Position)>;
        watch_replicas = watch_replicas() -> BoxFuture<'_, ()>;
        tend = maintain() -> LoadFuture<'_, ()>;
        timelines = timelines() -> Option<Timelines>;
        change_source = change_source(url: Option<&PostgresUrl>) -> Option<Result<ChangeSource, OpenError>>;
        describe = describe() -> String;
        register = register(registry: &Registry);
    }
}

impl Origin for Memory {
    fn load<'a>(
        &'a self,
        group: &'a Group,
        keys: &'a [Bytes],
        on_row: &'a mut RowCallback<'_>,
    ) -> LoadFuture<'a, ()> {
        Box::pin(async move { Backend::load(self, &group.into(), keys, on_row).await })
    }

    fn check<'a>(&'a self, group: &'a Group) -> LoadFuture<'a, ()> {
        Box::pin(async move { Backend::check(self, &group.into()).await })
    }

    fn inspect<'a>(&'a self, group: &'a Group) -> LoadFuture<'a, Vec<Finding>> {
        Box::pin(async move { Backend::inspect(self, &group.into()).await })
    }

    fn describe(&self) -> String {
        Backend::describe(self)
    }
}
