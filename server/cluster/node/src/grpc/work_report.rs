//! `ReportWork`: clients report the outcomes of their tasks and records. This node counts them in its
//! metrics, or the leader does if this node does not know the resource yet.

use std::time::Duration;

use tollgate_limiter::CommandError;
use tollgate_proto::v1;
use tollgate_replica::call::{Call, Reply};

use super::name_suggestion::suggest_similar_name;
use crate::{bearer, convert::work_report::work_report, node::Node, status::ApiError};

/// Adds the task and record outcomes that a client reports to the metrics.
pub(super) async fn count(
    node: &Node,
    request: &v1::ReportWorkRequest,
    timeout: Duration,
) -> Result<v1::ReportWorkResponse, ApiError> {
    let work = work_report(request)?;
    // Attach the token here, because `call_local_first` does not.
    match node.router.call_local_first(bearer::rights().attach_to(Call::CountWork(work)), timeout).await? {
        Reply::WorkCounted => Ok(v1::ReportWorkResponse {}),
        reply if matches!(reply.answer(), Some(Err(CommandError::ResourceNotFound))) => {
            let unknown = ApiError::from(CommandError::ResourceNotFound).with_missing_name(&request.resource);
            suggest_similar_name(node, &request.resource, timeout, Err(unknown)).await
        }
        other => Err(ApiError::mismatch(&other)),
    }
}
