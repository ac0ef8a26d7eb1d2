//! `HistoryService`: the history of vendor calls, and the audit log.

use std::time::Duration;

use tollgate_proto::v1::{self, history_service_server::HistoryService};
use tollgate_replica::call::{Call, Reply};
use tonic::{Request, Response, Status};

use super::rpc::{finish_rpc, timeout};
use crate::{
    convert::{audit, history},
    node::Node,
    status::ApiError,
};

/// Implements `HistoryService`.
pub struct History {
    node: Node,
}

#[tonic::async_trait]
impl HistoryService for History {
    async fn get_history(
        &self,
        request: Request<v1::GetHistoryRequest>,
    ) -> Result<Response<v1::GetHistoryResponse>, Status> {
        let timeout = timeout(request.metadata());
        let result = self.get(request.get_ref(), timeout).await;
        finish_rpc(&self.node, "GetHistory", result)
    }

    async fn list_audit_events(
        &self,
        request: Request<v1::ListAuditEventsRequest>,
    ) -> Result<Response<v1::ListAuditEventsResponse>, Status> {
        let timeout = timeout(request.metadata());
        let result = self.audit(request.get_ref(), timeout).await;
        finish_rpc(&self.node, "ListAuditEvents", result)
    }
}

impl History {
    /// Creates the service.
    pub fn new(node: Node) -> History {
        History { node }
    }

    async fn get(
        &self,
        request: &v1::GetHistoryRequest,
        timeout: Duration,
    ) -> Result<v1::GetHistoryResponse, ApiError> {
        let query = history::query(request)?;
        match self.node.router.call(Call::Query(query), timeout).await? {
            Reply::History(view) => Ok(history::response(*view)),
            other => Err(ApiError::mismatch(&other)),
        }
    }

    async fn audit(
        &self,
        request: &v1::ListAuditEventsRequest,
        timeout: Duration,
    ) -> Result<v1::ListAuditEventsResponse, ApiError> {
        match self.node.router.call(Call::Query(audit::query(request)?), timeout).await? {
            Reply::Audit(page) => Ok(audit::response(page)),
            other => Err(ApiError::mismatch(&other)),
        }
    }
}
