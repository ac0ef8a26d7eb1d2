//! Chooses the clients and the scenarios of a run, from `ADAPTER` and `SCENARIO`.

use std::{collections::BTreeMap, env, fs, path::Path};

use tollgate_conformance::Scenario;

/// The word in `SCENARIO` that selects the retry tests in `verdicts.rs`, which have no scenario file.
const VERDICTS: &str = "verdicts";

/// One scenario with one client.
#[derive(Clone)]
pub struct Case {
    /// The names of the client and the scenario. This is also the name of the case's resource.
    pub name: String,
    /// The command that starts the client's adapter.
    pub adapter: String,
    pub scenario: Scenario,
}

/// The selected scenarios of each selected client, without its known failures.
///
/// # Panics
/// If a word of `SCENARIO` selects nothing, because the run would pass without that check.
pub fn cases() -> Vec<Case> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"));
    let known_failures = fs::read_to_string(directory.join("known-failures.toml")).unwrap();

    // Maps each client to its failing scenarios, and each of those to a reason.
    let known_failures: BTreeMap<String, BTreeMap<String, String>> = toml::from_str(&known_failures).unwrap();
    let words = env::var("SCENARIO").unwrap_or_default();
    let words: Vec<_> = words.split_whitespace().collect();
    let mut scenarios = read_scenarios(&directory.join("scenarios"));
    for word in words.iter().filter(|word| **word != VERDICTS) {
        assert!(scenarios.keys().any(|name| name.contains(word)), "SCENARIO: no scenario's name has {word}");
    }
    scenarios.retain(|name, _| words.is_empty() || words.iter().any(|word| name.contains(word)));

    let mut cases = Vec::new();
    for (index, adapter) in adapters().into_iter().enumerate() {
        // A client has a name only if it has a section in known-failures.toml.
        let section = known_failures.iter().find(|(client, _)| belongs_to(&adapter, client));
        let (client, failures) = match section {
            Some((client, failures)) => (client.clone(), Some(failures)),
            None => (format!("adapter-{index}"), None),
        };
        for (name, scenario) in &scenarios {
            // Skip a known failure, unless `SCENARIO` has its exact name.
            match failures.and_then(|failures| failures.get(name)) {
                Some(why) if !words.contains(&name.as_str()) => {
                    println!("{client}/{name}: left out, a known failure: {why}");
                }
                _ => cases.push(Case {
                    name: format!("{client}/{name}"),
                    adapter: adapter.clone(),
                    scenario: scenario.clone(),
                }),
            }
        }
    }
    cases
}

/// Whether this run includes the retry tests in `verdicts.rs`.
pub fn includes_retry_tests() -> bool {
    let words = env::var("SCENARIO").unwrap_or_default();
    words.trim().is_empty() || words.split_whitespace().any(|word| word == VERDICTS)
}

fn read_scenarios(directory: &Path) -> BTreeMap<String, Scenario> {
    let mut scenarios = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let file = entry.unwrap().path();
        let name = file.file_stem().unwrap().to_str().unwrap().to_owned();
        let scenario = toml::from_str(&fs::read_to_string(&file).unwrap()).expect(&name);
        scenarios.insert(name, scenario);
    }
    scenarios
}

/// The commands in `ADAPTER`, or the adapter of the Rust client.
pub fn adapters() -> Vec<String> {
    if let Ok(commands) = env::var("ADAPTER") {
        return commands.split(';').map(str::to_owned).collect();
    }
    vec![env!("CARGO_BIN_EXE_rust-adapter").to_owned()]
}

/// Whether the name of a file in the adapter's command begins with the client's name, as
/// `node adapters/typescript.mjs` does for `typescript`.
fn belongs_to(adapter: &str, client: &str) -> bool {
    adapter.split_whitespace().any(|word| {
        Path::new(word).file_name().is_some_and(|file| file.to_string_lossy().starts_with(client))
    })
}
