//! Converts the `GetHistory` request and response.

use std::ops::Range;

use prost_types::Timestamp;
use tollgate_definitions::message::{Invalid, duration};
use tollgate_history::{ConsumerView, HistoryView, Period, ResourceView};
use tollgate_limiter::{NANOS_PER_SECOND, ResourceName, WallTime};
use tollgate_proto::v1::{self, HistoryPeriod};

use super::{plan::timestamp, resource};

/// The part of the history that a request selects.
pub struct Selection {
    /// `None` stands for all resources.
    pub resource: Option<ResourceName>,
    /// The time to cover.
    pub time: Time,
}

/// The time that a request selects.
pub enum Time {
    /// The last hour, day or week.
    Last(Period),
    /// Any span, which may reach beyond the history.
    Span(Range<WallTime>),
}

/// Parses and validates a `GetHistory` request.
pub fn selection(request: &v1::GetHistoryRequest) -> Result<Selection, Invalid> {
    let resource = match request.name.as_str() {
        "" => None,
        name => Some(resource::name(name)?),
    };
    Ok(Selection { resource, time: time(request)? })
}

fn time(request: &v1::GetHistoryRequest) -> Result<Time, Invalid> {
    let period = match HistoryPeriod::try_from(request.period) {
        Ok(HistoryPeriod::Unspecified | HistoryPeriod::Hour) => Period::Hour,
        Ok(HistoryPeriod::Day) => Period::Day,
        Ok(HistoryPeriod::Week) => Period::Week,
        Err(_) => return Err(Invalid::field("period", "must be one of the periods of HistoryPeriod")),
    };
    match (request.start_time.map(wall_time), request.end_time.map(wall_time)) {
        (None, None) => Ok(Time::Last(period)),
        (None, Some(end)) => Ok(Time::Span(WallTime(end.0.saturating_sub_unsigned(period.length().0))..end)),
        (Some(_), _) if request.period() != HistoryPeriod::Unspecified => {
            Err(Invalid::field("period", "cannot be given together with `start_time`"))
        }
        (Some(start), Some(end)) if end <= start => {
            Err(Invalid::field("end_time", "must be after the start of the span"))
        }
        (Some(start), end) => Ok(Time::Span(start..end.unwrap_or(WallTime(i64::MAX)))),
    }
}

/// Saturates, because a timestamp reaches further than nanoseconds in 64 bits.
fn wall_time(time: Timestamp) -> WallTime {
    WallTime(time.seconds.saturating_mul(NANOS_PER_SECOND.cast_signed()).saturating_add(time.nanos.into()))
}

/// Narrows a view to the span of a request. Fails if the view has no part of that span.
pub fn narrow(
    view: HistoryView,
    span: Range<WallTime>,
    request: &v1::GetHistoryRequest,
) -> Result<HistoryView, Invalid> {
    if span.end <= view.begins_at {
        return Err(Invalid::field("end_time", "is too long ago: the history keeps only the last week"));
    }
    if span.start > view.ends_at() {
        let field = if request.start_time.is_some() { "start_time" } else { "end_time" };
        return Err(Invalid::field(field, "is in the future"));
    }
    Ok(view.narrowed_to(span))
}

/// Builds the `GetHistory` response.
pub fn response(view: HistoryView) -> v1::GetHistoryResponse {
    v1::GetHistoryResponse {
        begins_at: Some(timestamp(view.begins_at)),
        ends_at: Some(timestamp(view.ends_at())),
        step: Some(duration(view.step)),
        // The cast is safe: a history has only about a hundred time intervals (`steps`).
        steps: view.steps as u32,
        resources: view.resources.into_iter().map(resource_history).collect(),
        others: view.others.map(resource_history),
        is_counted_under_others: view.is_counted_under_others,
    }
}

fn resource_history(view: ResourceView) -> v1::ResourceHistory {
    v1::ResourceHistory {
        name: view.resource.map(|name| name.to_string()).unwrap_or_default(),
        calls: view.calls,
        throttled: view.throttled,
        client_errors: view.client_errors,
        server_errors: view.server_errors,
        timeouts: view.timeouts,
        waiting: view.waiting,
        consumers: view.consumers.into_iter().map(consumer_history).collect(),
        other_consumers: view.other_consumers,
        unanswered: view.unanswered,
        expired_leases: view.expired_leases,
    }
}

fn consumer_history(view: ConsumerView) -> v1::ConsumerHistory {
    v1::ConsumerHistory { consumer: view.consumer.to_string(), cost: view.cost }
}
