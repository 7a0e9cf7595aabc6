# The project's recipes. `./justw NAME` installs the prerequisites of a recipe and runs it.

set positional-arguments

# Resolves features as a test build does, so that dependencies are compiled once per profile. Asking for examples
# makes Cargo take dev-dependencies into account. It builds none, because the only one needs the `fuzz` feature.
shared := "--features simulation --examples"

# One optimized build for process tests, simulations and instruction counts.
optimized := "--locked --features simulation --config .cargo/tested.toml"

target_directory := absolute_path(env("CARGO_TARGET_DIR", "target"))

# The release executable with the test features. It is a copy, because `release` builds another one in the same place.
tested_executable := target_directory / "tested/gcache"

# Images and benchmarks use link-time optimization, which takes minutes. GCACHE_BUILD_PROFILE=release skips it.
dist_profile := env("GCACHE_BUILD_PROFILE", "dist")

# The manual's check builds its images from the library that `tested` has compiled.
dist_flags := if env("CI_TESTED_GCACHE", "") == "" { "--locked" } else { optimized + " --bin gcache --examples" }
dist_executable := target_directory / dist_profile / "gcache"

# List the recipes
[private]
default:
    @just --list --unsorted

# Measure a small shop directly, through the proxy and with caching, on a temporary PostgreSQL
[group("everyday")]
demo: release
    @exec "${CARGO_TARGET_DIR:-target}/release/gcache" demo

# Run a three-node cluster in one process, on http://127.0.0.1:9999
[group("everyday")]
dev *ARGS: dev-binary
    @exec "${CARGO_TARGET_DIR:-target}/debug/gcache" dev "$@"

# Run the unit tests and an integration test of each feature, or any tests that nextest's ARGS select
[group("everyday")]
test *ARGS:
    @exec tests/run "$@"

# Run all tests that need no root, Git history or release build
[group("everyday")]
test-all:
    @exec tests/run --full

# Build and run only the unit tests of crates/CRATE, or those that nextest's ARGS select: the quickest check of an edit
[group("everyday")]
test-unit CRATE *ARGS:
    @# The package gcache has no library. Selecting it resolves features as the other recipes do.
    @exec cargo nextest run --features simulation --lib --package gcache --package "gcache-$@"

# Build and run only the integration tests that nextest's ARGS select
[group("everyday")]
test-it *ARGS:
    @exec cargo nextest run --features simulation --test it "$@"

# Format the code
[group("everyday")]
fmt:
    cargo fmt --all

# Run clippy and the script linters
[group("everyday")]
lint: lint-scripts lint-rust

[private]
lint-rust:
    @# A pattern, because --benches omits the targets with `bench = false`.
    cargo clippy --locked --lib --bins --tests --examples --bench '*' --features simulation,fuzz -- -D warnings
    @# The only check with exactly the features of a release.
    cargo clippy --locked --bin gcache -- -D warnings
    cargo clippy --locked --package dashboards --all-targets -- -D warnings
    cargo clippy --locked --package gcache-example --all-targets -- -D warnings

# Start a temporary PostgreSQL on loopback and print its URL
[group("everyday")]
pg *ARGS:
    @exec tests/postgres "$@"

# Run everything that must pass before a push
[group("everyday")]
ci:
    @.ci/run --in-place

# Build only the debug executable, target/debug/gcache
[group("build")]
dev-binary:
    @cargo build --bin gcache {{ shared }}

# Build for development
[group("build")]
build:
    cargo build --locked --all-targets

# Build for production
[group("build")]
release:
    cargo build --locked --release

# Build the executable of images and benchmarks, with link-time optimization: target/dist/gcache
[group("build")]
dist-binary:
    @case "{{ dist_profile }}" in dist | release) ;; *) echo "GCACHE_BUILD_PROFILE must be dist or release" >&2; exit 2 ;; esac
    cargo build --profile {{ dist_profile }} {{ dist_flags }}

# Build the documentation; a broken link is an error
[group("build")]
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --quiet --lib --bins {{ shared }} --no-deps --document-private-items

# Run the tests that `test-all` skips: privileged tests, the rolling upgrade, the soak test and simulations
[group("more tests")]
test-extended: && simulations
    @exec tests/run --extended

[private]
test-releases: tested
    GCACHE_TESTED="{{ tested_executable }}" tests/run --releases

# Run the origin tests on PostgreSQL 18, or those of them that nextest's ARGS select
[group("more tests")]
test-postgres-18 *ARGS: tested && reader-sql-18
    GCACHE_TEST_POSTGRES=18 GCACHE_TESTED="{{ tested_executable }}" \
        cargo nextest run --locked --features simulation --test it -E 'test(/^postgres::/)' "$@"

[private]
reader-sql-18:
    cd ecs && GCACHE_TEST_POSTGRES=18 python3 -m unittest --quiet tool.preflight.test_database.ReaderSql

# Run the simulations in the release profile, or those that ARGS select
[group("more tests")]
simulations *ARGS:
    @# The `simulation` feature injects bugs, to check that the simulations detect them.
    cargo test --release {{ optimized }} --test sim -- "$@"

# Run every kind of simulation for SEEDS seeds, starting at SEED, and print the trace of a violation
[group("more tests")]
sim SEEDS SEED="0":
    GCACHE_SIM_SEEDS="$1" GCACHE_SIM_SEED="$2" cargo test --release {{ optimized }} --test sim -- violates_a_guarantee --nocapture

# One optimized build for the executable under test, the simulations and the instruction counts.
[private]
tested:
    @# Without a test target, Cargo would resolve other features and rebuild the dependencies.
    cargo build --quiet --release {{ optimized }} --bin gcache --test sim --bench counts
    @install -D "${CARGO_TARGET_DIR:-target}/release/gcache" "{{ tested_executable }}"

# Build the previous release for the upgrade tests, once
[group("more tests")]
previous-release:
    @tests/previous-release

# Test with third-party clients: Redis clients, schemathesis, grpcio, h2load and the code in examples/
[group("more tests")]
foreign: tested foreign-build
    @NODE_MODULES="$HOME/.cache/gcache/tools/foreign/" "$HOME/.cache/gcache/tools/foreign/bin/python" \
        tests/foreign/run.py "{{ tested_executable }}" "{{ target_directory }}/debug"

# Test the driver hooks, or the scenarios that ARGS name; `transfers --operations 100000` runs the long concurrency test
[group("more tests")]
test-hooks *ARGS: tested
    @PYTHONPATH=tests/foreign "$HOME/.cache/gcache/tools/foreign/bin/python" -m hooks "{{ tested_executable }}" "$@"

# Test the proxy, or the scenarios that ARGS name; --all-drivers adds JDBC, pgx, PDO and Ruby's pg
[group("more tests")]
test-proxy *ARGS: tested
    @PYTHONPATH=tests/foreign "$HOME/.cache/gcache/tools/foreign/bin/python" -m proxy "{{ tested_executable }}" "$@"

# Compare statement groups with PostgreSQL, on random statements and many spellings; --seeds N runs longer
[group("more tests")]
differential *ARGS: tested
    @"$HOME/.cache/gcache/tools/foreign/bin/python" tests/differential/run.py "{{ tested_executable }}" "$@"

[private]
foreign-build:
    cargo build --quiet --locked --package gcache-example --bins --examples

# Run the shell blocks of the manual as written, or those of the given PAGES; needs root
[group("more tests")]
manual *PAGES: tested
    @# The pages run without a network.
    cargo fetch --locked --quiet --target host-tuple
    @# Their executable has the test features, and must not stay at the path of the production build.
    trap 'rm -f "{{ target_directory }}/release/gcache"' EXIT; python3 .ci/manual.py "$@"

# Check N invalidation histories against real processes while injecting faults
[group("more tests")]
histories N:
    GCACHE_HISTORIES="$1" cargo test --locked --features simulation --test it -- thousands_of_histories --nocapture

# Run the soak test for MINUTES with the release executable; seed 0 enables every feature
[group("more tests")]
soak MINUTES="10" SEED="0": tested
    GCACHE_TESTED="{{ tested_executable }}" GCACHE_SOAK_SECONDS="$(($1 * 60))" GCACHE_SOAK_SEED="$2" \
        cargo test --locked --features simulation --test it -- under_mixed_load_and_faults --nocapture

# Run the soak test of followed groups, with MINUTES of load between its faults and migrations; SEED orders the migrations
[group("more tests")]
soak-follow MINUTES="10" SEED="0": tested
    GCACHE_TESTED="{{ tested_executable }}" GCACHE_SOAK_SECONDS="$(($1 * 60))" GCACHE_SOAK_SEED="$2" \
        cargo test --locked --features simulation --test it -- faults::soak::follow:: --nocapture

# Fuzz the parsers for 300 seconds per target: [SECONDS] [http keys wire state url settings pgoutput resp proxy]
[group("more tests")]
fuzz *ARGS:
    @exec tests/fuzz/run "$@"

# Replace all three voters N times under load
[group("more tests")]
rollovers N:
    GCACHE_ROLLOVERS="$1" cargo test --locked --features simulation --test it -- all_voters_are_replaced --nocapture

# Print the trace of a cache stampede as a tree
[group("more tests")]
trace:
    cargo test --locked --features simulation --test it -- a_stampede_is_one_load --nocapture

# Start a temporary PostgreSQL primary with two replicas that can be delayed, frozen and promoted
[group("more tests")]
pg-cluster *ARGS:
    @exec tests/pg-cluster "$@"

# Check the formatting
[group("checks")]
fmt-check:
    cargo fmt --all -- --check

# Check shell, Python, JavaScript, TypeScript and compose.yaml, and test the checks in .ci/
[group("checks")]
lint-scripts:
    python3 .ci/lint_scripts.py
    python3 -m unittest discover --quiet --start-directory .ci
    docker-compose --file compose.yaml config --quiet

# Check that each role accepts the built-in configuration
[group("checks")]
config-check: dev-binary
    "${CARGO_TARGET_DIR:-target}/debug/gcache" node --print-config >/dev/null
    "${CARGO_TARGET_DIR:-target}/debug/gcache" frontend --print-config >/dev/null

# Check the dependencies: bans, licenses and sources
[group("checks")]
deny:
    cargo deny --locked check bans licenses sources

# Check the dependencies against the RustSec advisory database, which is fetched from GitHub
[group("checks")]
advisories:
    cargo deny --locked check advisories

# Compare instruction and allocation counts of the hot paths with the baseline; --bless updates it
[group("benchmarks")]
counts *ARGS:
    cargo bench --quiet {{ optimized }} --bench counts -- "$@"

# Measure the eviction policy's hit ratio, or run the benchmark that ARGS select
[group("benchmarks")]
bench *ARGS:
    cargo bench "$@"

# Compare CPU time per request of two executables in interleaved rounds: A B [ROUNDS]
[group("benchmarks")]
turns *ARGS:
    @exec bench/turns "$@"

# Profile a GET in the frontend and the node, and write docs/images/get.svg
[group("benchmarks")]
profile: dist-binary
    bench/profile "{{ dist_executable }}" docs/images/get.svg

# Benchmark against other caches and PostgreSQL; takes up to 20 minutes
[group("benchmarks")]
bench-rivals *ARGS:
    @case " $* " in *" --gcache"[\ =]* | *" --help "* | *" -h "*) cargo bench {{ optimized }} --bench rivals -- "$@" ;; \
        *) just dist-binary && cargo bench {{ optimized }} --bench rivals -- --gcache "{{ dist_executable }}" "$@" ;; esac

# Measure Raft commit latency on three nodes
[group("benchmarks")]
bench-control *ARGS: dist-binary
    GCACHE_TESTED="{{ dist_executable }}" cargo bench {{ optimized }} --bench cluster -- control "$@"

# Measure latency, rate, failover and staleness of groups with `follow`; ARGS select parts
[group("benchmarks")]
bench-follow *ARGS: dist-binary
    GCACHE_TESTED="{{ dist_executable }}" cargo bench {{ optimized }} --bench cluster -- follow "$@"

# Measure statement groups and the proxy; ARGS select parts: oscar, machina, vendure, redmine, dashboard, unique, relay, joins, hits, learning, setup or unfavorable
[group("benchmarks")]
bench-statements *ARGS: dist-binary
    bench/statements/run "{{ dist_executable }}" "$@"

# Preview the dashboards without Grafana, on a local cluster with load and faults
[group("monitoring")]
monitor *ARGS: dev-binary preview
    @exec node grafana/preview/monitor.mjs "$@"

# Generate grafana/dashboards/ from grafana/panels/
[group("monitoring")]
dashboards:
    cargo run --locked --quiet --package dashboards

# Check that the generated dashboards are current, and test the alert rules
[group("monitoring")]
dashboards-check:
    cargo test --locked --quiet --package dashboards
    cargo run --locked --quiet --package dashboards -- --check
    promtool check config --lint=none grafana/prometheus/prometheus.yml
    promtool test rules grafana/prometheus/tests/*.yml
    PYTHONPATH=grafana python3 -m unittest discover --quiet --start-directory grafana/drills/tests

# Regenerate every picture in docs/images/ but processes.svg, which is its own source
[group("monitoring")]
pictures: dashboards-preview profile
    python3 bench/statements/chart.py

# Regenerate the screenshots in docs/images/dashboards/; takes six minutes
[group("monitoring")]
dashboards-preview: release preview
    node grafana/preview/monitor.mjs --port 0 --gcache "${CARGO_TARGET_DIR:-target}/release/gcache" --shoot docs/images/dashboards

[private]
preview:
    cd grafana/preview && npm install --ignore-scripts --legacy-peer-deps --no-audit --no-fund --no-package-lock --loglevel=error
    cd grafana/preview && node build.mjs

# Check that no alert fires during a join, a group change and a leave; takes ten minutes
[group("monitoring")]
alerts-silent: dev-binary preview
    node grafana/preview/monitor.mjs --port 0 --calm

# Stage incidents against a real Prometheus, or those that ARGS name, and check the alerts and the Overview tiles
[group("monitoring")]
drills *ARGS: release
    @PYTHONPATH=grafana exec python3 -m drills --gcache "${CARGO_TARGET_DIR:-target}/release/gcache" "$@"

# Build a deb, an archive, the hooks' wheel and npm tarball, and their checksums: target/packages/
[group("packaging")]
dist: dist-binary
    @config/package/build "{{ dist_executable }}" "{{ target_directory }}/packages"

# Build the container image without Docker: target/image/gcache.tar
[group("packaging")]
image: dist-binary
    @ecs/image/build "{{ dist_executable }}" "${CARGO_TARGET_DIR:-target}/image"

# Smoke-test the image in Docker with a node, a frontend and an operator command
[group("packaging")]
image-try: image
    @ecs/image/try "${CARGO_TARGET_DIR:-target}/image/gcache.tar" \
        "gcache:$("{{ dist_executable }}" --version | cut -d ' ' -f 2)"

# Write a CycloneDX software bill of materials to gcache.cdx.json
[group("packaging")]
sbom:
    cargo cyclonedx --quiet --format json --describe binaries --target x86_64-unknown-linux-gnu
    @rm -f grafana/generator/*.cdx.json
    @sed "s|file://$PWD|file:///gcache|g" gcache_bin.cdx.json >gcache.cdx.json && rm gcache_bin.cdx.json

# Test the package's version, contents and example configuration, without installing it
[group("packaging")]
package-check: tested
    GCACHE_TESTED="{{ tested_executable }}" python3 -m unittest discover --quiet --start-directory tests/release

# Run the slow checks of a release, or the given STEPS: workflow lint deb archive upgrade systemd cargo-install kubernetes old-postgres new-postgres mixed-versions ecs hooks proxy manual job-tests job-extended job-hooks job-linters
[group("packaging")]
release-check *STEPS:
    @# These steps need no packages.
    @steps=$(tests/release/run --list "$@") && if echo "$steps" | grep -qvxE 'workflow|cargo-install|(old|new)-postgres|mixed-versions|ecs|hooks|proxy|manual|job-.*'; then just dist; fi
    @tests/release/run "{{ target_directory }}/packages" "$@"

# Record this checkout as the release NAME, for the compatibility checks
[group("packaging")]
record-release NAME: dev-binary
    python3 .ci/compat.py record "$1" "${CARGO_TARGET_DIR:-target}/debug/gcache"

# Create or update a deployment on AWS: ENV [PARAMETER=VALUE ...] [--keep-images] [--groups FILE] [--dry-run]
[group("AWS")]
deploy *ARGS:
    @# Check the prerequisites first, because the build takes minutes.
    @case " $* " in *" --dry-run "* | *" --check "* | *" --keep-images "* | *" Image="* | *" --help "* | *" -h "*) ;; *) just ecs-tool deploy --check "$@" && just image ;; esac
    @just ecs-tool deploy "$@"

# Apply a groups file to a deployment, and grant its nodes access to the tables
[group("AWS")]
groups ENV FILE:
    @just ecs-tool groups "$@"

# Print the SQL that creates gcache's read-only role in an existing database: ENV [--groups FILE]
[group("AWS")]
reader-sql *ARGS:
    @just ecs-tool reader-sql "$@"

# Print the CA certificate that clients need for a deployment without a domain name
[group("AWS")]
client-ca ENV:
    @just ecs-tool client-ca "$@"

# Roll back to the previous deployment
[group("AWS")]
rollback ENV:
    @just ecs-tool rollback "$@"

# Change the number or size of the nodes: ENV nodes=6 | cpu=4096 memory=8192
[group("AWS")]
scale *ARGS:
    @just ecs-tool scale "$@"

# Show the ECS services and the cluster status of a deployment
[group("AWS")]
status ENV:
    @just ecs-tool status "$@"

# Run an operator command inside the VPC: ENV cluster status
[group("AWS")]
operator *ARGS:
    @just ecs-tool operator "$@"

# Rotate the mTLS certificate authorities of a deployment without downtime
[group("AWS")]
certs ENV:
    @just ecs-tool certs "$@"

# Save a snapshot of the cluster state to S3, in addition to the daily one
[group("AWS")]
snapshot ENV:
    @just ecs-tool snapshot "$@"

# Recover from a lost quorum, using the Raft logs or a snapshot: ENV [--from NAME|latest] [--dry-run]
[group("AWS")]
recover *ARGS:
    @just ecs-tool recover "$@"

# Print the logs of a deployment
[group("AWS")]
logs *ARGS:
    @just ecs-tool logs "$@"

# Print the ECS task definitions, for use with another deployment tool
[group("AWS")]
task-definitions ENV:
    @just ecs-tool task-definitions "$@"

# Delete a deployment, after confirmation
[group("AWS")]
destroy *ARGS:
    @just ecs-tool destroy "$@"

# `./justw` runs this script itself for the recipes that build nothing, so that they need no just.
[private]
ecs-tool *ARGS:
    @exec ecs/run "$@"

# Start or stop the local ECS, or inject faults; `./justw deploy local` deploys to it
[group("local ECS")]
ecs-local *ARGS:
    @just ecs-python local "$@"

# Check the CloudFormation stacks with cfn-lint and project rules; --bless regenerates their documentation
[group("local ECS")]
infra-check *ARGS:
    "$HOME/.cache/gcache/tools/ecs/bin/cfn-lint" --regions us-east-1 eu-central-1 ap-southeast-2 -- ecs/*.yaml
    cd ecs && "$HOME/.cache/gcache/tools/ecs/bin/python" -m check "$@"
    cd ecs && "$HOME/.cache/gcache/tools/ecs/bin/python" -m unittest --quiet check.tests check.test_exposition check.test_models local.tests local.test_health local.test_launch tool.tests
    "$HOME/.cache/gcache/tools/ecs/bin/python" -m unittest discover --quiet --start-directory grafana/exporter/tests

# Test deployments on the local ECS under load: a new database, an existing one, and an update of the previous release
[group("local ECS")]
infra-try: infra-check tested previous-release
    @just infra-scenarios

# Each has its own local ECS, and mostly waits.
[private, parallel]
infra-scenarios: (infra-scenario "deployment") (infra-scenario "existing") (infra-scenario "upgrade")

[private]
infra-scenario NAME:
    @just ecs-python "check.$1" "{{ tested_executable }}"

# Run operational scenarios on the local ECS, or those that ARGS name, and write bench/results/ecs/
[group("local ECS")]
ecs-week *ARGS: dist-binary
    @just ecs-python check.week "$(realpath "{{ dist_executable }}")" "$@"

# Run an application through scaling, kills, a lost zone and a deployment on the local ECS, or the faults that ARGS name
[group("local ECS")]
ecs-faults *ARGS: dist-binary
    @just ecs-python check.faults "$(realpath "{{ dist_executable }}")" "$@"

# Run an experiment on the local ECS: scaling, stampede, fault, zone, zone-balancer, zone-primary, cost or all [--quick]
[group("local ECS")]
experiment *ARGS: dist-binary
    @executable=$(realpath "{{ dist_executable }}"); \
        case " $* " in *" --naive "*) just naive; executable=$executable-naive ;; esac; \
        just ecs-python check.experiment "$executable" "$@"

# The executable that experiments are compared with: without singleflight and standbys
[private]
naive:
    @cargo build --locked --quiet --profile {{ dist_profile }} --features naive --bin gcache
    @cp "{{ dist_executable }}" "{{ dist_executable }}-naive"
    @# Restores the regular executable.
    @cargo build --locked --quiet --profile {{ dist_profile }} --bin gcache

[private]
ecs-python *ARGS:
    @PYTHONPATH=ecs exec "$HOME/.cache/gcache/tools/ecs/bin/python" -m "$@"

# The rest are the stages of .ci/run.

# The repository checks of `test`, without Cargo, which would first build every dependency.
[private]
repository-check:
    @mkdir -p "{{ target_directory }}/tmp"
    CARGO_MANIFEST_DIR="$PWD" rustc --edition 2024 -O --test tests/house/main.rs -o "{{ target_directory }}/tmp/house"
    @"{{ target_directory }}/tmp/house" --quiet

# These need no long build, so they fail within minutes.
[private, parallel]
ci-early: (ci-step "fmt-check") (ci-step "repository-check") (ci-step "lint-scripts") (ci-step "deny")

[private]
ci-build: ci-early
    @# In a first build, both profiles would compile RocksDB before ccache has it.
    @[ -x "{{ tested_executable }}" ] || .ci/timed first-build just dev-binary

# Runs beside `test`. It uses only the release profile, because Cargo locks a profile's directory while it builds.
[private]
ci-background: (ci-step "tested")

# Builds and tests of processes leave a core idle at times, so CPU-bound checks run beside them at the lowest priority.
[private, parallel]
ci-rest: ci-processes ci-static-checks

# `tested` waits for the background build. Only the lowest priority may run beside `counts`: starved of CPU, it would
# count timeouts and split batches.
[private]
ci-processes: (ci-step "foreign-build") tested ci-suites (ci-step "counts")

[private, parallel]
ci-suites: (ci-step "test-rest") ci-clients

[private]
test-rest:
    GCACHE_TESTED="{{ tested_executable }}" tests/run --ci

[private]
ci-clients: (ci-step "foreign")
    @.ci/timed test-hooks just --no-deps test-hooks --quick
    @.ci/timed test-proxy just --no-deps test-proxy
    @.ci/timed differential just --no-deps differential --seeds 2

[private]
ci-static-checks: (ci-idle "lint-rust") (ci-idle "doc") (ci-idle "simulations") (ci-idle "dashboards-check")

# Without dependencies, which are steps of their own.
[private]
ci-step RECIPE:
    @.ci/timed "$1" just --no-deps "$1"

[private]
ci-idle RECIPE:
    @nice -n 19 .ci/timed "$1" just --no-deps "$1"
