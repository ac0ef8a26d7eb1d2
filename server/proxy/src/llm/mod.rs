//! The tokens of language models: an estimate is reserved before the call, and the vendor's count settles it.

mod estimate;
mod meter;

use serde_json::Value;
use tollgate_client::PauseOrder;
use tracing::{error, warn};

pub use self::{
    estimate::{Outputs, kind, reserve},
    meter::Meter,
};
use crate::upstream::Upstream;

/// The types and codes of errors that say that the money is spent: OpenAI's, and Anthropic's.
const OUT_OF_CREDIT: [&str; 8] = [
    "insufficient_quota",
    "billing_hard_limit_reached",
    "credit_balance_exhausted",
    "organization_spend_limit_exceeded",
    "organization_usage_limit_exceeded",
    "project_spend_limit_exceeded",
    "billing_error",
    "enforced_spend_limit_reached",
];

/// The amounts of a call, by the dimensions that presets use.
fn amounts(input: u64, output: u64) -> [(String, u64); 3] {
    let amounts =
        [("tokens", input.saturating_add(output)), ("input_tokens", input), ("output_tokens", output)];
    amounts.map(|(dimension, amount)| (dimension.to_owned(), amount.min(1_000_000_000_000)))
}

pub fn is_out_of_credit(body: &[u8]) -> bool {
    let Ok(body) = serde_json::from_slice::<Value>(body) else { return false };
    ["/error/type", "/error/code", "/error/details/error_code"]
        .iter()
        .filter_map(|at| body.pointer(at)?.as_str())
        .any(|code| OUT_OF_CREDIT.contains(&code))
}

/// Takes a key out of use until somebody resumes it. A resource without keys has one credential, so it pauses as a whole.
pub async fn pause(upstream: &Upstream, key: &str) {
    let resource = upstream.resource();
    let order = PauseOrder::of(resource)
        .key(key)
        .reason("the balance is spent: pay, then `tollgate resource resume`");
    match upstream.context.client.resources().pause(order.into()).await {
        Ok(_) => warn!(resource, key, "the balance is spent, so the key is paused until you resume it"),
        Err(error) => {
            error!(resource, key, %error, "the balance is spent, and the proxy cannot pause the key")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tollgate_vendors::preset::Presets;

    use super::*;

    #[test]
    fn what_presets_take_for_spent_money_is_recognised() {
        let presets = Presets::embedded();
        let codes = |vendor: &'static str| {
            let preset = presets.iter().find(|preset| preset.vendor == vendor).unwrap();
            preset.profile.signs.iter().flat_map(|sign| &sign.except_codes)
        };
        let openai = codes("openai").map(|code| json!({ "error": { "code": code } }));
        let anthropic =
            codes("anthropic").map(|code| json!({ "error": { "details": { "error_code": code } } }));
        let recognised = openai.chain(anthropic).map(|body| is_out_of_credit(body.to_string().as_bytes()));
        assert_eq!(recognised.collect::<Vec<_>>(), [true; 7]);
        assert!(!is_out_of_credit(br#"{"error": {"type": "rate_limit_error"}}"#));
    }
}
