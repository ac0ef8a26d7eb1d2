# Runs the README's tests. For a tag such as v0.7.0, it also attaches archives to a release. `.ci/run` has the full checks.
name: build

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - run: cargo test --workspace --locked

  archive:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with: { persist-credentials: false }
      - if: runner.os == 'Linux'
        run: |
          sudo apt-get update
          sudo apt-get install --yes musl-tools
          rustup target add "$(uname -m)-unknown-linux-musl"
          tools/dist/run
      - if: runner.os == 'macOS'
        run: |
          cargo build --locked --profile production --package tollgate-server --bin tollgate --no-default-features
          name=tollgate-${GITHUB_REF_NAME#v}-macos-aarch64
          mkdir -p "$name" target/dist
          cp target/production/tollgate LICENSE "$name"
          # tools/dist packs only for Linux, but can collect the licences for any target.
          PYTHONPATH=tools/dist python3 - >"$name/THIRD-PARTY" <<'END'
          import notices
          notices.target_of = lambda machine: f"{machine}-apple-darwin"
          print(notices.collect("aarch64")[1])
          END
          tar czf "target/dist/$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.os }}
          path: target/dist/*.tar.gz
          if-no-files-found: error

  # Only this job may write to the repository, and it runs none of the repository's code.
  release:
    needs: [test, archive]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with: { merge-multiple: true }
      - run: sha256sum tollgate-* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" tollgate-* SHA256SUMS --repo "$GITHUB_REPOSITORY" --verify-tag --notes "See CHANGELOG.md."
        env:
          GH_TOKEN: ${{ github.token }}
