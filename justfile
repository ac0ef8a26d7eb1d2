# Tollgate's chores. `just` alone lists them.

_default:
    @just --list

# Three nodes on loopback with sample resources, and the lines to paste next
cluster *ARGS:
    cargo run -- dev {{ ARGS }}

# Lints, documentation and tests, and changes nothing; `just ci` simulates clusters as well
verify:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets -- --deny warnings
    RUSTDOCFLAGS="--deny warnings" cargo doc --workspace --no-deps
    cargo test --workspace
    tests/python/run
    cargo deny check

# Generates the Rust types again, after a change of a .proto file
proto:
    TOLLGATE_GENERATE=1 cargo test --package tollgate-proto --test generated

# Formats, and applies what clippy can mend by itself
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all

# A fleet that calls a vendor like HubSpot with backoff alone, then through three nodes
demo *ARGS:
    cargo run -- demo {{ ARGS }}

# What a vendor sees of 200 workers in four processes, for minutes, with 50,000 that wait; the tests have a short form
e2e *ARGS:
    cargo build --profile production --workspace --bins
    TOLLGATE_E2E_LONG=1 TOLLGATE="$PWD/target/production/tollgate" TOLLGATE_CREW="$PWD/target/production/crew" \
        cargo test --workspace --test vendor -- --nocapture --test-threads 1 {{ ARGS }}

# What CI runs
ci:
    bash .ci/run

# Leaders killed with kill -9 under load by Python clients
kill-leaders COUNT="10":
    TOLLGATE_LEADER_KILLS={{ COUNT }} tests/python/run test_leader_kill.py

# For all faults, this needs Linux, root and `apt install iproute2 strace libfaketime`.
# Real processes under random faults for so many minutes; writes a report
torture MINUTES="10" SEED="" REPORT="target/torture.md":
    cargo build --profile production --workspace --bins
    target/production/torture {{ MINUTES }} --seed "{{ SEED }}" --report {{ REPORT }}

# Throughput and latency of three fresh nodes, then the limiter alone and an idle cluster. With arguments, only the nodes: `--only stream`, `--against BINARY`, `--peers`, `--help`
[positional-arguments]
bench *ARGS:
    #!/usr/bin/env bash
    set -u
    [ -n "${TOLLGATE:-}" ] || cargo build --release --workspace --bin tollgate || exit
    status=0
    python3 tools/bench/scripts/bench.py "$@" || status=$?
    if [ $# = 0 ]; then
        # Each runs even if the one before it failed.
        {{ quote(just_executable()) }} bench-limiter --max-time 0.5 || status=$?
        {{ quote(just_executable()) }} bench-idle || status=$?
    fi
    exit "$status"

# Processor time of a permit on the ordered thread and on the others, and the throughput that follows for 2 to 16 cores
bench-cores *ARGS:
    {{ quote(just_executable()) }} bench --cores {{ ARGS }}

# What one wake-up costs with up to 100,000 that wait, and what each of them takes of memory
bench-queue *ARGS:
    cargo bench --package tollgate-queue --bench wake_up -- {{ ARGS }}

# What it costs three real nodes to have up to 100,000 requests wait
bench-parked:
    cargo build --release
    TOLLGATE="$PWD/target/release/tollgate" cargo bench --profile test --package tollgate-e2e --bench parked

# What a decision costs in the limiter alone, without log, network and disk, and what an idle resource takes
bench-limiter *ARGS:
    cargo bench --package tollgate-limiter --bench acquire -- {{ ARGS }}

# What one of each thing in the limiter's state takes of memory
bench-memory:
    cargo bench --profile test --package tollgate-limiter --bench memory

# What a durable write costs in the log, beside the least that any log could do
bench-log:
    cargo bench --package tollgate-replica --bench log

# What three real nodes cost that have nothing to do, 10,000 idle connections too, and how long one takes to come back
bench-idle:
    cargo build --release --workspace --bins
    ulimit -n "$(ulimit -Hn)" && TOLLGATE="$PWD/target/release/tollgate" \
        cargo bench --profile test --package tollgate-e2e --bench idle

# What a permit costs a program in Python, TypeScript, Go and Rust, beside a plain GET
bench-clients:
    cargo build --release --workspace --bin tollgate --example client-cost
    tools/bench/clients/run

# How much of a vendor's rate workers get, for each kind of limit; then buckets again, on disks that take 20 ms longer for a sync
bench-shares:
    cargo build --release --workspace --bin tollgate --bench shares
    cc -shared -fPIC -o target/slow_sync.so tests/e2e/benches/slow_sync.c -ldl
    cargo bench --workspace --bench shares
    LD_PRELOAD="$PWD/target/slow_sync.so" cargo bench --workspace --bench shares -- bucket

# How fast permits are handed out that were taken in advance
bench-prefetch:
    cargo bench --package tollgate-e2e --bench prefetch

# Whole clusters under random faults, judged by checkers: a thousand fresh seeds, or one told (`just simulate 7`, `--scenario FILE`, `--help`)
simulate *ARGS:
    cargo run --profile test --config tests/sim/optimised.toml --package tollgate-sim --bin simulate -- {{ ARGS }}

# Bugs that are seeded on purpose: the simulator's checkers must catch each (--afresh: from the first seed on)
seeded-bugs *ARGS:
    cargo run --profile test --config tests/sim/optimised.toml --package tollgate-sim --bin seeded_bugs -- {{ ARGS }}

# What takes longer than a change can wait for: before a release, and after changes to the core
nightly:
    PROPTEST_CASES=2000 cargo test --package tollgate-limiter --package tollgate-queue --package tollgate-replica \
        --package tollgate-server --lib
    just simulate --seeds 30000 --keep-going
    just seeded-bugs --afresh --seeds 10000
    just torture 30
    just e2e
    cargo clippy --package tollgate-server --no-default-features -- --deny warnings
    RUSTDOCFLAGS="--deny warnings" cargo doc --workspace --no-deps

# The limiter's tests after a change in the limiter: seconds, with fewer cases of each property, and without those that fill its tables
limiter:
    PROPTEST_CASES=8 cargo test --package tollgate-limiter --lib --test counters --test scripts
