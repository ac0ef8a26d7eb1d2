//! Tests queues: how a proxy claims, releases and pauses them, and how their throughput is measured.

use super::*;

on_both_databases!(
    a_proxy_claims_the_longest_waiting_queues_that_match_its_filter,
    a_released_queue_can_be_claimed_again_once_one_of_its_calls_is_due,
    cancelling_delays_spares_failed_calls_and_other_queues,
    pausing_a_queue_again_for_the_same_problem_keeps_the_start_time,
    the_count_of_finished_calls_is_reset_after_an_idle_minute,
    old_calls_lose_weight_in_the_measured_throughput,
);

async fn a_proxy_claims_the_longest_waiting_queues_that_match_its_filter(database: &TestDatabase) {
    let store = database.open().await;
    for team in ["unwanted", "first", "second", "third"] {
        accept(&store, new_call_for_team(team)).await;
        database.advance(SECOND);
    }

    let max_queues = 2;
    let claimed = store.claim(max_queues, |queue| queue.labels.team != "unwanted").await.unwrap();
    assert_eq!(claimed.iter().map(|queue| &queue.labels.team).collect::<Vec<_>>(), ["first", "second"]);
}

async fn a_released_queue_can_be_claimed_again_once_one_of_its_calls_is_due(database: &TestDatabase) {
    let store = database.open().await;
    let [first, second] = accept_each(&store, [new_call(), new_call()]).await;
    let queue = claim_due_queues(&store).await[0];
    assert_eq!(due_calls(&store, queue, 1).await, Some(vec![first]));

    // Delay both calls, and release the queue.
    begin_attempt(&store, first).await.put_back(3 * SECOND).await.unwrap();
    begin_attempt(&store, second).await.put_back(2 * SECOND).await.unwrap();
    let pause = None;
    store.release(queue, pause).await.unwrap();

    // No call is due after one second. The second call is due after two.
    database.advance(SECOND);
    assert_eq!(claim_due_queues(&store).await, []);
    database.advance(SECOND);
    assert_eq!(claim_due_queues(&store).await, [queue]);
    assert_eq!(due_calls(&store, queue, LARGE_PAGE).await, Some(vec![second]));
}

async fn cancelling_delays_spares_failed_calls_and_other_queues(database: &TestDatabase) {
    let store = database.open().await;
    let calls = accept_each(&store, [new_call(), new_call(), new_call(), new_call_for_team("other")]).await;
    let [first, failed, second, other] = calls;
    claim_due_queues(&store).await;
    for call in calls {
        let mut attempt = begin_attempt(&store, call).await;
        attempt.tries = u32::from(call == failed);
        attempt.put_back(60 * SECOND).await.unwrap();
    }

    let queue = queue_of(&store, first).await.id;
    store.cancel_delays(queue).await.unwrap();
    assert_eq!(due_calls(&store, queue, LARGE_PAGE).await, Some(vec![first, second]));
    assert_eq!(due_calls(&store, queue_of(&store, other).await.id, LARGE_PAGE).await, Some(vec![]));
}

async fn pausing_a_queue_again_for_the_same_problem_keeps_the_start_time(database: &TestDatabase) {
    let store = database.open().await;
    let id = accept(&store, new_call()).await;

    // The clock begins at `START`, and each round takes 1,000 ms.
    for (problem, since) in [("LIMITED", START), ("LIMITED", START), ("UNREACHABLE", START + 2_000)] {
        let pause =
            Pause { problem, detail: "why".to_owned(), lasts: SECOND, next_permit_in: Some(5 * SECOND) };
        store.release(claim_due_queues(&store).await[0], Some(pause)).await.unwrap();
        let queue = queue_of(&store, id).await;
        assert_eq!(queue.problem, problem);
        assert_eq!(queue.detail, "why");
        assert_eq!(queue.problem_since, since);
        assert_eq!(queue.next_permit_at, store.now() + 5_000, "when the next permit is expected");
        assert_eq!(claim_due_queues(&store).await, []);
        database.advance(SECOND);
    }

    // Clearing the problem also clears its details.
    store.clear_problem(queue_of(&store, id).await.id).await.unwrap();
    let queue = queue_of(&store, id).await;
    assert_eq!(queue.problem, "");
    assert_eq!(queue.detail, "");
    assert_eq!(queue.next_permit_at, 0);
}

async fn the_count_of_finished_calls_is_reset_after_an_idle_minute(database: &TestDatabase) {
    let store = database.open().await;

    // Each round finishes one call. The count survives 60 idle seconds, but not 61.
    for (idle_s, finished) in [(0, 0), (60, 1), (61, 0)] {
        database.advance(idle_s * SECOND);
        let id = accept(&store, new_call()).await;
        assert_eq!(queue_of(&store, id).await.finished, finished, "after {idle_s} s");
        finish_call(&store, id, FinalState::Succeeded).await;
    }
}

async fn old_calls_lose_weight_in_the_measured_throughput(database: &TestDatabase) {
    let store = database.open().await;
    let ids = accept_all(&store, (0..6).map(|_| new_call())).await;
    for id in &ids[..4] {
        finish_call(&store, *id, FinalState::Succeeded).await;
    }

    // A cancelled call does not count, and `pace` (calls per second) is unknown until some time has passed.
    cancel(&store, vec![ids[4]]).await.unwrap();
    assert_eq!(queue_of(&store, ids[0]).await.pace, None);
    database.advance(8 * SECOND);
    assert_eq!(queue_of(&store, ids[0]).await.pace, Some(4.0 / 8.0));

    // After 8 + 232 seconds, four calls in four minutes are scaled to one call in one minute. The new call
    // makes two.
    database.advance(232 * SECOND);
    finish_call(&store, ids[5], FinalState::Succeeded).await;
    assert_eq!(queue_of(&store, ids[0]).await.pace, Some(2.0 / 60.0));
}
