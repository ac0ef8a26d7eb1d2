//! Converts the messages of `CacheService`, with which proxies check and invalidate their cached vendor
//! responses.
//!
//! The parsers leave `team` empty, because the leader fills it in from the caller's access token.

use tollgate_definitions::{
    message::{Fields, Invalid, duration},
    text::visible,
};
use tollgate_limiter::{CacheQuery, CacheValidity, CoalesceKey, Nanos, ResourceName, WriteReport};
use tollgate_proto::v1;

/// Parses and validates a `CheckCache` request.
pub fn query(request: &v1::CheckCacheRequest) -> Result<CacheQuery, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("resource", ResourceName::new(&visible(&request.resource)));
    let key = fields.name("key", CoalesceKey::new(&request.key));
    fields.finish(resource.map(|resource| CacheQuery { resource, key, team: None }))
}

/// Parses and validates a `ReportWrite` request. It reports a call that changes the vendor's data, and so
/// invalidates the cached responses whose keys start with one of the `prefixes`.
pub fn write_report(request: &v1::ReportWriteRequest) -> Result<WriteReport, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("resource", ResourceName::new(&visible(&request.resource)));
    if request.prefixes.len() > WriteReport::PREFIXES_MAX {
        let problem =
            format_args!("must be at most {}, not {}", WriteReport::PREFIXES_MAX, request.prefixes.len());
        return Err(Invalid::field("prefixes", problem));
    }
    let mut prefixes = Vec::new();
    for (index, prefix) in request.prefixes.iter().enumerate() {
        let field = format!("prefixes[{index}]");
        if !prefix.ends_with('/') {
            fields.reject(&field, "must end with `/`");
        }
        prefixes.extend(fields.name(&field, CoalesceKey::new(prefix)));
    }
    // `in_flight_for` is how long the vendor may still apply the write. Zero means that the write has ended.
    let allowed = Nanos::ZERO..=WriteReport::IN_FLIGHT_MAX;
    let in_flight_for =
        fields.span_within("in_flight_for", request.in_flight_for, allowed).unwrap_or(Nanos::ZERO);
    let write_id = request.write_id;
    fields.finish(resource.map(|resource| WriteReport {
        resource,
        prefixes,
        write_id,
        in_flight_for,
        team: None,
    }))
}

/// Builds the `CheckCache` response. A proxy stores each vendor response with the current `version`, and that
/// response is stale once `oldest_valid_version` is higher. `epoch` tells this cluster's versions from
/// another cluster's. The proxy must not use its cache for this key until `usable_in` has passed.
pub fn validity(validity: CacheValidity) -> v1::CheckCacheResponse {
    let CacheValidity { epoch, version, oldest_valid_version, usable_in } = validity;
    let usable_in = if usable_in.is_zero() { None } else { Some(duration(usable_in)) };
    v1::CheckCacheResponse { epoch, version, oldest_valid_version, usable_in }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_write_report_is_rejected_with_the_name_of_the_field() {
        let report = |prefixes: &[&str], hours_in_flight: u64| {
            let prefixes = prefixes.iter().map(ToString::to_string).collect();
            let in_flight_for = Some(duration(Nanos::from_secs(hours_in_flight * 3600)));
            let request =
                v1::ReportWriteRequest { resource: "acme".into(), prefixes, write_id: 1, in_flight_for };
            write_report(&request).map_err(|invalid| format!("{invalid:?}"))
        };
        assert_eq!(report(&["a/"; 500], 2).unwrap().prefixes.len(), 500);
        assert!(report(&["a/"; 501], 0).unwrap_err().contains("at most 500"));
        assert!(report(&["a/", "b"], 0).unwrap_err().contains("prefixes[1]"));
        assert!(report(&["a/"], 3).unwrap_err().contains("in_flight_for"));
    }
}
