//! `HistoryService`: the history of vendor calls, and the audit log.

use std::time::Duration;

use tollgate_history::{HistoryView, Period};
use tollgate_limiter::{ResourceName, WallTime};
use tollgate_proto::v1::{self, history_service_server::HistoryService};
use tollgate_replica::call::{Call, Query, Reply};
use tollgate_runtime::clock::Deadline;
use tonic::{Request, Response, Status};

use super::rpc::{finish_rpc, timeout};
use crate::{
    convert::{
        audit,
        history::{self, Selection, Time},
    },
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
        let Selection { resource, time } = history::selection(request)?;
        let view = match time {
            Time::Last(period) => self.view(resource, period, timeout).await?,
            Time::Span(span) => {
                history::narrow(self.finest_view(resource, span.start, timeout).await?, span, request)?
            }
        };
        Ok(history::response(view))
    }

    /// The view with the shortest steps that reaches back to `start`, or else the week.
    async fn finest_view(
        &self,
        resource: Option<ResourceName>,
        start: WallTime,
        timeout: Duration,
    ) -> Result<HistoryView, ApiError> {
        let deadline = Deadline::after(timeout);
        for period in [Period::Hour, Period::Day] {
            let view = self.view(resource.clone(), period, deadline.left()).await?;
            if view.begins_at <= start {
                return Ok(view);
            }
        }
        self.view(resource, Period::Week, deadline.left()).await
    }

    async fn view(
        &self,
        resource: Option<ResourceName>,
        period: Period,
        timeout: Duration,
    ) -> Result<HistoryView, ApiError> {
        // An empty `within` means all resources. The leader narrows it to those that the caller's token may
        // read.
        let query = Query::History { period, resource, within: Vec::new() };
        match self.node.router.call(Call::Query(query), timeout).await? {
            Reply::History(view) => Ok(*view),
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
