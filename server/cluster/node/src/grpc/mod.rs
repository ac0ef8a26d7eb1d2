//! The public gRPC API, with one file per service. A service parses the request ([`crate::convert`]), sends a
//! call to the leader ([`crate::router`]), and responds. One table maps every error to a gRPC status
//! ([`crate::status`]).

mod acquire_all;
mod backup;
mod batch;
mod cache;
mod cluster;
mod connection_wait_limit;
mod direct;
mod feedback;
mod health;
mod history;
mod list_bound;
mod long_poll;
mod name_suggestion;
mod overview;
mod permit;
mod plan;
mod resource;
mod response_memory_limit;
mod route_amounts;
mod route_fields;
pub mod routes;
mod rpc;
mod stream;
mod stream_calls;
mod stream_memory;
mod token;
mod unary_codec;
mod work_report;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use tollgate_proto::v1::{
    self, backup_service_server::BackupServiceServer, cache_service_server::CacheServiceServer,
    cluster_service_server::ClusterServiceServer, history_service_server::HistoryServiceServer,
    overview_service_server::OverviewServiceServer, permit_service_server::PermitServiceServer,
    planning_service_server::PlanningServiceServer, resource_service_server::ResourceServiceServer,
    token_service_server::TokenServiceServer,
};
use tonic::service::RoutesBuilder;
use tonic_health::pb::health_server::HealthServer;
use tonic_reflection::server::Builder as Reflection;

use self::response_memory_limit::ResponseMemoryLimit;
pub use self::{direct::Services, unary_codec::PREFIX_BYTES};
pub(crate) use self::{
    list_bound::{CALL_LISTS, ITEMS_MAX, too_many_items},
    permit::{CALLS_MAX, check_count},
};
use crate::node::Node;

/// The largest message of any call. For single acquires, renewals and releases, the limit is
/// [`permit::UNARY_BYTES_MAX`].
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The largest request of the health service. Probes are outside the memory budget, so that a full node is
/// not restarted as dead.
const PROBE_BYTES_MAX: usize = 4 << 10;

/// Creates all gRPC services of the client port.
pub fn services(node: Node) -> Services {
    let access = node.access.clone();
    let permits = Arc::new(permit::Permits::new(node.clone()));
    let mut routes = RoutesBuilder::default();
    routes
        .add_service(
            PermitServiceServer::from_arc(permits.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(ResponseMemoryLimit::new(
            ResourceServiceServer::new(resource::Resources::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        ))
        .add_service(
            ClusterServiceServer::new(cluster::Cluster::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            PlanningServiceServer::new(plan::Plans::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            TokenServiceServer::new(token::Tokens::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            HistoryServiceServer::new(history::History::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            BackupServiceServer::new(backup::Backups::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            CacheServiceServer::new(cache::Cache::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(ResponseMemoryLimit::new(
            OverviewServiceServer::new(overview::Overview::new(node.clone()))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        ))
        .add_service(
            HealthServer::new(health::HealthProbe::new(node)).max_decoding_message_size(PROBE_BYTES_MAX),
        )
        .add_service(reflection().build_v1().expect(DESCRIPTORS))
        .add_service(reflection().build_v1alpha().expect(DESCRIPTORS));
    Services::new(access, permits, routes.routes().prepare())
}

const DESCRIPTORS: &str = "the descriptor sets are compiled in and decode";

fn reflection<'b>() -> Reflection<'b> {
    Reflection::configure()
        .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        // Register the error detail types. Otherwise tools show raw bytes instead of an error's reason.
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
}
