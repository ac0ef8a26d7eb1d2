//! Checks that `cargo test --workspace` reuses everything that `cargo run` has compiled.

use std::{collections::BTreeSet, process::Command};

use crate::repository_root;

/// The packages that `cargo tree` selects with these arguments, each with its features.
fn packages_with_features(arguments: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--prefix=none", "--color=never", "--format={p} with [{f}]"])
        .args(arguments)
        .current_dir(repository_root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // Cargo marks a package that it has listed before.
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_enable_no_further_feature_of_the_servers_dependencies() {
    let for_run = packages_with_features(&["--edges=normal,build"]);
    let for_tests = packages_with_features(&["--edges=normal,build,dev", "--workspace"]);
    assert!(for_run.iter().any(|package| package.starts_with("tokio v")), "{for_run:?}");

    let compiled_twice: Vec<_> = for_run.difference(&for_tests).collect();
    assert!(
        compiled_twice.is_empty(),
        "the tests change the features of these packages; add them to tools/workspace-hack: {compiled_twice:#?}"
    );
}
