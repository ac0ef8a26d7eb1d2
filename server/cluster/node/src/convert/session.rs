//! Parses session ids and heartbeats. A session identifies a worker. The worker sends heartbeats that list
//! its permits, so that the leader can free their slots early if the worker dies.

use http::HeaderName;
use tollgate_definitions::message::{Fields, Invalid};
use tollgate_limiter::SessionId;
use tollgate_proto::v1;
use tollgate_replica::call::{Call, Heartbeat};
use tonic::metadata::MetadataMap;

use super::permit::parse_id;

static SESSION: HeaderName = HeaderName::from_static("tollgate-session");

/// The most permits that a heartbeat can name.
const PERMITS_MAX: usize = 10_000;

/// Parses the session that a request names in its metadata.
pub fn session(metadata: &MetadataMap) -> Result<Option<SessionId>, Invalid> {
    let Some(value) = metadata.as_ref().get(&SESSION) else { return Ok(None) };
    match SessionId::new(&String::from_utf8_lossy(value.as_bytes())) {
        Ok(session) => Ok(Some(session)),
        Err(problem) => Err(Invalid::field(SESSION.as_str(), problem)),
    }
}

/// Parses a `Heartbeat` request. It skips malformed permit ids, as the leader skips permits that were never
/// granted.
pub fn heartbeat(request: &v1::HeartbeatRequest) -> Result<Call, Invalid> {
    let mut fields = Fields::default();
    let session = fields.name("session_id", SessionId::new(&request.session_id));
    let count = request.permit_ids.len();
    if count > PERMITS_MAX {
        fields.reject("permit_ids", format_args!("has {count} entries, at most {PERMITS_MAX} are allowed"));
    }
    let session = fields.finish(session)?;
    let permits = request.permit_ids.iter().filter_map(|id| parse_id(id).ok()).collect();
    Ok(Call::Heartbeat(Heartbeat { session, permits }))
}
