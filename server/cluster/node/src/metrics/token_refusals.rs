//! Counts the requests that were refused for exceeding a token's quota. Each token has a time series until it
//! is revoked.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family},
};
use tollgate_limiter::{TokenId, Tokens};

use crate::bearer::Bearer;

/// Labels of the per-token counter.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct TokenLabels {
    /// The token's name.
    pub token: String,
}

/// Counts, for each token, the requests that were rejected because the token had used up its share of the
/// cluster's capacity.
#[derive(Clone, Debug, Default)]
pub struct TokenRefusals {
    /// The metric family to register.
    pub series: Family<TokenLabels, Counter>,
    /// The access tokens that have a time series, so that the series can be removed when a token is revoked.
    labels_by_token: Arc<Mutex<BTreeMap<TokenId, TokenLabels>>>,
}

impl TokenRefusals {
    /// Counts a request that was rejected because the token of `bearer` exceeded its quota.
    pub fn count(&self, bearer: &Bearer) {
        let labels = TokenLabels { token: bearer.token.name.to_string() };
        self.series.get_or_create(&labels).inc();
        self.labels_by_token.lock().insert(bearer.id, labels);
    }

    /// Removes the time series of tokens that no longer exist.
    pub fn remove_revoked(&self, tokens: &Tokens) {
        self.labels_by_token.lock().retain(|id, labels| {
            let exists = tokens.get(*id).is_some();
            if !exists {
                self.series.remove(labels);
            }
            exists
        });
    }
}
