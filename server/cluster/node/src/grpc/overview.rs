//! `OverviewService`: serves a summary of all resources and proxies, receives the proxies' status reports,
//! and relays operators' requests to the proxies.

use std::time::Duration;

use tollgate_definitions::message::Invalid;
use tollgate_limiter::{Command, CommandOutcome, RefreshConflict};
use tollgate_monitor::ProxyRequest;
use tollgate_proto::v1::{self, overview_service_server::OverviewService};
use tollgate_replica::call::{Call, Reply};
use tonic::{Request, Response, Status};

use super::rpc::{finish_rpc, timeout};
use crate::{
    convert::{audit, decision, deferred, overview},
    node::Node,
    overview::{SharedOverview, request::selection},
    status::ApiError,
};

/// Implements `OverviewService`.
pub struct Overview {
    node: Node,
    /// Builds the overview, and shares it among callers.
    shared: SharedOverview,
}

#[tonic::async_trait]
impl OverviewService for Overview {
    async fn get_overview(
        &self,
        request: Request<v1::GetOverviewRequest>,
    ) -> Result<Response<v1::GetOverviewResponse>, Status> {
        let timeout = timeout(request.metadata());
        let result = self.get(request.into_inner(), timeout).await;
        finish_rpc(&self.node, "GetOverview", result)
    }

    async fn list_alerts(
        &self,
        request: Request<v1::ListAlertsRequest>,
    ) -> Result<Response<v1::ListAlertsResponse>, Status> {
        let result = self.shared.alerts(timeout(request.metadata())).await;
        finish_rpc(&self.node, "ListAlerts", result.map(|alerts| v1::ListAlertsResponse { alerts }))
    }

    async fn report_proxy(
        &self,
        request: Request<v1::ReportProxyRequest>,
    ) -> Result<Response<v1::ReportProxyResponse>, Status> {
        let timeout = timeout(request.metadata());
        let result = self.forward_proxy_report(request.into_inner(), timeout).await;
        finish_rpc(&self.node, "ReportProxy", result)
    }

    async fn retry_dead_letters(
        &self,
        request: Request<v1::RetryDeadLettersRequest>,
    ) -> Result<Response<v1::RetryDeadLettersResponse>, Status> {
        let timeout = timeout(request.metadata());
        let result = self.ask_proxies(deferred::retry(request.into_inner()), timeout).await;
        finish_rpc(&self.node, "RetryDeadLetters", result.map(|()| v1::RetryDeadLettersResponse {}))
    }

    async fn change_import(
        &self,
        request: Request<v1::ChangeImportRequest>,
    ) -> Result<Response<v1::ChangeImportResponse>, Status> {
        let timeout = timeout(request.metadata());
        let result = self.ask_proxies(deferred::change_import(request.into_inner()), timeout).await;
        finish_rpc(&self.node, "ChangeImport", result.map(|()| v1::ChangeImportResponse {}))
    }

    async fn claim_refresh(
        &self,
        request: Request<v1::ClaimRefreshRequest>,
    ) -> Result<Response<v1::ClaimRefreshResponse>, Status> {
        let timeout = timeout(request.metadata());
        let result = self.reserve_refresh_token(request.into_inner(), timeout).await;
        finish_rpc(&self.node, "ClaimRefresh", result)
    }

    async fn record_tenant_change(
        &self,
        request: Request<v1::RecordTenantChangeRequest>,
    ) -> Result<Response<v1::RecordTenantChangeResponse>, Status> {
        let result = self.audit_tenant_change(request.get_ref(), timeout(request.metadata())).await;
        finish_rpc(&self.node, "RecordTenantChange", result)
    }
}

impl Overview {
    /// Creates the service.
    pub fn new(node: Node) -> Overview {
        Overview { shared: SharedOverview::new(node.clone()), node }
    }

    async fn get(
        &self,
        request: v1::GetOverviewRequest,
        timeout: Duration,
    ) -> Result<v1::GetOverviewResponse, ApiError> {
        self.shared.page(selection(request)?, timeout).await
    }

    /// Passes a proxy's status report to the leader. The response carries any operator requests that are
    /// queued for that proxy.
    async fn forward_proxy_report(
        &self,
        request: v1::ReportProxyRequest,
        timeout: Duration,
    ) -> Result<v1::ReportProxyResponse, ApiError> {
        let report = Box::new(overview::proxy_report(request)?);
        match self.node.router.call(Call::ReportProxy(report), timeout).await? {
            Reply::ProxyListed => Ok(v1::ReportProxyResponse::default()),
            Reply::ProxyListedWith(requests) => Ok(deferred::requests_to_wire(requests)),
            other => Err(ApiError::mismatch(&other)),
        }
    }

    /// Reserves an OAuth refresh token for one proxy. An empty response means success. Otherwise the response
    /// names the proxy that is using the token, or has already replaced it (`is_spent`).
    async fn reserve_refresh_token(
        &self,
        request: v1::ClaimRefreshRequest,
        timeout: Duration,
    ) -> Result<v1::ClaimRefreshResponse, ApiError> {
        let command = Command::ClaimRefresh(Box::new(overview::refresh_claim(request)?));
        match decision::outcome(self.node.router.call(command.into(), timeout).await)? {
            CommandOutcome::RefreshClaimed(None) => Ok(v1::ClaimRefreshResponse::default()),
            CommandOutcome::RefreshClaimed(Some(RefreshConflict { proxy, is_spent, version })) => {
                Ok(v1::ClaimRefreshResponse { other_address: proxy, is_spent, version })
            }
            other => Err(ApiError::mismatch(&other)),
        }
    }

    /// Records in the audit log that a tenant (a customer's vendor account) was connected or removed.
    async fn audit_tenant_change(
        &self,
        request: &v1::RecordTenantChangeRequest,
        timeout: Duration,
    ) -> Result<v1::RecordTenantChangeResponse, ApiError> {
        let command = audit::tenant_change(request)?;
        match decision::outcome(self.node.router.call(command.into(), timeout).await)? {
            CommandOutcome::TenantChangeRecorded => Ok(v1::RecordTenantChangeResponse {}),
            other => Err(ApiError::mismatch(&other)),
        }
    }

    /// Queues an operator's request on the leader. A proxy receives the request in the response to its next
    /// status report.
    async fn ask_proxies(
        &self,
        request: Result<ProxyRequest, Invalid>,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        match self.node.router.call(Call::AskProxies(request?), timeout).await? {
            // The reply says whether any proxy will get the request.
            Reply::ProxiesAsked(true) => Ok(()),
            Reply::ProxiesAsked(false) => Err(ApiError::no_proxy()),
            other => Err(ApiError::mismatch(&other)),
        }
    }
}
