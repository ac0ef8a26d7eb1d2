//! Detects GraphQL mutations in request bodies. Mutations and queries use the same path, so a route alone
//! cannot tell writes from reads.

use serde::Deserialize;

#[derive(Deserialize)]
struct Operation {
    #[serde(default)]
    query: String,
}

/// Whether a GraphQL request body, or any request in a batch, may be a mutation. A query with a field named
/// `mutation` is mistaken for a mutation, which only disables its caching and retries.
pub fn may_mutate(body: &[u8]) -> bool {
    let operations = match body.trim_ascii_start().first() {
        Some(b'[') => serde_json::from_slice(body),
        _ => serde_json::from_slice(body).map(|operation: Operation| vec![operation]),
    };
    operations.is_ok_and(|operations| operations.iter().any(|operation| has_mutation(&operation.query)))
}

fn has_mutation(document: &str) -> bool {
    let mut words = document.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    // Search APIs have a field `query` too, but theirs is plain text.
    let looks_like_graphql = document.contains('{');
    looks_like_graphql && words.any(|word| word == "mutation")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_found_in_single_and_batched_requests() {
        for (body, mutates) in [
            (r#"{"query": "mutation{add}"}"#, true),
            (r##"{"query": "# Adds one.\nmutation Add { add }"}"##, true),
            (r#" [{"query": "{ a }"}, {"query": "mutation { add }"}]"#, true),
            (r#"{"query": "{ __schema { mutationType { name } } }"}"#, false),
            (r#"{"query": "gene mutation"}"#, false),
            (r#"{"query": {"match": "mutation {"}}"#, false),
            ("", false),
        ] {
            assert_eq!(may_mutate(body.as_bytes()), mutates, "{body}");
        }
    }
}
