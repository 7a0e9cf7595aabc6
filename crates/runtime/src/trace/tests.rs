//! Tests of trace sampling and rate limiting.

use super::*;
use crate::config::{Layers, TraceConfig, load_layers};

/// A tracer with a placeholder collector endpoint.
fn tracer(sample_ratio: f64, max_per_second: u32) -> Tracer {
    let mut config = load_layers(&Layers::default()).unwrap().config;
    config.trace = TraceConfig {
        endpoint: Some("http://127.0.0.1:9".into()),
        sample_ratio,
        max_per_second,
    };
    Tracer::spawn(&config, "gcache-node", &Registry::new())
}

const TRACED: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const NOT_TRACED: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";

#[tokio::test]
async fn the_callers_sampling_decision_overrides_the_sample_rate() {
    let (never, always) = (tracer(0.0, 100), tracer(1.0, 100));
    for (tracer, header, is_traced) in [
        (&never, Some(TRACED), true),
        (&always, Some(NOT_TRACED), false),
        (&always, Some(&b"nonsense"[..]), true),
        (&always, None, true),
        (&never, None, false),
        (&Tracer::default(), Some(TRACED), false),
    ] {
        assert_eq!(tracer.request(header).is_traced(), is_traced, "{header:?}");
    }
    let request = never.request(Some(TRACED));
    let context = request.context().expect("the request is traced");
    assert_eq!(context.to_string(), "4bf92f3577b34da6a3ce929d0e0e4736");
    let child = request.part("part", SpanKind::Internal);
    assert_eq!(
        child.context().map(|child| child.trace),
        Some(context.trace)
    );
    assert_ne!(child.context(), Some(context));
    assert!(never.goes_on(Some(context), "look up").is_traced());
    assert!(!never.goes_on(None, "look up").is_traced());
}

#[tokio::test(start_paused = true)]
async fn new_traces_are_rate_limited() {
    let tracer = tracer(1.0, 3);
    let begin = || {
        (0..10)
            .filter(|_| tracer.request(Some(TRACED)).is_traced())
            .count()
    };
    assert_eq!((begin(), begin()), (3, 0));
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(begin(), 3);
}
