//! `CacheService`: lets proxies check whether their cached responses are still valid, and report calls that
//! changed data at the vendor, which invalidate cached responses.

use std::time::Duration;

use tollgate_limiter::{
    CacheQuery, CacheStatus, Command, CommandError, CommandOutcome, WatchCache, WriteVersions,
};
use tollgate_proto::v1::{self, cache_service_server::CacheService};
use tollgate_replica::call::{Call, Query, Reply};
use tollgate_runtime::clock::Deadline;
use tonic::{Request, Response, Status};

use super::rpc::{finish_rpc, timeout};
use crate::{
    convert::{cache, coalesce, decision},
    node::Node,
    status::ApiError,
};

/// Implements `CacheService`.
pub struct Cache {
    node: Node,
}

#[tonic::async_trait]
impl CacheService for Cache {
    async fn check_cache(
        &self,
        request: Request<v1::CheckCacheRequest>,
    ) -> Result<Response<v1::CheckCacheResponse>, Status> {
        let result = self.check(request.get_ref(), timeout(request.metadata())).await;
        finish_rpc(
            &self.node,
            "CheckCache",
            result.map_err(|failure| failure.with_missing_name(&request.get_ref().resource)),
        )
    }

    async fn report_write(
        &self,
        request: Request<v1::ReportWriteRequest>,
    ) -> Result<Response<v1::ReportWriteResponse>, Status> {
        let result = self.report(request.get_ref(), timeout(request.metadata())).await;
        finish_rpc(
            &self.node,
            "ReportWrite",
            result.map_err(|failure| failure.with_missing_name(&request.get_ref().resource)),
        )
    }
}

impl Cache {
    /// Creates the service.
    pub fn new(node: Node) -> Cache {
        Cache { node }
    }

    /// Returns which cached responses are still valid. If necessary, first registers or renews the resource
    /// as cached (`WatchCache`), because the cluster tracks writes only for registered resources.
    async fn check(
        &self,
        request: &v1::CheckCacheRequest,
        timeout: Duration,
    ) -> Result<v1::CheckCacheResponse, ApiError> {
        let query = cache::query(request)?;
        let deadline = Deadline::after(timeout);
        let mut status = self.status(query.clone(), timeout).await?;
        if status.needs_watch {
            // The cluster keeps the first `epoch` that it receives, to tell its cache versions from another
            // cluster's. The leader fills in `team` from the caller's access token.
            let watch = WatchCache { team: None, resource: query.resource.clone(), epoch: rand::random() };
            // Check only for an error. A successful `WatchCache` has the same reply as an invalidation of
            // zero results.
            coalesce::invalidate_response(
                self.node.router.call(Command::WatchCache(watch).into(), deadline.left()).await,
            )?;
            status = self.status(query, deadline.left()).await?;
        }
        // The code above has registered the resource for caching (`WatchCache`), which sets `validity`. So
        // `validity` is `None` only if the resource was deleted in between.
        Ok(cache::validity(status.validity.ok_or(CommandError::ResourceNotFound)?))
    }

    /// Records that a call changed data at the vendor, which invalidates cached responses. First checks
    /// whether any responses of the resource are cached. For most resources none are, and the report then
    /// needs no Raft log entry.
    async fn report(
        &self,
        request: &v1::ReportWriteRequest,
        timeout: Duration,
    ) -> Result<v1::ReportWriteResponse, ApiError> {
        let report = cache::write_report(request)?;
        let deadline = Deadline::after(timeout);
        // Without a key, the query is about the resource as a whole.
        let query = CacheQuery { resource: report.resource.clone(), key: None, team: None };
        let status = self.status(query, timeout).await?;
        let is_cached_by_proxies = status.validity.is_some();
        // The cluster itself also stores results of vendor calls, to share them among identical requests.
        let is_cached = is_cached_by_proxies || status.has_results;
        if !is_cached || report.prefixes.is_empty() {
            return Ok(v1::ReportWriteResponse { is_cached, ..Default::default() });
        }
        let reply =
            self.node.router.call(Command::ReportWrite(Box::new(report)).into(), deadline.left()).await;
        let (invalidated, versions) = match decision::outcome(reply)? {
            CommandOutcome::WriteReported(invalidated, versions) => (invalidated, versions),
            // Before log version 5, the reply contains no cache versions.
            CommandOutcome::Invalidated(invalidated) => (invalidated, WriteVersions::default()),
            other => return Err(ApiError::mismatch(&other)),
        };
        Ok(v1::ReportWriteResponse {
            is_cached,
            invalidated,
            previous_version: versions.before,
            version: versions.after,
        })
    }

    async fn status(&self, query: CacheQuery, timeout: Duration) -> Result<CacheStatus, ApiError> {
        match self.node.router.call(Call::Query(Query::Cache(query)), timeout).await? {
            Reply::Cache(status) => Ok(*status.ok_or(CommandError::ResourceNotFound)?),
            other => Err(ApiError::mismatch(&other)),
        }
    }
}
