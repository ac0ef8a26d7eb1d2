//! Implements `grpc.health.v1`. The node as a whole ("") and the services of its API report readiness. The
//! service `liveness` reports `SERVING` as long as the process responds.

use std::pin::Pin;

use futures_util::{Stream, stream};
use tollgate_definitions::reflect::API;
use tonic::{Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus, health_server::Health,
};

use crate::{node::Node, readiness};

const LIVENESS: &str = "liveness";

/// Implements the gRPC health service.
#[derive(Clone)]
pub struct HealthProbe {
    node: Node,
}

impl HealthProbe {
    /// Creates the service.
    pub fn new(node: Node) -> HealthProbe {
        HealthProbe { node }
    }

    fn status_of(&self, service: &str) -> ServingStatus {
        if service == LIVENESS {
            return ServingStatus::Serving;
        }
        if !service.is_empty() && API.get_service_by_name(service).is_none() {
            return ServingStatus::ServiceUnknown;
        }
        match readiness::check(&self.node) {
            Ok(()) => ServingStatus::Serving,
            Err(_) => ServingStatus::NotServing,
        }
    }

    /// Waits until the service's health status differs from the status `last_reported`, and returns the new
    /// status. Returns `None` when the node has stopped.
    async fn next_change(
        &mut self,
        service: &str,
        last_reported: Option<ServingStatus>,
    ) -> Option<ServingStatus> {
        loop {
            // `draining` and `stopping` are signals: each is "cancelled" when that phase of the shutdown
            // begins.
            let was_draining = self.node.draining.is_cancelled();
            let current = self.status_of(service);
            if Some(current) != last_reported {
                return Some(current);
            }
            let draining = self.node.draining.clone();
            let stopping = self.node.stopping.clone();
            tokio::select! {
                changed = self.node.status.changed() => changed.ok()?,
                // A draining node still serves, but reports that it is not ready. Once it drains, this branch
                // would always be ready.
                () = draining.cancelled(), if !was_draining => {}
                // The node is shutting down. Report the change to `NOT_SERVING` once; after that the health
                // status cannot change any more.
                () = stopping.cancelled() => {
                    if self.status_of(service) == current {
                        return None;
                    }
                }
            }
        }
    }
}

#[tonic::async_trait]
impl Health for HealthProbe {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = &request.get_ref().service;
        match self.status_of(service) {
            ServingStatus::ServiceUnknown => {
                Err(Status::not_found("no such service; use \"\", liveness, or a service of the API"))
            }
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let service = request.into_inner().service;
        let changes = stream::unfold((self.clone(), None), move |(mut probe, last_reported)| {
            let service = service.clone();
            async move {
                let status = probe.next_change(&service, last_reported).await?;
                Some((Ok(HealthCheckResponse { status: status.into() }), (probe, Some(status))))
            }
        });
        Ok(Response::new(Box::pin(changes)))
    }
}
