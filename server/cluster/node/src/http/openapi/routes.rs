//! The table of the routes that the OpenAPI document describes.
//!
//! Response schemas are inferred from samples. `response_schema` builds samples of the named protobuf
//! message, and converts them to JSON with the given function. `schema_of` takes JSON samples directly.

use serde_json::{Value, json};
use tollgate_definitions::json as definition;
use tollgate_presentation::{json as render, why::explain};
use tollgate_proto::v1;

use super::responses::{response_schema, schema_of};
use crate::http::plain;

/// A route in the OpenAPI document: one HTTP method on one URL path.
pub struct Route {
    /// The path, with parameters in braces.
    pub path: &'static str,
    pub method: &'static str,
    /// The gRPC method that the route calls.
    pub grpc_method: &'static str,
    /// The OpenAPI `operationId`, which generated clients use as the method name.
    pub id: &'static str,
    /// The request fields that are given in the URL path, not in the body.
    pub path_fields: &'static [&'static str],
    /// The response schemas by status.
    pub response_schemas: fn() -> Vec<(u16, Value)>,
}

/// The documented routes. Values such as `"1-2"` and `"hubspot/acme"` are arbitrary samples: only their JSON
/// types reach the document.
pub const ROUTES: [Route; 18] = [
    Route {
        path: "/v1/permits",
        method: "post",
        grpc_method: "PermitService/AcquirePermit",
        id: "AcquirePermit",
        path_fields: &[],
        response_schemas: || {
            let granted = response_schema("GrantedPermit", render::granted);
            let result = response_schema("SharedResult", render::shared_result);
            let denied = response_schema("DeniedPermit", render::denied);
            vec![
                (200, json!({ "anyOf": [granted, result] })),
                (429, json!({ "anyOf": [denied, error_reference()] })),
            ]
        },
    },
    Route {
        path: "/v1/permits/{permit_id}/renew",
        method: "post",
        grpc_method: "PermitService/RenewPermit",
        id: "RenewPermit",
        path_fields: &["permit_id"],
        response_schemas: || {
            vec![(
                200,
                response_schema("RenewPermitResponse", |renewed| plain::renewal_to_json("1-2", renewed)),
            )]
        },
    },
    Route {
        path: "/v1/permits/{permit_id}/release",
        method: "post",
        grpc_method: "PermitService/ReleasePermit",
        id: "ReleasePermit",
        path_fields: &["permit_id"],
        response_schemas: || {
            vec![(
                200,
                response_schema("ReleasePermitResponse", |released| plain::release_to_json("1-2", released)),
            )]
        },
    },
    Route {
        path: "/v1/feedback",
        method: "post",
        grpc_method: "PermitService/ReportFeedback",
        id: "ReportFeedback",
        path_fields: &[],
        response_schemas: || vec![(200, response_schema("ReportFeedbackResponse", plain::feedback_to_json))],
    },
    Route {
        path: "/v1/work",
        method: "post",
        grpc_method: "PermitService/ReportWork",
        id: "ReportWork",
        path_fields: &[],
        response_schemas: || vec![(200, schema_of(&[json!({})]))],
    },
    Route {
        path: "/v1/results/invalidate",
        method: "post",
        grpc_method: "PermitService/InvalidateResults",
        id: "InvalidateResults",
        path_fields: &[],
        response_schemas: || vec![(200, schema_of(&[json!({ "invalidated": 1 })]))],
    },
    Route {
        path: "/v1/resources",
        method: "get",
        grpc_method: "ResourceService/ListResources",
        id: "ListResources",
        path_fields: &[],
        response_schemas: || vec![(200, response_schema("ListResourcesResponse", plain::page_to_json))],
    },
    Route {
        path: "/v1/resources/{name}",
        method: "get",
        grpc_method: "ResourceService/GetResource",
        id: "GetResource",
        path_fields: &["name"],
        response_schemas: || vec![(200, response_schema("Resource", definition::write::<v1::Resource>))],
    },
    Route {
        path: "/v1/resources/{name}",
        method: "put",
        grpc_method: "ResourceService/UpdateResource",
        id: "UpdateResource",
        path_fields: &["name"],
        response_schemas: || {
            let stored = response_schema("Resource", definition::write::<v1::Resource>);
            vec![(200, stored.clone()), (201, stored)]
        },
    },
    Route {
        path: "/v1/resources/{name}",
        method: "delete",
        grpc_method: "ResourceService/DeleteResource",
        id: "DeleteResource",
        path_fields: &["name"],
        response_schemas: || vec![(200, schema_of(&[json!({ "deleted": "hubspot/acme" })]))],
    },
    Route {
        path: "/v1/resources/{name}/usage",
        method: "get",
        grpc_method: "ResourceService/GetResourceUsage",
        id: "GetResourceUsage",
        path_fields: &["name"],
        response_schemas: || {
            vec![(
                200,
                response_schema("GetResourceUsageResponse", |usage| render::usage("hubspot/acme", usage)),
            )]
        },
    },
    Route {
        path: "/v1/resources/{name}/why",
        method: "get",
        grpc_method: "ResourceService/GetResourceUsage",
        id: "ExplainResource",
        path_fields: &["name"],
        response_schemas: || {
            vec![(
                200,
                response_schema("GetResourceUsageResponse", |usage| explain(usage).json("hubspot/acme")),
            )]
        },
    },
    Route {
        path: "/v1/overview",
        method: "get",
        grpc_method: "OverviewService/GetOverview",
        id: "GetOverview",
        path_fields: &[],
        response_schemas: || vec![(200, response_schema("GetOverviewResponse", render::overview))],
    },
    Route {
        path: "/v1/alerts",
        method: "get",
        grpc_method: "OverviewService/ListAlerts",
        id: "ListAlerts",
        path_fields: &[],
        response_schemas: || vec![(200, response_schema("ListAlertsResponse", render::alerts))],
    },
    Route {
        path: "/v1/cluster",
        method: "get",
        grpc_method: "ClusterService/GetCluster",
        id: "GetCluster",
        path_fields: &[],
        response_schemas: || vec![(200, response_schema("GetClusterResponse", render::cluster))],
    },
    Route {
        path: "/v1/history",
        method: "get",
        grpc_method: "HistoryService/GetHistory",
        id: "GetHistory",
        path_fields: &[],
        response_schemas: || vec![(200, response_schema("GetHistoryResponse", render::history))],
    },
    Route {
        path: "/v1/audit",
        method: "get",
        grpc_method: "HistoryService/ListAuditEvents",
        id: "ListAuditEvents",
        path_fields: &[],
        response_schemas: || vec![(200, response_schema("ListAuditEventsResponse", render::audit))],
    },
    Route {
        path: "/v1/plan",
        method: "post",
        grpc_method: "PlanningService/EstimateWork",
        id: "EstimateWork",
        path_fields: &[],
        response_schemas: || {
            let request =
                v1::EstimateWorkRequest { steps: vec![v1::WorkStep::default()], ..Default::default() };
            vec![(200, response_schema("EstimateWorkResponse", move |plan| render::plan(&request, plan)))]
        },
    },
];

pub fn error_reference() -> Value {
    json!({ "$ref": "#/components/schemas/Error" })
}
