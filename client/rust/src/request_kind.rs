//! Groups permit requests into kinds. The cluster serves requests of the same kind in order of arrival.

use std::hash::{DefaultHasher, Hash, Hasher};

use tollgate_proto::v1::AcquirePermitRequest;

/// A hash of the fields that affect when the cluster serves a permit request, such as its resource, consumer
/// and priority. Requests with the same hash are of one kind, and the cluster serves them in order of
/// arrival.
pub(crate) fn kind(request: &AcquirePermitRequest) -> u64 {
    let AcquirePermitRequest {
        resource,
        operation,
        endpoint,
        consumer,
        subject,
        key,
        priority,
        coalesce_key,
        call_id,
        ..
    } = request;
    let mut hasher = DefaultHasher::new();
    (resource, operation, endpoint, consumer, subject, key, priority, coalesce_key, call_id)
        .hash(&mut hasher);
    for other in &request.alternatives {
        other.resource.hash(&mut hasher);
    }
    hasher.finish()
}

/// Like [`kind`], but also hashes the HTTP method and path if the request has no operation and no subject.
/// The cluster then derives both from the path, so requests with different paths may wait for different
/// limits.
pub(crate) fn kind_with_path(request: &AcquirePermitRequest) -> u64 {
    let is_derived = request.operation.is_empty() && request.subject.is_empty();
    let route = if is_derived { Some((&request.method, request.path.split('?').next())) } else { None };
    let mut hasher = DefaultHasher::new();
    (kind(request), route).hash(&mut hasher);
    hasher.finish()
}
