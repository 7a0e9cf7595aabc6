/*
 * Default jemalloc options. The build script links this into the package's executables, tests and benchmarks, where it
 * replaces jemalloc's weak definition. It is C because exporting a symbol from Rust requires `unsafe`.
 * The _RJEM_MALLOC_CONF environment variable overrides individual options at run time.
 *
 * narenas:1       All threads fill the same pages. Per-thread arenas would stay fragmented after compaction.
 * dirty_decay_ms  Free pages count against a container's memory limit, so return them after 1 s instead of 10 s.
 * muzzy_decay_ms  Return them with MADV_DONTNEED, which lowers the resident size immediately.
 */
const char *_rjem_malloc_conf = "narenas:1,dirty_decay_ms:1000,muzzy_decay_ms:0";
