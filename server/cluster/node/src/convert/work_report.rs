//! Parses `ReportWork` requests, in which clients report the outcomes of their tasks and records for the
//! metrics.

use std::ops::RangeInclusive;

use tollgate_definitions::{
    message::{Fields, Invalid},
    text::visible,
};
use tollgate_limiter::ResourceName;
use tollgate_proto::v1;
use tollgate_replica::call::WorkReport;

/// Allowed range of each count of tasks or records in a report.
const COUNTED: RangeInclusive<u64> = 0..=1_000_000_000;

/// Parses and validates a `ReportWork` request.
pub fn work_report(request: &v1::ReportWorkRequest) -> Result<WorkReport, Invalid> {
    let mut fields = Fields::default();
    let resource = fields.name("resource", ResourceName::new(&visible(&request.resource)));
    let dead_letters = fields.within("dead_letters", request.dead_letters, COUNTED);
    let batch_records_done = fields.within("batch_records_done", request.batch_records_done, COUNTED);
    let batch_records_failed = fields.within("batch_records_failed", request.batch_records_failed, COUNTED);
    fields.finish(resource.map(|resource| WorkReport {
        resource,
        dead_letters,
        batch_records_done,
        batch_records_failed,
    }))
}
