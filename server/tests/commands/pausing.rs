//! `tollgate resource pause`, `resume` and `key`.
//!
//! A *key* names one of a resource's vendor API keys. Each key can be paused on its own.

use crate::harness::{Cluster, exit, post_json};

const RESOURCE: &str = r#"
[[resource]]
name = "test/keys"
keys = ["blue", "green"]
[[resource.limit]]
name = "concurrent"
kind = "concurrency"
scope = "key"
slots = 2
"#;

#[test]
fn paused_resources_and_keys_stay_paused_after_a_cluster_restart() {
    let mut cluster = Cluster::start();
    cluster.define_resources(RESOURCE);
    let get_resource = ["resource", "get", "test/keys"];
    let generation = cluster.run_cli_json(&get_resource)["generation"].clone();

    // Pause a key for an hour, and the resource indefinitely.
    cluster
        .run_cli(&["resource", "pause", "test/keys", "--key", "blue", "--for", "1h", "--reason", "throttled"])
        .assert_succeeds_with("key blue: active, paused for")
        .assert_prints("(throttled)");
    cluster.run_cli(&["acquire", "test/keys"]).assert_succeeds_with("green");
    let acquire_blue = ["acquire", "test/keys", "--key", "blue"];
    cluster
        .run_cli(&acquire_blue)
        .assert_fails_with(exit::DENIED, "key \"blue\" is paused (throttled): ask again in");
    cluster.run_cli(&["resource", "pause", "test/keys"]).assert_succeeds_with("paused until it is resumed");
    cluster
        .run_cli(&["acquire", "test/keys"])
        .assert_fails_with(exit::DENIED, "the resource is paused until an operator");
    let denial =
        cluster.run_cli(&["acquire", "test/keys", "--output", "json"]).assert_exit_code(exit::DENIED).json();
    assert_eq!(denial["reason"], "paused");
    assert_eq!(denial["limit"], "");
    assert!(denial["retry_after_seconds"].is_null());

    // Check that both pauses survive a restart of the cluster, and applying the definition again.
    cluster.restart();
    cluster.define_resources(RESOURCE);
    let usage = cluster.run_cli_json(&["resource", "usage", "test/keys"]);
    assert_eq!(usage["pause"]["reason"], "");
    assert_eq!(usage["key_statuses"][0]["pause"]["reason"], "throttled");
    cluster.run_cli(&["resource", "usage", "test/keys"]).assert_succeeds_with("paused until it is resumed");

    // The resource and the key are resumed separately, and each command names the pause that remains.
    cluster
        .run_cli(&["resource", "resume", "test/keys", "--key", "blue"])
        .assert_succeeds_with("the resource is still paused: resume it without --key");
    cluster
        .run_cli(&["resource", "pause", "test/keys", "--key", "blue"])
        .assert_succeeds_with("key blue: active, paused until it is resumed");
    cluster
        .run_cli(&["resource", "resume", "test/keys"])
        .assert_succeeds_with("key blue is still paused: resume it with --key blue");
    let fully_resumed = "test/keys is resumed: nothing is held back any more";
    cluster
        .run_cli(&["resource", "resume", "test/keys", "--key", "blue"])
        .assert_succeeds_with(fully_resumed);
    cluster.run_cli(&acquire_blue).assert_succeeds_with("granted");

    // Drain a key and activate it again. The definition's version (`generation`) must still be unchanged.
    cluster
        .run_cli(&["resource", "key", "test/keys", "blue", "draining"])
        .assert_succeeds_with("key blue: draining");
    cluster.run_cli(&get_resource).assert_succeeds_with("# key blue: draining");
    cluster.run_cli(&acquire_blue).assert_fails_with(exit::DENIED, "no key is active");
    let activate = ["resource", "key", "test/keys", "blue", "active", "--output", "json"];
    let after = cluster.run_cli(&activate).assert_succeeds().json();
    assert_eq!(after["generation"], generation);
    assert_eq!(after["key_statuses"], serde_json::json!([]));

    // An unknown key or resource is an error, but activating an active key is not.
    cluster
        .run_cli(&["resource", "pause", "test/keys", "--key", "red"])
        .assert_fails_with(exit::INVALID_INPUT, "key");
    cluster.run_cli(&["resource", "pause", "no/such"]).assert_fails_with(exit::NOT_FOUND, "error");
    let activate = ["resource", "key", "test/keys", "green", "active"];
    cluster.run_cli(&activate).assert_succeeds_with("nothing is paused, and all keys are active");

    // The error for an unknown state lists the valid ones.
    cluster
        .run_cli(&["resource", "key", "test/keys", "blue", "gone"])
        .assert_fails_with(exit::INVALID_INPUT, "draining");
}

#[test]
fn a_pause_shortens_an_operators_pause_only_on_purpose() {
    let cluster = Cluster::start();
    cluster.define_resources(&(RESOURCE.to_owned() + &RESOURCE.replace("test/keys", "tenants/*")));
    for target in [&["test/keys"][..], &["test/keys", "--key=blue"], &["tenants/*"], &["tenants/acme"]] {
        let pause = |options: &[&str]| cluster.run_cli(&[&["resource", "pause"], target, options].concat());
        for _ in 0..2 {
            pause(&["--for=24h", "--reason=a ban"]).assert_succeeds();
        }
        let refusal = pause(&["--for=1h"]).assert_fails_with(exit::CONFLICT, "already paused for another 2");
        assert!(refusal.stderr.contains("(a ban)") && refusal.stderr.contains("--replace"), "{refusal:?}");

        for _ in 0..2 {
            pause(&[]).assert_succeeds();
        }
        pause(&["--for=400d"]).assert_fails_with(exit::CONFLICT, "already paused until it is resumed");
        pause(&["--for=48h", "--replace"]).assert_succeeds_with("paused for 2d");
    }

    // A program's request replaces the pause.
    let request = serde_json::json!({ "name": "test/keys", "duration": "60s" });
    let path = "/tollgate.v1.ResourceService/PauseResource";
    let response = post_json(&cluster.client_address(1), path, &request);
    assert_eq!(response["resource"]["ownPause"]["left"], "60s");
}
