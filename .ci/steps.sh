# shellcheck shell=bash
# The steps of .ci/run. Write one command a line: in `a && b`, `set -e` ignores a failure of `a`.

# These settings shorten the build. A panic names its line without debug information. With few codegen units, less shared code is
# compiled twice. Optimising the C dependencies would take as long as building the server.
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 CARGO_PROFILE_TEST_DEBUG=0 CFLAGS=-O1
export CARGO_PROFILE_DEV_CODEGEN_UNITS=2 CARGO_PROFILE_DEV_BUILD_OVERRIDE_CODEGEN_UNITS=2
# All Go code uses the race detector, so that the standard library is compiled only once.
export GOFLAGS=-race
export PATH=$PATH:$PWD/target/tools/bin PYTEST_ADDOPTS=-rs

# Clippy replaces the compiler, because `cargo clippy` would read all dependencies a second time.
compile_with_clippy() {
  clippy-driver --version >/dev/null 2>&1 || return 0
  export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__
}

binary=$PWD/target/debug/tollgate
adapters=$PWD/client/conformance/adapters
edges=(haproxy-tcp haproxy-http haproxy-http2 nginx)

install_tools() { .ci/install-tools; }

formatting() {
  has rustfmt --version || return 0
  cargo fmt --all --check
}

licences() {
  has cargo-deny --version || return 0
  cargo deny check bans licenses sources
}

build_and_lint_rust() {
  [ -n "${CLIPPY_ARGS:-}" ] || echo "SKIPPED Rust's lints: clippy is missing"
  cargo test --quiet --workspace --all-targets --no-run
  # The long suites have `test = false`, so they must be named.
  cargo test --quiet --workspace --test '*' --no-run
}

# The README's test command.
rust_tests() { cargo test --workspace; }

command_line_tests() { cargo test --workspace --test cli; }

fleets_and_overload() { cargo test --workspace --test fleet --test overload --test vendor --test wire; }

torture() { cargo test --workspace --test torture -- --nocapture --test-threads 1; }

# Seeds 1 to 1,000, and the seeded bugs, each of which a checker must catch.
simulations() {
  unset RUSTC_WORKSPACE_WRAPPER
  # Two builds in one directory wait for each other, so the simulator gets a copy of the compiled dependencies.
  local build=target/simulator/debug
  mkdir -p $build/deps
  cp -a target/debug/.fingerprint target/debug/build $build
  find target/debug/deps -name 'lib*' ! -name '*tollgate*' -exec cp -a {} $build/deps \;
  # With --workspace, the features match those of the copy. Building a test also builds the programs of its package.
  nice -n 19 cargo test --quiet --no-run --config tests/sim/optimised.toml --target-dir target/simulator --workspace --test simulation
  nice -n 19 $build/simulate --first 1 --seeds 1000 --no-minimise
  nice -n 19 $build/seeded_bugs
}

# Installs, compiles and lints what the later suites need.
prepare_other_languages() {
  export TOLLGATE=$binary
  nice -n 19 tests/python/run --collect-only >/dev/null
  nice -n 19 client/python/run-tests --collect-only --quiet --quiet
  nice -n 19 tests/proxy/run --lint
  nice -n 19 tests/proxy/run --collect-only >/dev/null
  has go version || return 0
  nice -n 19 go -C client/go test -run '^$' ./...
}

lint_scripts() {
  has shellcheck --version && has node --version || return 0
  .ci/lint-scripts
}

generated_reference() {
  local tools=target/proxy-tests/bin
  $tools/ruff check --quiet --no-cache tools/reference
  MYPYPATH=tools/reference $tools/mypy --strict --python-version 3.11 --cache-dir target/mypy-reference tools/reference
  TOLLGATE=$binary tools/reference/run --check
}

python_stubs() { TOLLGATE=$binary tests/python/run --ignore test_programs.py --ignore test_manual.py; }

manual() {
  local tools=target/proxy-tests/bin
  $tools/ruff check --quiet --no-cache --config client/python/pyproject.toml docs/examples
  $tools/mypy --strict --cache-dir target/mypy-examples docs/examples/*.py
  TOLLGATE=$binary tests/python/run test_programs.py test_manual.py
}

packages() { TOLLGATE=$binary tests/packages/run; }

# The proxy's suite is the longest, so it runs in three parts.
proxy() { TOLLGATE=$binary tests/proxy/run -k 'not test_deferred'; }
proxy_with_sqlite() { TOLLGATE=$binary tests/proxy/run -k 'test_deferred and not postgres'; }
proxy_with_postgres() { TOLLGATE=$binary tests/proxy/run -k 'test_deferred and postgres'; }

# Runs the scenarios that every client must pass: conformance ADAPTER
conformance() { ADAPTER=$1 cargo test --workspace --test conformance; }

# Runs the scenarios whose names contain SCENARIO behind load balancers and proxies: in_networks SCENARIO ADAPTER NETWORK...
in_networks() { SCENARIO=$1 ADAPTER=$2 tests/networks/run "${@:3}"; }

python_client() {
  export TOLLGATE=$binary
  client/python/run-tests
  local python mypy=(-m mypy --config-file client/python/pyproject.toml --cache-dir target/mypy)
  for python in "$PWD"/target/client-python/*/bin/python; do
    "$python" -m ruff check --quiet tests/python tests/networks/worker tools/bench/scripts tools/bench/field
    "$python" "${mypy[@]}" tests/released/*/examples/*.py tools/bench/scripts
    MYPYPATH=tools/bench/scripts:tests "$python" "${mypy[@]}" --python-version 3.11 tools/bench/field
    "$python" -m pytest -q -p no:cacheprovider tools/bench/scripts
    conformance "$python $adapters/python.py"
    in_networks leader-killed "$python $adapters/python.py" name "${edges[@]}" squid
    in_networks streamed "$python $adapters/python.py" "${edges[@]}"
    in_networks crowd "$python $adapters/python.py" nginx nginx-grpc
  done
}

typescript_client() {
  has node --version || return 0
  export TOLLGATE=$binary
  client/typescript/run-tests
  conformance "node $adapters/typescript.mjs"
  in_networks leader-killed "node $adapters/typescript.mjs" name "${edges[@]}" squid
  in_networks streamed "node $adapters/typescript.mjs" "${edges[@]}"
  in_networks crowd "node $adapters/typescript.mjs" nginx nginx-grpc
}

go_client() {
  has go version || return 0
  export TOLLGATE=$binary
  client/go/run-tests
  go build -C "$adapters/go" -o "$PWD/target/go-adapter"
  conformance "$PWD/target/go-adapter"
  in_networks leader-killed "$PWD/target/go-adapter" name "${edges[@]}" squid
  in_networks crowd "$PWD/target/go-adapter" nginx nginx-grpc
}

rust_client() {
  export TOLLGATE=$binary
  in_networks leader-killed "$PWD/target/debug/examples/rust-adapter" name "${edges[@]}" squid
  in_networks crowd "$PWD/target/debug/examples/rust-adapter" nginx nginx-grpc
}

# Checks the format of a Go module, and vets it: lint_go DIRECTORY
lint_go() {
  local unformatted
  unformatted=$(gofmt -l "$1")
  [ -z "$unformatted" ] || { echo "run gofmt -w on $unformatted"; exit 1; }
  go -C "$1" vet .
}

proxy_at_distant_vendors() {
  has go version && has python3 -c 'import tomllib' || return 0
  lint_go tools/bench/field
  TOLLGATE=$binary tools/bench/field/run --short
}

deferred_calls() {
  has go version && has python3 -c 'import tomllib' || return 0
  local tools=target/proxy-tests/bin bench=tools/bench/deferred
  lint_go $bench
  $tools/ruff format --quiet --no-cache --check $bench
  $tools/ruff check --quiet --no-cache $bench
  MYPYPATH=tools/bench/field:tools/bench/scripts:tests $tools/mypy --strict --python-version 3.11 --cache-dir target/mypy-deferred $bench
  PYTHONPYCACHEPREFIX=target/pycache $tools/pytest -q -p no:cacheprovider $bench
  TOLLGATE=$binary $bench/run --short
}
