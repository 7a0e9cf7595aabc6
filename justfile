# What is done with this repository, by name. `./justw NAME` installs what is missing first.

set positional-arguments

# Resolves features as a test build does, so that dependencies are compiled once per profile. There are no examples:
# asking for them makes Cargo take dev-dependencies into account without building them.
shared := "--features simulation --examples"

# The release executable with the test features. It is a copy, because `release` builds another one in the same place.
tested_executable := absolute_path(env("CARGO_TARGET_DIR", "target")) / "tested/gcache"

# List the recipes
[private]
default:
    @just --list --unsorted

# Run a whole cluster in one process: frontend on http://127.0.0.1:9999
dev *ARGS: dev-binary
    @exec "${CARGO_TARGET_DIR:-target}/debug/gcache" dev "$@"

# Build only the debug executable, target/debug/gcache
dev-binary:
    @cargo build --bin gcache {{ shared }}

# Start a throw-away PostgreSQL on loopback: its URL is the first line
pg *ARGS:
    @exec tests/postgres "$@"

# Start a throw-away PostgreSQL with two replicas, which lag, freeze and are promoted on command
pg-cluster *ARGS:
    @exec tests/pg-cluster "$@"

# Run the tests that need no root, Git history or release build, or those that nextest's ARGS select
test *ARGS:
    @exec tests/run "$@"

# Run the tests that `test` skips: privileged tests, mixed versions and simulations
test-extended: && simulations
    @exec tests/run --extended

# Run the simulations, optimised: else they take five times as long
simulations *ARGS:
    @# The feature lets them make a driver's mistakes, to see that these are found.
    cargo test --locked --release --features simulation --test sim -- "$@"

# All that runs for long is optimised, and built at once: processes, simulations and counts. The tests themselves are not.
[private]
tested:
    @# With the same targets each time: without tests cargo would choose other features of dependencies, and build all anew.
    cargo build --locked --quiet --release --features simulation --bin gcache --test sim --bench counts
    @install -D "${CARGO_TARGET_DIR:-target}/release/gcache" "{{ tested_executable }}"

# Build the older executables for the mixed-version tests, once
oldest-release:
    @tests/oldest-release

# Try gcache with clients of others: schemathesis, grpcio, h2load, and the examples of docs/applications.md
foreign: tested
    @NODE_MODULES="$HOME/.cache/gcache/tools/foreign/" "$HOME/.cache/gcache/tools/foreign/bin/python" \
        tests/foreign/run.py "{{ tested_executable }}"

# Simulate SEEDS clusters from seed SEED on, as many wild ones, as many histories of ownership and a tenth as many rollouts; one that breaks a promise tells how
sim SEEDS SEED="0":
    GCACHE_SIM_SEEDS="$1" GCACHE_SIM_SEED="$2" cargo test --locked --release --features simulation --test sim -- breaks_a_promise --nocapture

# Verify N histories on real processes, with every fault in turn: changes of rows that are deleted or reset
histories N:
    GCACHE_HISTORIES="$1" cargo test --locked --features simulation --test it -- thousands_of_histories --nocapture

# Replace all voters of three nodes within seconds, N times in a row, under load
rollovers N:
    GCACHE_ROLLOVERS="$1" cargo test --locked --features simulation --test it -- all_voters_are_replaced --nocapture

# Print the trace of a stampede as a tree: who loaded, and who waited for that load
trace:
    cargo test --locked --features simulation --test it -- a_stampede_is_one_load --nocapture

# Run everything that must pass before a push
ci: tested && ci-rest
    GCACHE_TESTED="{{ tested_executable }}" just test

# Everything in `ci` after `test`.
[private]
ci-rest: fmt-check tested oldest-release ci-lanes manual

# Process tests mostly wait for timeouts. CPU-bound checks fill that time, at the lowest priority.
[private, parallel]
ci-lanes: ci-processes ci-compute

[private]
ci-processes: && foreign infra-try
    GCACHE_TESTED="{{ tested_executable }}" tests/run --extended

[private]
ci-compute:
    nice -n 19 just ci-checks

# Dependencies, because on a command line `simulations` would take the others as arguments. `release` is for `manual`.
[private]
ci-checks: simulations counts lint dashboards-check api-check deny release

# Run the shell blocks of the manual as written, or those of the given PAGES; needs root
manual *PAGES:
    @# The pages run without a network.
    cargo fetch --locked --quiet --target host-tuple
    python3 .ci/manual.py "$@"

# Check that every public Rust path of a release still exists
api-check: && doc
    python3 .ci/compat.py check-rust

# Record this checkout as the release NAME, for the compatibility checks
record-release NAME: dev-binary
    python3 .ci/compat.py record "$1" "${CARGO_TARGET_DIR:-target}/debug/gcache"

# Check that each role accepts the built-in configuration
config-check: dev-binary
    "${CARGO_TARGET_DIR:-target}/debug/gcache" node --print-config >/dev/null
    "${CARGO_TARGET_DIR:-target}/debug/gcache" frontend --print-config >/dev/null

# Make grafana/dashboards/ from grafana/panels/
dashboards:
    cargo run --locked --quiet --package dashboards

# Check that dashboards are as they would be made, and that alerts fire when they should
dashboards-check:
    cargo test --locked --quiet --package dashboards
    cargo run --locked --quiet --package dashboards -- --check
    promtool check config --lint=none grafana/prometheus/prometheus.yml
    promtool test rules grafana/prometheus/tests/*.yml

# Show all dashboards in the browser, without Grafana: a cluster on loopback with load and faults
monitor *ARGS: dev-binary preview
    @exec node grafana/preview/monitor.mjs "$@"

# Run ten ordinary minutes with a join, a change of the groups and a leave, in which no alert may fire
alerts-silent: dev-binary preview
    node grafana/preview/monitor.mjs --port 0 --calm

# Draw docs/images/dashboards/ from such a cluster: six minutes
dashboards-preview: dev-binary preview
    node grafana/preview/monitor.mjs --port 0 --shoot docs/images/dashboards

[private]
preview:
    cd grafana/preview && npm install --ignore-scripts --legacy-peer-deps --no-audit --no-fund --no-package-lock --loglevel=error
    cd grafana/preview && node build.mjs

# Run the benchmarks, or those that ARGS select
bench *ARGS:
    cargo bench "$@"

# Count what the hot paths cost and compare it with what is kept; --bless keeps it
counts *ARGS:
    @# With the feature that the simulations have, so that one optimised library serves both.
    cargo bench --locked --quiet --features simulation --bench counts -- "$@"

# Compare the processor time per request of two gcache executables that take turns: A B [ROUNDS]
turns *ARGS:
    @exec bench/turns "$@"

# Draw where the processor time of one GET goes, in the frontend and in the node
profile: release
    bench/profile "${CARGO_TARGET_DIR:-target}/release/gcache" docs/images/get.svg

# Compare with nginx and memcached, groupcache and Redis on this machine: half an hour, or five minutes with --quick
bench-rivals *ARGS:
    cargo bench --bench rivals -- "$@"

# Measure the commits and the idle load of three real nodes on this machine's disk
bench-control *ARGS:
    cargo bench --bench cluster -- control "$@"

# Measure how fast a cluster forms, heals and tells, with real processes that are killed
bench-faults *ARGS:
    cargo bench --bench cluster -- faults "$@"

# Watch clusters under load while nodes join, leave and die; NAMEs select scenarios
bench-moves *ARGS:
    cargo bench --bench cluster -- moves "$@"

# Format the code
fmt:
    cargo fmt --all

# Check the format
fmt-check:
    cargo fmt --all -- --check

# Check the code and the scripts for what a reviewer should not have to say
lint: lint-scripts
    @# By pattern: those that are only run when named are not among all benches.
    cargo clippy --locked --lib --bins --tests --bench '*' --features simulation -- -D warnings
    cargo clippy --locked --package dashboards --all-targets -- -D warnings

# Check shell, Python, JavaScript, TypeScript and compose.yaml, and test the checks in .ci/
lint-scripts:
    python3 .ci/lint_scripts.py
    python3 -m unittest discover --quiet --start-directory .ci
    docker-compose --file compose.yaml config --quiet

# Build the documentation; a broken link is an error
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --quiet --lib {{ shared }} --no-deps --document-private-items

# Build for development
build:
    cargo build --locked --all-targets

# Build for production
release:
    cargo build --locked --release

# Make the container image, without Docker: target/image/gcache.tar
image: release
    @ecs/image/build "${CARGO_TARGET_DIR:-target}/release/gcache" "${CARGO_TARGET_DIR:-target}/image"

# Run that image in Docker: a node, a frontend, and an operator's command
image-try: image
    @ecs/image/try "${CARGO_TARGET_DIR:-target}/image/gcache.tar" \
        "gcache:$("${CARGO_TARGET_DIR:-target}/release/gcache" --version | cut -d ' ' -f 2)"

# Bring gcache to AWS, or change it there: ENV [PARAMETER=VALUE ...] [--keep-images] [--groups FILE] [--dry-run]
deploy *ARGS:
    @# What is missing is said before minutes of building.
    @case " $* " in *" --dry-run "* | *" --keep-images "* | *" Image="* | *" --help "* | *" -h "*) ;; *) just ecs-tool deploy --check "$@" && just image ;; esac
    @just ecs-tool deploy "$@"

# Have a cluster on AWS take over other groups, and let its nodes read new tables
groups ENV FILE:
    @just ecs-tool groups "$@"

# Bring back what ran before the last deployment
rollback ENV:
    @just ecs-tool rollback "$@"

# Run more or fewer nodes, or replace them by larger ones, one at a time: ENV nodes=6 | cpu=4096 memory=8192
scale *ARGS:
    @just ecs-tool scale "$@"

# Say what runs on AWS, and what the cluster says of itself
status ENV:
    @just ecs-tool status "$@"

# Run an operator's command inside the VPC: ENV cluster status
operator *ARGS:
    @just ecs-tool operator "$@"

# Replace the authorities by which processes on AWS prove themselves, while they serve
certs ENV:
    @just ecs-tool certs "$@"

# Keep a cluster's state in S3 now, as happens once a day
snapshot ENV:
    @just ecs-tool snapshot "$@"

# Found a cluster anew that has lost most of its voters, from their logs or from a snapshot: ENV [--from NAME|latest] [--dry-run]
recover *ARGS:
    @just ecs-tool recover "$@"

# Print what all processes on AWS write
logs *ARGS:
    @just ecs-tool logs "$@"

# Print the task definitions as ECS registers them, for who deploys by other means
task-definitions ENV:
    @just ecs-tool task-definitions "$@"

# Delete an environment; it asks first
destroy *ARGS:
    @just ecs-tool destroy "$@"

[private]
ecs-tool *ARGS:
    @target=${CARGO_TARGET_DIR:-target}; \
        PYTHONPATH=ecs exec python3 -m tool --image "$target/image" --gcache "$target/release/gcache" "$@"

# Check the stacks for AWS: by cfn-lint in three regions, and by rules of our own; --bless writes what docs/ says of them
infra-check *ARGS:
    "$HOME/.cache/gcache/tools/ecs/bin/cfn-lint" --regions us-east-1 eu-central-1 ap-southeast-2 -- ecs/*.yaml
    cd ecs && "$HOME/.cache/gcache/tools/ecs/bin/python" -m check "$@"
    cd ecs && "$HOME/.cache/gcache/tools/ecs/bin/python" -m unittest --quiet check.tests local.tests tool.tests

# Deploy them on a local ECS, under load: another image, a killed node, a broken image, a rollback
infra-try: infra-check tested
    @just ecs-python check.deployment "{{ tested_executable }}"

# Bring a local ECS up or down, and break things in it; `just deploy local` deploys to it
ecs-local *ARGS:
    @just ecs-python local "$@"

# Live through an ordinary week on the local ECS, or through the NAMEd parts of it: bench/results/ecs/
ecs-week *ARGS: release
    @just ecs-python check.week "$(realpath "${CARGO_TARGET_DIR:-target}")/release/gcache" "$@"

# Hold what is claimed of gcache against what it does, on a local ECS: scaling, stampede, fault, cost or all; --quick
experiment *ARGS: release
    @release=$(realpath "${CARGO_TARGET_DIR:-target}")/release; executable=$release/gcache; \
        case " $* " in *" --naive "*) just naive; executable=$release/gcache-naive ;; esac; \
        just ecs-python check.experiment "$executable" "$@"

# The executable that experiments are compared with: without singleflight and standbys
[private]
naive:
    @cargo build --locked --quiet --release --features naive --bin gcache
    @release=${CARGO_TARGET_DIR:-target}/release; cp "$release/gcache" "$release/gcache-naive"
    @# Whoever asks for the release next finds that.
    @cargo build --locked --quiet --release --bin gcache

[private]
ecs-python *ARGS:
    @PYTHONPATH=ecs exec "$HOME/.cache/gcache/tools/ecs/bin/python" -m "$@"

# Write what the executable is made of to gcache.cdx.json (CycloneDX)
sbom:
    cargo cyclonedx --quiet --format json --describe binaries --target x86_64-unknown-linux-gnu
    @rm -f grafana/generator/*.cdx.json
    @sed "s|file://$PWD|file:///gcache|g" gcache_bin.cdx.json >gcache.cdx.json && rm gcache_bin.cdx.json

# Check the dependencies: bans, licenses and sources
deny:
    cargo deny --locked check bans licenses sources
