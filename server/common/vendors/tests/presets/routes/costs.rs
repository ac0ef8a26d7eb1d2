//! Costs that depend on the request, and parameters without a default.

use http::Method;
use tollgate_vendors::preset::{self, Presets};

/// A preset whose amounts come from parameters. `hourly` has no default. `credits` defaults to 0, which
/// leaves its limit out.
const PRESET: &str = r#"
vendor = "acme"
title = "Acme"
source = "https://acme.example"
confidence = "doc"
default_plan = "standard"
limit = [
  { name = "minute", kind = "sliding_window", amount = 0, period = "1m" },
  { name = "credits", kind = "sliding_window", amount = 0, period = "31d", dimension = "credits" },
]
parameter = [
  { name = "hourly", description = "calls an hour", example = 600 },
  { name = "credits", description = "credits a month", default = 0 },
]
header = [{ name = "X-Left", gives = "remaining", limit = "minute" }]
[[plan]]
name = "standard"
allowance = [{ limit = "minute", parameter = "hourly", amount = 1, per = 60 }, { limit = "credits", parameter = "credits", amount = 1 }]
"#;

#[test]
fn the_cost_of_a_call_depends_on_its_number_of_items() {
    let routes = r#"
        [[route]]
        path = "/list"
        cost = 2
        per = 10
        items = ["{body.a.ids}", "{query.ids}", "100"]
        [[route]]
        path = "/page"
        cost = 3
        dimension = "credits"
        page_size = ["{body.size}", "{query.size}"]"#;
    let routes = preset::read(&format!("{PRESET}{routes}")).unwrap().routes;
    // A price is the plain cost, and the amount of a dimension such as credits.
    let price = |path, query, body: &str| routes.find(&Method::POST, path, query).price(body.as_bytes());
    // Every 10 items cost 2, rounded up. These calls have 1 item, 11 items, and the default of 100 items.
    assert_eq!(price("/list", "", r#"{"a": {"ids": [777]}}"#), (Some(2), None));
    assert_eq!(price("/list", "ids=1,2,3,4,5,6&ids[]=1,2,3,4,5", ""), (Some(4), None));
    assert_eq!(price("/list", "", "not JSON"), (Some(20), None));

    // Each item costs 3 credits. The body takes precedence over the query, and a call has at least one item.
    for (query, body, credits) in
        [("size=4", r#"{"size": "25"}"#, 75), ("size=4", "{}", 12), ("", "size=2", 6), ("size=0", "", 3)]
    {
        assert_eq!(
            price("/page", query, body),
            (None, Some(("credits".to_owned(), credits))),
            "{query} {body}"
        );
    }
}

#[test]
fn an_invalid_cost_setting_is_reported_with_its_key() {
    for (setting, key) in [
        ("items = \"many\"", "route[0].items"),
        ("items = \"1\"\npage_size = \"1\"", "route[0].page_size"),
        ("per = 0", "route[0].per"),
        ("cost_at = \"cost\"", "route[0].cost_at"),
        ("cost_at = \"/a\"\nresults_at = \"/b\"", "route[0].results_at"),
        ("batch = true", "route[0].batch"),
    ] {
        let faults = preset::read(&format!("{PRESET}[[route]]\npath = \"/a\"\n{setting}")).unwrap_err().0;
        assert_eq!(faults.iter().map(|fault| fault.key.as_str()).collect::<Vec<_>>(), [key]);
    }
}

#[test]
fn a_misspelt_vendor_in_the_usage_setting_of_a_route_gets_a_spelling_suggestion() {
    let routes =
        preset::read(&format!("{PRESET}[[route]]\npath = \"/a\"\nusage = \"opnai\"")).unwrap().routes;
    assert!(Presets::embedded().unknown_usages(&routes, None)[0].problem.contains("openai"));
}

#[test]
fn preset_lookups_find_every_matching_built_in_preset() {
    let presets = Presets::embedded();
    assert!(presets.iter().all(|preset| presets.get(&preset.vendor).is_some()));
    assert_eq!(presets.with_usage().count(), presets.iter().filter(|preset| preset.usage.is_some()).count());
}

#[test]
fn a_parameter_without_a_default_is_required() {
    let mut presets = Presets::embedded().clone();
    presets.add(preset::read(PRESET).unwrap());
    let limit_count = |parameters: &str| {
        let resources =
            presets.read_resources(&format!("[[resource]]\nname = \"a\"\npreset = \"acme\"\n{parameters}"));
        resources.map(|resources| resources[0].limits.len()).map_err(|faulty| faulty.to_string())
    };
    assert!(limit_count("").unwrap_err().contains("`hourly` is required"));
    assert!(limit_count("parameters = { hourly = 0 }").unwrap_err().contains("must be 1 to"));
    assert_eq!(limit_count("parameters = { hourly = 5 }"), Ok(1));
    assert_eq!(limit_count("parameters = { hourly = 600, credits = 9 }"), Ok(2));
}

#[test]
fn adding_a_preset_registers_its_nonstandard_rate_limit_header() {
    let mut presets = Presets::embedded().clone();
    presets.add(preset::read(PRESET).unwrap());
    assert!(presets.unusual_headers().contains(&"x-left".to_owned()));
}
