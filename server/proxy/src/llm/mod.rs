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
const OUT_OF_CREDIT: [&str; 3] = ["insufficient_quota", "billing_hard_limit_reached", "billing_error"];

/// The amounts of a call, by the dimensions that presets use.
fn amounts(input: u64, output: u64) -> [(String, u64); 3] {
    let amounts =
        [("tokens", input.saturating_add(output)), ("input_tokens", input), ("output_tokens", output)];
    amounts.map(|(dimension, amount)| (dimension.to_owned(), amount.min(1_000_000_000_000)))
}

pub fn is_out_of_credit(body: &[u8]) -> bool {
    let Ok(body) = serde_json::from_slice::<Value>(body) else { return false };
    ["type", "code"]
        .iter()
        .filter_map(|field| body["error"][field].as_str())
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
