//! The records that HubSpot's and Salesforce's calls read or write.

use super::match_preset_route;

/// The record ids, separated by commas, or `?` if the call may concern any record. `new` stands for a record
/// that it creates.
fn record_ids(vendor: &str, call: &str, body: &str) -> String {
    match_preset_route(vendor, call)
        .records(Some(body.as_bytes()))
        .map_or("?".to_owned(), |records| records.ids.join(","))
}

#[test]
fn record_ids_are_extracted_from_a_hubspot_call_only_if_it_uses_native_ids() {
    for (method, path, body, expected) in [
        ("GET", "/42?properties=email", "", "42"),
        ("PATCH", "/42", "{}", "42"),
        ("PATCH", "/42?idProperty=erp_number", "{}", "?"),
        ("PATCH", "/ann@example.com", "{}", "?"),
        ("GET", "/42?associations=companies", "", "?"),
        ("GET", "/42/associations/companies", "", "?"),
        ("GET", "?limit=10", "", "?"),
        ("PUT", "/42/associations/companies/7", "[]", "42,7"),
        ("POST", "", r#"{"associations": [{"to": {"id": 7}}]}"#, "new,7"),
        ("POST", "/batch/update", r#"{"inputs": [{"id": "1"}, {"id": 2}]}"#, "1,2"),
        ("POST", "/batch/update", r#"{"inputs": [{"id": "1"}, {"id": "2", "idProperty": "erp"}]}"#, "?"),
        ("POST", "/batch/update", r#"{"inputs": [{"id": "1""#, "?"),
        ("POST", "/batch/upsert", r#"{"inputs": [{"id": "1"}]}"#, "?"),
        ("POST", "/merge", r#"{"objectIdToMerge": "1"}"#, "?"),
    ] {
        let call = format!("{method} /crm/v3/objects/contacts{path}");
        assert_eq!(record_ids("hubspot", &call, body), expected, "{call} {body}");
    }
}

#[test]
fn no_record_ids_are_extracted_from_a_batch_update_whose_body_was_not_read() {
    assert!(
        match_preset_route("hubspot", "POST /crm/v3/objects/contacts/batch/update").records(None).is_none()
    );
}

#[test]
fn a_hubspot_batch_read_is_idempotent() {
    assert_eq!(
        match_preset_route("hubspot", "POST /cms/v3/blogs/posts/batch/read").settings.idempotent,
        Some(true)
    );
}

#[test]
fn salesforce_record_ids_are_extracted_only_from_calls_that_address_records_directly_by_salesforce_id() {
    for (method, path, body, expected) in [
        ("GET", "sobjects/Lead/00Q1", "", "00Q1"),
        ("GET", "sobjects/Lead/updated?start=1", "", "?"),
        ("GET", "sobjects/Lead/00Q1/Owner", "", "?"),
        ("PATCH", "sobjects/Lead/Erp__c/42", "{}", "?"),
        ("POST", "sobjects/Lead/", "{}", "new"),
        ("PATCH", "composite/sobjects", r#"{"records": [{"id": "00Q1"}, {"Id": "00Q2"}]}"#, "00Q1,00Q2"),
        ("DELETE", "composite/sobjects?ids=00Q1,00Q2", "", "00Q1,00Q2"),
        ("PATCH", "composite/sobjects/Lead/Erp__c", r#"{"records": [{"id": "00Q1"}]}"#, "?"),
    ] {
        let call = format!("{method} /services/data/v62.0/{path}");
        assert_eq!(record_ids("salesforce", &call, body), expected, "{call} {body}");
    }
}

#[test]
fn a_salesforce_bulk_upload_is_not_idempotent() {
    let upload = match_preset_route("salesforce", "PUT /services/data/v62.0/jobs/ingest/750/batches");
    assert_eq!(upload.settings.idempotent, Some(false));
}
