//! The durable record of a grant, which has its newest tokens.
//!
//! The operator configures a grant's "first" refresh token, and the vendor may replace that token
//! with each refresh.

use std::fmt;

use ring::{
    digest::{SHA256, digest},
    hmac,
};
use serde::{Deserialize, Serialize};
use tollgate_runtime::clock;

use super::token::{AccessToken, IssuedTokens, RefreshError};
use crate::parts::{hex, proxy_error::ProxyError};

/// The version of a record's JSON layout.
pub const FORMAT: u32 = 1;

/// A hash of the refresh token that the operator has configured. So all proxies with that token find the same
/// record, and a new authorization begins a new one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GrantId(pub(super) String);

/// Whose grant a record is.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Owner {
    /// The upstream's resource or template.
    pub resource: String,
    /// The customer whose calls use the grant. Empty if all calls share the grant.
    pub tenant: String,
    /// The tenant's version number (not a time) at its last removal, or 0. If two customers have had the same
    /// name, the later one has the higher number.
    pub removed_at: u64,
}

/// A grant as JSON. Tollgate 0.4.0 writes only the first four fields, and ignores the others.
#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    pub format: u32,
    pub refresh_token: String,
    /// The fingerprint of the settings with which `access` was requested.
    pub request: String,
    pub access: Option<AccessToken>,
    #[serde(default)]
    pub id: GrantId,
    #[serde(flatten)]
    pub owner: Owner,
    /// Rises whenever the vendor replaces the refresh token. It is 0 for the first token, and afterwards
    /// roughly the Unix time of the refresh in milliseconds.
    #[serde(default)]
    pub version: u64,
    /// The Unix time in seconds of the last attempt to refresh, or else the time at which a proxy first saw
    /// the grant.
    #[serde(default)]
    pub tried_at: u64,
    /// Why that attempt has failed.
    #[serde(default)]
    pub failure: Option<RefreshError>,
}

impl GrantId {
    pub fn of(first_refresh_token: &str) -> GrantId {
        GrantId(hex(&digest(&SHA256, first_refresh_token.as_bytes()).as_ref()[..16]))
    }

    /// The number that identifies the grant when a proxy claims its refresh in the cluster. It is a hash of
    /// this id.
    pub fn in_cluster(&self) -> u64 {
        let hash = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes()), b"cluster");
        u64::from_le_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default())
    }
}

impl fmt::Display for GrantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Record {
    /// Returns the `stored` record, or a new one with the first refresh token. It gets `owner` unless it has
    /// a current owner.
    pub fn of(stored: Option<Record>, first_refresh_token: &str, owner: &Owner) -> Record {
        let mut record = stored.unwrap_or_else(|| Record {
            format: FORMAT,
            refresh_token: first_refresh_token.to_owned(),
            request: String::new(),
            access: None,
            id: GrantId::of(first_refresh_token),
            owner: Owner::default(),
            version: 0,
            tried_at: clock::unix_seconds(),
            failure: None,
        });
        let lacks_owner = record.owner.resource.is_empty();
        let belongs_to_former_customer = record.owner.removed_at < owner.removed_at;
        if lacks_owner || belongs_to_former_customer {
            record.owner = owner.clone();
        }
        record
    }

    /// Fills in the fields that Tollgate 0.4.0 leaves out. `written_at` is the Unix time of its file.
    pub fn fill_in_missing_fields(&mut self, id: &GrantId, written_at: u64) {
        // Tollgate 0.4.0 writes no id.
        let is_old_record = self.id != *id;
        if is_old_record {
            self.tried_at = self.access.as_ref().map_or(written_at, |token| token.requested_at);
            let has_first_token = GrantId::of(&self.refresh_token) == *id;
            self.id = id.clone();
            // Convert seconds to milliseconds, rounding up so that this record outranks earlier versions from
            // the same second.
            self.version = if has_first_token { 0 } else { self.tried_at * 1_000 + 999 };
        }
    }

    /// Takes in the result of a refresh that began at the Unix time `began`, in seconds.
    pub fn update(&mut self, issued: &IssuedTokens, settings_fingerprint: String, began: u64) {
        let IssuedTokens { access, refresh_token } = issued;
        if let Some(token) = refresh_token.as_ref().filter(|token| **token != self.refresh_token) {
            self.refresh_token = token.clone();
            self.version = (self.version + 1).max(began * 1_000);
        }
        if let Ok(token) = access {
            self.access = Some(token.clone());
            self.request = settings_fingerprint;
        }
        self.tried_at = began;
        self.failure = access.as_ref().err().cloned();
    }

    /// Why the grant's calls fail, or will fail once its access token has expired.
    pub fn problem(&self) -> Option<ProxyError> {
        let has_token = self.access.as_ref().is_some_and(AccessToken::is_valid);
        let failure = self.failure.as_ref()?;
        // A temporary failure does not matter as long as the access token works.
        let affects_calls = failure.is_lasting || !has_token;
        affects_calls.then(|| failure.clone().into())
    }
}
