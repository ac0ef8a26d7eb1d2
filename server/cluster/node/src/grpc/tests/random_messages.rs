//! Random batches and stream messages: each call gets exactly one response, and each rejection names a field.

use std::collections::BTreeMap;

use proptest::{
    collection::vec,
    option,
    prelude::*,
    test_runner::{TestCaseError, TestRunner},
};
use tokio::runtime::{Builder, Runtime};
use v1::{acquire_permit_result, stream_answer::Answer, stream_call};

use super::*;
use crate::convert::{
    acquire,
    properties::{
        is_field_of, occasional_duration,
        permits::{acquire_request, release_request, renewal},
    },
};

/// The number of random messages that each test sends.
const CASES: u32 = 64;

/// Error reasons that name no field: a missing permit or resource, or an expired deadline.
const REASONS_WITHOUT_FIELD: [&str; 3] = ["PERMIT_NOT_FOUND", "RESOURCE_NOT_FOUND", "OUTCOME_UNKNOWN"];

fn stream_call() -> impl Strategy<Value = v1::StreamCall> {
    // Box the strategies, because their values would overflow the stack in a debug build.
    let call = prop_oneof![
        acquire_request().prop_map(stream_call::Call::Acquire).boxed(),
        renewal().prop_map(stream_call::Call::Renew).boxed(),
        release_request().prop_map(stream_call::Call::Release).boxed(),
    ];
    (option::weighted(0.95, call), occasional_duration()).prop_map(|(call, timeout)| v1::StreamCall {
        // `check_each_call_is_answered` numbers the calls.
        id: 0,
        call,
        timeout,
    })
}

/// Checks that an `INVALID_FIELD` error names a field of one of the protobuf `messages`, and that any other
/// error is in `REASONS_WITHOUT_FIELD`.
fn check_error_names_field(error: &v1::CallError, messages: &[&str]) -> Result<(), TestCaseError> {
    prop_assert!(!error.message.is_empty(), "{:?}", error);
    match error.reason.as_str() {
        "INVALID_FIELD" => {
            let is_field = messages.iter().any(|message| is_field_of(message, &error.field));
            prop_assert!(is_field, "{:?} is not about {:?}", error, messages);
        }
        reason => prop_assert!(REASONS_WITHOUT_FIELD.contains(&reason), "{:?}", error),
    }
    Ok(())
}

fn message_type_name(call: &v1::StreamCall) -> &'static str {
    match &call.call {
        Some(stream_call::Call::Acquire(_)) => "AcquirePermitRequest",
        Some(stream_call::Call::Renew(_)) => "RenewPermitRequest",
        Some(stream_call::Call::Release(_)) => "ReleasePermitRequest",
        None => "StreamCall",
    }
}

fn to_test_failure(status: tonic::Status) -> TestCaseError {
    TestCaseError::fail(format!("{status:?}"))
}

/// Sends one stream message, and collects all responses by call id.
async fn send_and_collect_answers(
    node: &TestNode,
    calls: Vec<v1::StreamCall>,
    cancelled: Vec<u64>,
) -> Result<BTreeMap<u64, Answer>, TestCaseError> {
    let frame = v1::StreamPermitsRequest { calls, cancelled };
    let stream = node.permits().stream_permits(tokio_stream::iter([frame])).await.map_err(to_test_failure)?;
    let mut stream = stream.into_inner();
    let mut answers = BTreeMap::new();
    while let Some(message) = stream.message().await.map_err(to_test_failure)? {
        for v1::StreamAnswer { id, answer } in message.answers {
            let answer = answer.ok_or_else(|| TestCaseError::fail("an answer without content"))?;
            prop_assert!(answers.insert(id, answer).is_none(), "call {} is answered twice", id);
        }
    }
    Ok(answers)
}

async fn check_each_call_is_answered(
    node: &TestNode,
    mut calls: Vec<v1::StreamCall>,
    cancelled: Vec<u64>,
) -> Result<(), TestCaseError> {
    for (id, call) in (1..).zip(&mut calls) {
        call.id = id;
    }
    let answers = send_and_collect_answers(node, calls.clone(), cancelled).await?;
    prop_assert_eq!(answers.len(), calls.len());
    for call in &calls {
        let answer = &answers[&call.id];
        let answer_matches_call = match (&call.call, answer) {
            (_, Answer::Error(error)) => {
                check_error_names_field(error, &[message_type_name(call), "StreamCall"])?;
                true
            }
            (Some(stream_call::Call::Acquire(_)), answer) => matches!(answer, Answer::Acquired(_)),
            // The fake replica knows no permits, so a renewal or a release must fail.
            _ => false,
        };
        prop_assert!(answer_matches_call, "{:?} is answered {:?}", call, answer);
    }
    Ok(())
}

/// Checks that decisions keep the order of the requests, and that a batch rejects the same requests as a
/// unary call.
async fn check_each_request_is_decided(
    node: &TestNode,
    requests: Vec<v1::AcquirePermitRequest>,
) -> Result<(), TestCaseError> {
    let batch = v1::AcquirePermitsRequest { requests: requests.clone() };
    let results = node.permits().acquire_permits(batch).await.map_err(to_test_failure)?.into_inner().results;
    prop_assert_eq!(results.len(), requests.len());
    for (request, result) in requests.into_iter().zip(results) {
        let is_invalid_in_batch = match &result.result {
            Some(acquire_permit_result::Result::Error(error)) => {
                check_error_names_field(error, &["AcquirePermitRequest"])?;
                error.reason == "INVALID_FIELD"
            }
            Some(acquire_permit_result::Result::Response(_)) => false,
            None => return Err(TestCaseError::fail("a decision without content")),
        };
        let parsed_alone = acquire::call(request, std::time::Duration::from_secs(10));
        prop_assert_eq!(
            is_invalid_in_batch,
            parsed_alone.is_err(),
            "{:?} alone, {:?} in the batch",
            parsed_alone,
            result
        );
    }
    Ok(())
}

/// Runs all cases against one node, so that state that leaks from one case affects the next.
fn run_cases_on_one_node<S: Strategy>(
    strategy: &S,
    test: impl Fn(&Runtime, &TestNode, S::Value) -> Result<(), TestCaseError>,
) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let node = runtime.block_on(TestNode::leader(reply_by_cost));
    let cases = ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() };
    let outcome = TestRunner::new(cases).run(strategy, |case| test(&runtime, &node, case));
    assert!(outcome.is_ok(), "{outcome:?}");
}

#[test]
fn each_call_in_a_stream_message_is_answered_once() {
    // The cancelled ids, from 1,000 up, match no call.
    let frames = (vec(stream_call(), 1..12), vec(1_000..u64::MAX, 0..5));
    run_cases_on_one_node(&frames, |runtime, node, (calls, cancelled)| {
        runtime.block_on(check_each_call_is_answered(node, calls, cancelled))
    });
}

#[test]
fn a_batch_rejects_exactly_the_requests_that_are_invalid_on_their_own() {
    let batches = vec(acquire_request().boxed(), 1..12);
    run_cases_on_one_node(&batches, |runtime, node, requests| {
        runtime.block_on(check_each_request_is_decided(node, requests))
    });
}
