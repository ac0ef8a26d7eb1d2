# shellcheck shell=bash
# The steps of .ci/run. Write one command a line: in `a && b`, `set -e` ignores a failure of `a`.

# These settings shorten the build. With few codegen units, less shared code is compiled twice. Optimising the C
# dependencies would take as long as building the server.
export CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0 CFLAGS=-O1
export CARGO_PROFILE_DEV_CODEGEN_UNITS=2 CARGO_PROFILE_DEV_BUILD_OVERRIDE_CODEGEN_UNITS=2
# All Go code uses the race detector, so that the standard library is compiled only once, and without debug information.
export GOFLAGS='-race -gcflags=all=-dwarf=false -ldflags=-w'
export PATH=$PATH:$PWD/target/tools/bin PYTEST_ADDOPTS="-rs --durations=10"

# The kernel would otherwise clear several huge pages for each of the thousands of processes that the tests start.
export MIMALLOC_ALLOW_THP=0

export PYTHON=${PYTHON:-python$(<.python-version)}

# Uses the compiler that `install_tools` has provided.
choose_tools() {
  export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/compile
  clippy-driver --version >/dev/null 2>&1 || return 0
  export CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__
}

# A step that has checked nothing ends with this status, as in Automake. `.ci/skip` records why.
skipped=77

binary=$PWD/target/debug/tollgate
adapters=$PWD/client/conformance/adapters
python_tools=$PWD/target/proxy-tests/bin

# The interpreter of the Python client's tests.
client_python() {
  echo "$PWD/target/client-python/$("$PYTHON" -c 'import sys; print("%d.%d" % sys.version_info[:2])')/bin/python"
}

install_tools() { .ci/install-tools ${TOLLGATE_TEST_ALL:+--all}; }

formatting() {
  "$PYTHON" tools/comments/wrap.py --check
  has rustfmt --version || return $skipped
  cargo fmt --all --check
  rustfmt --edition 2024 --check tests/packages/rust-client/main.rs
}

licences() {
  has cargo-deny --version || return $skipped
  cargo deny check bans licenses sources
}

# Only GitHub's workflow runs this step, because it downloads RustSec's database.
advisories() {
  has cargo-deny --version || return $skipped
  cargo deny check advisories
}

# Installs what the suites in other languages need, so that no two of them install the same packages at once.
prepare_other_languages() {
  export TOLLGATE=$binary
  mkdir -p target/debug
  tests/api/run --version
  client/python/run-tests --version
  tests/proxy/run -n 0 --collect-only >/dev/null
  has go version || return 0
  go build -C "$adapters/go" -o "$PWD/target/go-adapter"
}

# A command that also selects these packages gets the features of the whole workspace, and so reuses its build.
same_features=(-p tollgate-server -p workspace-hack)
# The unit tests of the simulator and the torture test.
harness_tests=("${same_features[@]}" -p tollgate-sim -p tollgate-stress --lib --bin torture)

# This also builds the binary. With --workspace, the features match those of all later commands.
build_and_lint_rust() {
  [ -n "${CLIPPY_ARGS:-}" ] || .ci/skip missing "Rust's lints: clippy is missing"
  cargo build --quiet --workspace --bins --examples --tests --bench '*'
  # The long suites have `test = false`, so they must be named.
  cargo test --quiet --workspace --test '*' --no-run
  cargo test --quiet "${harness_tests[@]}" --no-run
}

generated_code() {
  cargo build --quiet "${same_features[@]}" -p tollgate-protogen --features tollgate-protogen/compiler --bin protogen
  target/debug/protogen target/generated
  diff --recursive --brief target/generated proto/src/generated || { echo "run: just proto"; exit 1; }
}

# The README's test command.
rust_tests() { cargo test --workspace; }

replica_tests() { cargo test --quiet --workspace --test replica; }

slow_rust_tests() {
  cargo test --quiet --workspace --tests -- --ignored --skip on_postgres
  replica_tests
  cargo test --quiet --workspace --test conformance
  cargo test --quiet "${harness_tests[@]}"
  stress isolation:: prefetch:: slow_disk::
}

command_line_tests() { cargo test --workspace --test commands; }

store_in_postgres() {
  if ! PYTHONPATH=tests "$PYTHON" -B -c 'import harness, sys; sys.exit(not harness.postgres_programs())'; then
    .ci/skip missing "the store in PostgreSQL: it is not installed"
    return $skipped
  fi
  server/proxy/store/test-postgres
}

# Runs the tests of tests/stress whose names contain one of the arguments.
stress() { cargo test --workspace --test stress -- "$@"; }

wire() {
  stress wire::
  stress memory::
  cargo test --workspace --test high_concurrency
}

# Fleets of workers exceed no limit at a strict vendor. `shares_of_a_rate` also judges how much of it they use.
limits_at_vendors() {
  stress fleet::
  unset TOLLGATE_TEST_ALL
  stress enforcement:: --skip lowered_limits::
}

shares_of_a_rate() {
  cargo test --quiet --workspace --test goodput
  stress overload::
  stress enforcement::
}

torture() { stress torture:: --nocapture; }

macos() {
  if [ ! -d "$(rustc --print target-libdir --target aarch64-apple-darwin)" ]; then
    .ci/skip machine "the type check for macOS: rustup cannot download its standard library"
    return $skipped
  fi
  .ci/check-macos
}

# This step uses the last release's binary, if it lies beside the checkout. Otherwise --all builds it from its commit.
rolling_upgrade() {
  has go version && has node --version || return $skipped
  local version commit archive
  read -r version commit < <(tail -n 1 tests/released/commits.txt)
  archive=../shared/released/$version/tollgate-$commit-$(uname -m).xz
  if [ -f "$archive" ]; then
    xz --decompress --stdout "$archive" >"target/tollgate-$version"
    chmod +x "target/tollgate-$version"
    tests/released/upgrade "target/tollgate-$version"
  elif [ -n "${TOLLGATE_TEST_ALL:-}" ] && git cat-file -e "$commit" 2>/dev/null; then
    tests/released/upgrade
  else
    .ci/skip machine "the rolling upgrade: there is no binary of $version; --all builds it, if the clone has its commit"
    return $skipped
  fi
}

# Seeds 1 to 350. `just nightly` builds the seeded bugs, so this step checks only that their patches apply.
simulations() {
  cargo test --quiet --workspace --test simulation
  cargo test --quiet --workspace --test goodput causes_no_refusals
  target/debug/simulate --first 1 --seeds 350 --no-minimise
  tests/sim/seeded-bugs/run --check
}

# For GitHub's workflow.
short_simulation() { target/debug/simulate --first 1 --seeds 50 --no-minimise; }

# Lints and type-checks the code that no client's `run-tests` covers.
lint_other_languages() {
  TOLLGATE=$binary tests/proxy/run --lint
  tests/packages/run --lint
  if has actionlint --version; then actionlint; fi
  lint_scripts
  # These two commands also install the packages whose types `lint_python` reads.
  TOLLGATE=$binary tools/reference/run --check
  tools/docs/run --help >/dev/null
  lint_python
  has go version || return 0
  lint_go tools/bench/field
  lint_go tools/bench/fleet/workers
  lint_go tools/bench/deferred
  lint_go tests/proxy/programs
  has rustfmt --version || return 0
  tests/fuzz/run --lint
}

lint_scripts() {
  has shellcheck --version && has node --version || return 0
  .ci/lint-scripts
}

lint_python() {
  local python mypy=(-m mypy --config-file client/python/pyproject.toml --cache-dir target/mypy)
  python=$(client_python)
  "$python" -m ruff check --quiet tests/api tests/fixtures tests/manual tests/monitoring tests/released
  "$python" -m ruff check --quiet tests/networks/worker tools/bench/scripts tools/bench/field tools/bench/clients
  "$python" -m ruff check --quiet docs/examples/workers
  MYPYPATH=tests "$python" "${mypy[@]}" tests/released/*/examples/*.py tools/bench/scripts tools/bench/clients/clients.py
  MYPYPATH=tests "$python" "${mypy[@]}" tools/bench/field
  MYPYPATH=tests "$python" "${mypy[@]}" tools/bench/fleet
  MYPYPATH=tests "$python" "${mypy[@]}" tools/bench/jobs

  local ruff=$python_tools/ruff strict=("$python_tools/mypy" --strict --cache-dir target/mypy-tools)
  "$ruff" format --quiet --no-cache --check tools/docs tools/bench/{deferred,fleet,jobs}
  "$ruff" check --quiet --no-cache tools/comments tools/docs tools/reference tools/bench/{deferred,fleet,jobs}
  "$ruff" check --quiet --no-cache docs/examples/*.py server/commands/forwarder/src
  MYPYPATH=tools/reference "${strict[@]}" --python-executable target/reference-python/bin/python tools/reference
  MYPYPATH=tools/docs "${strict[@]}" --python-executable target/docs-python/bin/python tools/docs
  MYPYPATH=tools/bench/field:tests "${strict[@]}" tools/bench/deferred
  "${strict[@]}" tools/comments/*.py docs/examples/*.py server/commands/forwarder/src/*.py
}

# Checks the format of a Go module, and vets it: lint_go DIRECTORY
lint_go() {
  local unformatted
  unformatted=$(gofmt -l "$1")
  [ -z "$unformatted" ] || { echo "run gofmt -w on $unformatted"; exit 1; }
  go -C "$1" vet .
}

api() { TOLLGATE=$binary tests/api/run; }

monitoring() { TOLLGATE=$binary tests/monitoring/run; }

manual() { TOLLGATE=$binary tests/manual/run; }

# Builds the manual as a website, and checks its links and anchors.
website() {
  tools/docs/run --test
  tools/docs/run
}

released_versions() { TOLLGATE=$binary tests/released/run; }

packages() { TOLLGATE=$binary tests/packages/run; }

compose_files() {
  if ! { docker info && docker compose version; } >/dev/null 2>&1; then
    .ci/skip machine "the Compose files: no Docker engine with Compose responds"
    return $skipped
  fi
  TOLLGATE=$binary tests/packages/run --docker
}

client_packages() {
  has node --version && has go version || return $skipped
  tests/packages/clients
}

rust_client_package() { TOLLGATE=$binary tests/packages/rust-client/run; }

proxy() { TOLLGATE=$binary tests/proxy/run --ignore operating/test_outages.py; }

# Runs the scenarios that every client must pass: conformance ADAPTER
conformance() { ADAPTER=$1 cargo test --workspace --test conformance; }

python_client() {
  export TOLLGATE=$binary
  client/python/run-tests
  conformance "$(client_python) $adapters/python.py"
}

# A round of a benchmark lasts for a second, and counts only if a call has ended by then.
benchmark_scripts() {
  TOLLGATE=$binary PYTHONPATH=$PWD/tests "$(client_python)" -m pytest -q -p no:cacheprovider tools/bench/scripts
}

typescript_client() {
  has node --version || return $skipped
  export TOLLGATE=$binary
  client/typescript/run-tests
  # This checks the dashboard's scripts that begin with @ts-check.
  client/typescript/node_modules/.bin/tsc --noEmit --allowJs --strict --target es2022 --module es2022 \
    --moduleResolution bundler --lib es2023,dom server/cluster/node/src/http/dashboard/*.js
  client/typescript/node_modules/.bin/tsc --noEmit --allowJs --strict --target es2026 --module esnext --skipLibCheck \
    --moduleResolution bundler --typeRoots client/typescript/node_modules/@types --types node tools/bench/jobs/*.mjs
  conformance "node $adapters/typescript.mjs"
}

go_client() {
  has go version || return $skipped
  export TOLLGATE=$binary
  client/go/run-tests
  conformance "$PWD/target/go-adapter"
}

# The commands of all clients' adapters. They need the package that typescript_client builds.
all_adapters() {
  local all
  all="$PWD/target/debug/rust-adapter;$(client_python) $adapters/python.py"
  if has node --version; then all+=";node $adapters/typescript.mjs"; fi
  if has go version; then all+=";$PWD/target/go-adapter"; fi
  echo "$all"
}

# All clients behind load balancers and proxies.
networks() { TOLLGATE=$binary ADAPTER=$(all_adapters) tests/networks/run; }

outages() { TOLLGATE=$binary ADAPTER=$(all_adapters) tests/proxy/run --dist load operating/test_outages.py; }

proxy_at_distant_vendors() {
  has go version || return $skipped
  TOLLGATE=$binary tools/bench/run field --short
}

deferred_calls() {
  has go version || return $skipped
  PYTHONPYCACHEPREFIX=target/pycache "$python_tools/pytest" -q -p no:cacheprovider tools/bench/deferred
  TOLLGATE=$binary tools/bench/run deferred --short
}
