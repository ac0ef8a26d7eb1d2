//! Tests how routes and origins are parsed, and how a user's routes combine with the routes of a preset.

use std::time::Duration;

use tollgate_proto::v1::Priority;
use tollgate_vendors::{
    preset::{Preset, read},
    route::{Origin, Settings},
};

use super::{match_preset_route, match_route};

const EXAMPLE: &str = include_str!("../../../../../../deploy/preset.example.toml");

/// Reads the example preset with one more route, which errors call `route[5]`.
fn example_with_route(lines: &str) -> Result<Preset, String> {
    read(&format!("{EXAMPLE}\n[[route]]\n{lines}")).map_err(|faulty| faulty.to_string())
}

#[test]
fn the_example_preset_shows_every_route_setting() {
    let found = match_route(&read(EXAMPLE).unwrap().routes, "POST /v1/teams/blue/people?mode=filter");
    let settings = Settings {
        cost: Some(2),
        amount: None,
        consumer: Some("lookups".to_owned()),
        priority: Some(Priority::High),
        max_wait: Some(Duration::from_secs(30)),
        cache: Some(Duration::from_secs(600)),
        cache_misses: Some(Duration::from_secs(60)),
        skip_repeats: Some(Duration::from_secs(300)),
        starts_job: Some(false),
        shared: Some(false),
        read_only: Some(true),
        success_status: Some(200),
        // These two only have to be present.
        errors: Some(found.settings.errors.clone().unwrap()),
        rejected: Some(found.settings.rejected.clone().unwrap()),
        idempotent: Some(true),
        defer: Some(false),
        ordered: Some(false),
        merge: Some(false),
        ..Settings::default()
    };
    assert_eq!(found.settings, settings);
    assert_eq!(found.operation.as_deref(), Some("search"));
    assert_eq!(found.subject(b"").as_deref(), Some("blue"));
    assert_eq!(
        match_route(&read(EXAMPLE).unwrap().routes, "POST /v1/chat").settings.usage.as_deref(),
        Some("acme")
    );
}

#[test]
fn a_user_defined_route_inherits_unset_settings_from_the_presets_route() {
    let user_routes = example_with_route("path = '/**/{id}'\nrecord = '{id}'").unwrap().routes;
    // HubSpot's preset lists `idProperty` in `record_unless`, because 42 is then not the record's id.
    let call = "PATCH /crm/v3/objects/contacts/42?idProperty=erp_number";
    assert!(match_route(&user_routes, call).records(None).is_some());
    assert!(
        match_route(&user_routes, call)
            .with_defaults_from(match_preset_route("hubspot", call))
            .records(None)
            .is_none()
    );

    // Zendesk's preset says that this call starts a background job.
    let call = "PUT /api/v2/tickets/update_many?ids=42";
    assert_eq!(
        match_route(&user_routes, call)
            .with_defaults_from(match_preset_route("zendesk", call))
            .settings
            .starts_job,
        Some(true)
    );
}

#[test]
fn a_user_defined_caching_route_inherits_the_operation_name_from_the_preset() {
    let user_routes =
        example_with_route("path = '/crm/**'\ncache = '7d'\nidempotent = false").unwrap().routes;
    let call = "POST /crm/v3/objects/companies/search";
    let found = match_route(&user_routes, call).with_defaults_from(match_preset_route("hubspot", call));
    assert_eq!(found.operation.as_deref(), Some("search"));
    assert_eq!(found.settings.cache, Some(Duration::from_secs(7 * 86_400)));
    assert_eq!(found.settings.idempotent, Some(false));
}

#[test]
fn the_error_for_an_invalid_route_names_the_toml_key() {
    for (lines, expected) in [
        ("method = 'GET'", "route[5].path: is required"),
        ("path = []", "path: must list at least one"),
        ("path = 'v1/a'", "must begin with '/'"),
        ("path = '/a?b=1'", "must not have a query"),
        ("path = '/**/a/**'", "one segment `**`"),
        ("path = '/{id}.json'", "a capture is a whole segment"),
        ("path = '/a'\nmethod = 'POTS'", "did you mean `POST`?"),
        ("path = '/a'\noperation = 'serach'", "route[5].operation"),
        ("path = '/a'\noperation = 'serach'", "did you mean `search`?"),
        ("path = '/{a}'\noperation = 'search/{a}'", "callers could invent operations"),
        (
            "path = '/{a}'\noperation = '{a}'\nonly_if = { value = '{a}', is = ['search', 'other'] }",
            "`other`",
        ),
        ("path = ['/{a}', '/b']\nsubject = '{a}'", "subject: the path /b does not capture {a}"),
        ("path = ['/{a}', '/b']\npage_size = '{a}'", "page_size: the path /b does not capture {a}"),
        ("path = '/a'\nsubject = '{header.a}'", "must be one of {NAME}"),
        ("path = '/a'\nsubject = '}'", "must be one of {NAME}"),
        ("path = '/a'\nonly_if = { value = '{body.a}' }", "only_if.value: must be a capture"),
        ("path = '/a'\ncost = 0", "cost: must be 1 to"),
        ("path = '/a'\ndimension = 'points'", "cost: is required with `dimension`"),
        (
            "path = '/a'\ncost = 1\ndimension = 'points'",
            "dimension: `points` is unknown; expected one of `credits`",
        ),
        ("path = '/a'\nconsumer = \"a\\nb\"", "consumer: must not contain control characters"),
        ("path = '/a'\nmax_wait = '2h'", "max_wait: must be at most 1h"),
        ("path = '/a'\ncahce = '1h'", "did you mean `cache`?"),
    ] {
        let error = example_with_route(lines).map(drop).unwrap_err();
        assert!(error.contains(expected), "{lines}: {error}");
    }
}

#[test]
fn only_a_plain_http_or_https_url_is_accepted_as_an_origin() {
    let parse = |text: &str| text.parse::<Origin>().map(|origin| origin.to_string());
    assert_eq!(parse("HTTPS://Api.Example.com/").unwrap(), "https://api.example.com");
    assert_eq!(parse("https://Example.com/Api/v1/").unwrap(), "https://example.com/Api/v1");
    assert_eq!(parse("http://[::1]:9000").unwrap(), "http://[::1]:9000");
    for (text, expected) in [
        ("api.example.com", "must begin with https://"),
        ("ftp://example.com", "must begin with https://"),
        ("https://example.com/v1/../v2", "must have a plain path"),
        ("https://example.com?a", "must not have a query"),
        ("https://example.com:70000", "a port of 1 to 65535"),
        ("https://me:secret@example.com", "must not hold a user"),
        ("", "is not a URL"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
    }
}
