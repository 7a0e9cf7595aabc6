//! The tracing overhead of a request that is not traced.

use std::hint::black_box;

use gcache_runtime::metrics::Registry;
use gcache_runtime::trace::Tracer;

use crate::loopback::config;
use crate::measure::Meter;

/// The sampling decisions of a frontend and of a node.
fn ask(tracer: &Tracer, operations: usize, meter: &Meter) {
    let span = meter.begin();
    for _ in 0..operations {
        let request = black_box(tracer).request(black_box(None));
        black_box(request.context());
        let look_up = black_box(tracer).goes_on(black_box(None), "look up");
        black_box(look_up.is_traced());
    }
    meter.end(span);
}

pub(crate) fn off(operations: usize, meter: &Meter) {
    ask(&Tracer::default(), operations, meter);
}

/// With a collector, but no sampled request.
pub(crate) fn not_sampled(operations: usize, meter: &Meter) {
    let config = config(&[
        "trace.endpoint=http://127.0.0.1:9",
        "trace.sample_ratio=0.0",
    ]);
    let runtime = tokio::runtime::Runtime::new().expect("a machine that runs this has threads");
    let _inside = runtime.enter();
    let tracer = Tracer::spawn(&config, "counts", &Registry::new());
    ask(&tracer, operations, meter);
}
