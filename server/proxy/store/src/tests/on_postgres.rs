//! Tests events that only happen on a shared PostgreSQL server: switchovers, other applications, and stalled
//! transactions.
//!
//! After a switchover, the database looks like a restored backup. The store then pauses all queues with the
//! reason `RESTORED`, and stops refreshing unused OAuth tokens, until every proxy has confirmed in a
//! heartbeat that its last commit still exists.

use super::{opening::simulate_restore, *};
use crate::sql::Database;

/// Starts two proxies, and stores two calls in separate queues. The second queue is paused, as if by an
/// operator.
async fn start_two_proxies_with_calls(database: &TestDatabase) -> ([Store; 2], Vec<CallId>) {
    let first = database.open().await;
    let second = database
        .open_with(Settings { proxy_name: "other:7680".to_owned(), ..database.settings() })
        .await
        .unwrap();
    let mut paused_call = new_call();
    paused_call.labels.consumer = "paused".to_owned();
    let ids = accept_all(&second, [new_call(), paused_call]).await;
    first.hold(queue_of(&first, ids[1]).await.id, "PAUSED").await.unwrap();
    ([first, second], ids)
}

/// Lets 15 seconds pass in which only `survivor` sends heartbeats, so that all other proxies count as dead.
async fn outlive_other_proxies(database: &TestDatabase, survivor: &Store) {
    for _ in 0..5 {
        database.advance(Duration::from_secs(3));
        survivor.heartbeat().await.unwrap();
    }
}

/// Why the queue of each call is paused. An empty string means that it is not paused.
async fn pause_reasons(store: &Store, ids: &[CallId]) -> Vec<String> {
    join_all(ids.iter().map(|id| async { queue_of(store, *id).await.hold })).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn calls_resume_after_a_database_failover_once_every_proxy_confirms_that_no_commit_was_lost() {
    let database = TestDatabase::postgres();
    let ([first, second], ids) = start_two_proxies_with_calls(&database).await;
    for operator_pauses in [false, true] {
        simulate_restore(&database);
        // The first proxy alone cannot end the pause, however often it confirms.
        for _ in 0..2 {
            first.heartbeat().await.unwrap();
            assert_eq!(pause_reasons(&first, &ids).await, ["RESTORED"; 2]);
            assert_eq!(first.refresh_hold(), RefreshHold::Idle);
        }
        if operator_pauses {
            first.pause(Selector::default()).await.unwrap();
        }
        second.heartbeat().await.unwrap();
        assert_eq!(second.refresh_hold(), RefreshHold::None);
        // An operator's pause stays, whether it was ordered before the switchover or during the pause.
        let first_pause_reason = if operator_pauses { "PAUSED" } else { "" };
        assert_eq!(pause_reasons(&first, &ids).await, [first_pause_reason, "PAUSED"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn calls_stay_paused_after_a_database_failover_with_a_lost_commit_or_a_dead_proxy() {
    // The database loses the second proxy's last commit, or its whole row, or nothing while that proxy is
    // dead.
    for (data_loss_sql, is_second_dead) in [
        ("UPDATE tollgate_proxies SET last_commit = last_commit - 1 WHERE name = 'other:7680'", false),
        ("DELETE FROM tollgate_proxies WHERE name = 'other:7680'", false),
        ("", true),
    ] {
        let database = TestDatabase::postgres();
        let ([first, second], ids) = start_two_proxies_with_calls(&database).await;
        simulate_restore(&database);
        database.with_connection(|connection| connection.define(data_loss_sql)).unwrap();
        first.heartbeat().await.unwrap();
        if !is_second_dead {
            second.heartbeat().await.unwrap();
        }
        outlive_other_proxies(&database, &first).await;
        assert_eq!(pause_reasons(&first, &ids).await, ["RESTORED"; 2], "{data_loss_sql}");

        // A later switchover that loses nothing does not undo the loss.
        simulate_restore(&database);
        first.heartbeat().await.unwrap();
        assert_eq!(pause_reasons(&first, &ids).await, ["RESTORED"; 2], "{data_loss_sql}");
        assert_eq!(first.refresh_hold(), RefreshHold::Idle, "{data_loss_sql}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_proxy_that_reconnects_late_ends_the_pause_unless_its_last_commit_was_lost() {
    let lose_commit = "UPDATE tollgate_proxies SET last_commit = last_commit - 1 WHERE name = 'other:7680'";
    for (data_loss_sql, expected) in [("", ["", "PAUSED"]), (lose_commit, ["RESTORED"; 2])] {
        let database = TestDatabase::postgres();
        let ([first, late], ids) = start_two_proxies_with_calls(&database).await;
        simulate_restore(&database);
        database.with_connection(|connection| connection.define(data_loss_sql)).unwrap();
        outlive_other_proxies(&database, &first).await;
        assert_eq!(pause_reasons(&first, &ids).await, ["RESTORED"; 2]);

        // Any write confirms, and makes the proxy count as alive again.
        late.writer.write(|_| Ok(())).await.unwrap();
        assert_eq!(pause_reasons(&first, &ids).await, expected);
        assert_eq!(first.proxies_behind(1).await.unwrap().len(), 2);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_proxy_that_has_not_reconnected_since_a_failover_holds_up_only_the_pause() {
    let database = TestDatabase::postgres();
    let ([first, dead], ids) = start_two_proxies_with_calls(&database).await;
    let queue = claim_due_queues(&dead).await[0];
    begin_attempt(&dead, ids[0]).await;
    let waiting = accept(&dead, new_call()).await;
    let _lock = dead.lock_grant("crm".to_owned()).await.unwrap().unwrap();
    simulate_restore(&database);
    // A real failover also ends the server process that has taken the lock.
    execute_sql(&first, "UPDATE tollgate_grants SET backend = 0").await;
    outlive_other_proxies(&database, &first).await;

    assert_eq!(state_of(&first, ids[0]).await, State::Unknown);
    assert_eq!(first.proxies_behind(1).await.unwrap(), [database.settings().proxy_name]);
    assert!(first.lock_grant("crm".to_owned()).await.unwrap().is_ok());
    first.resume(Selector::default(), |_| None).await.unwrap();
    assert!(claim_due_queues(&first).await.contains(&queue));

    // The key rotates, although the dead proxy has only the old key.
    let Settings { key: old_key, .. } = database.settings();
    let key = Key::from_secret(&"n".repeat(32)).unwrap();
    first.leave().await.unwrap();
    let rotated = Settings { key, old_key: Some(old_key), ..database.settings() };
    let restarted = database.open_with(rotated).await.unwrap();
    restarted.heartbeat().await.unwrap();
    assert!(!restarted.shared.keyring.read().is_rotation_pending);

    // The next failover does not wait for the dead proxy.
    simulate_restore(&database);
    restarted.heartbeat().await.unwrap();
    assert_eq!(pause_reasons(&restarted, &[waiting]).await, [""]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_dump_that_was_loaded_on_top_of_a_store_is_named_as_the_cause() {
    for dumped_row in [
        "INSERT INTO tollgate_store (id, key_hash) SELECT id / 2, key_hash FROM tollgate_store",
        "INSERT INTO tollgate_identity (identity) VALUES ('before a failover')",
    ] {
        let database = TestDatabase::postgres();
        execute_sql(&database.open().await, dumped_row).await;
        let error = database.open_with(database.settings()).await.err();
        assert!(matches!(&error, Some(Error::Unavailable(message)) if message.contains("dump")), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_running_proxy_does_not_compete_with_the_load_of_a_dump() {
    let database = TestDatabase::postgres();
    let store = database.open().await;
    let outcome = database.with_connection(|load| {
        load.define("DROP SCHEMA public CASCADE; CREATE SCHEMA public")?;
        // A proxy that created this table too would wait for the load's transaction.
        load.define("BEGIN; CREATE TABLE tollgate_calls (seq BIGINT)")?;
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        Ok(runtime.block_on(store.heartbeat()))
    });
    assert!(matches!(&outcome, Ok(Err(Error::Misconfigured(_)))), "{outcome:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_proxy_whose_tables_disappear_returns_an_error_instead_of_recreating_them() {
    let database = TestDatabase::postgres();
    let store = database.open().await;
    let id = accept(&store, new_call()).await;
    let run_sql = |sql: &str| database.with_connection(|connection| connection.define(sql));
    run_sql("ALTER SCHEMA public RENAME TO hidden; CREATE SCHEMA public").unwrap();
    assert!(
        matches!(store.heartbeat().await, Err(Error::Misconfigured(message)) if message.contains("no longer has"))
    );
    assert!(store.records(vec![id]).await.is_err());

    // Bring the store back. `DROP SCHEMA` would fail if the proxy had created any table in the empty schema.
    run_sql("DROP SCHEMA public; ALTER SCHEMA hidden RENAME TO public").unwrap();
    assert_can_be_sent(&store, id).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn the_store_still_works_after_logical_replication_and_a_user_schema_are_added_to_postgres() {
    let database = TestDatabase::postgres();
    let store = database.open().await;
    let id = accept(&store, new_call()).await;
    database.close(store);

    // Replicate all tables, and create an empty schema with the user's name, which comes before `public` in
    // the search path.
    let other_applications_sql =
        "CREATE PUBLICATION warehouse FOR ALL TABLES; CREATE SCHEMA AUTHORIZATION CURRENT_USER";
    database.with_connection(|connection| connection.define(other_applications_sql)).unwrap();
    let store = database.open().await;
    finish_call(&store, id, FinalState::Succeeded).await;

    // Logical replication refuses updates of a table without a primary key.
    let without_primary_key =
        "SELECT CAST(relname AS TEXT) AS name FROM pg_class WHERE relname LIKE 'tollgate%' AND relkind = 'r'
        AND NOT EXISTS (SELECT 1 FROM pg_index WHERE indrelid = pg_class.oid AND indisprimary)";
    let tables = database.with_connection(|connection| {
        connection.query(without_primary_key, Vec::new())?.iter().map(|row| row.text("name")).collect()
    });
    assert_eq!(tables, Ok(Vec::<String>::new()));
}

/// Behind a pooler, the other application gets the server process that the store has used last.
#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_store_leaves_no_session_state_on_its_postgres_connection() {
    let database = TestDatabase::postgres();
    let store = database.open().await;
    finish_call(&store, accept(&store, new_call()).await, FinalState::Succeeded).await;
    let check = "DO $$ BEGIN
        ASSERT NOT EXISTS (SELECT FROM pg_settings WHERE source = 'session' AND name ~ 'scan|timeout|jit|search_path|commit');
        ASSERT NOT EXISTS (SELECT FROM pg_prepared_statements);
        ASSERT NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid());
    END $$";
    let after_own_work = |connection: &mut dyn Database| {
        connection.begin()?;
        let any_proxy_id = 1;
        connection.announce(any_proxy_id)?;
        connection.commit()?;
        connection.define(check)
    };
    assert_eq!(database.with_connection(after_own_work), Ok(()));
}

/// Without a lock timeout, the server process would keep waiting after its proxy has given up and
/// reconnected.
#[test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
fn waiting_for_the_lock_of_a_stalled_transaction_times_out() {
    let database = TestDatabase::postgres();
    let waited = database.with_connection(|stalled| {
        stalled.begin()?;
        stalled.define("SET LOCAL idle_in_transaction_session_timeout = 0")?;
        Ok(database.with_connection(|other| other.begin()))
    });
    assert!(matches!(waited, Ok(Err(Error::Unavailable(message))) if message.contains("lock timeout")));
}

/// A connection pooler can silently switch to a replica that has the same identity but lacks recent commits.
#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_proxy_detects_a_lost_database_commit_without_reconnecting() {
    let database = TestDatabase::postgres();
    let ([first, _], ids) = start_two_proxies_with_calls(&database).await;

    // Make it look as if each proxy had only made its first commit.
    database
        .with_connection(|connection| connection.define("UPDATE tollgate_proxies SET last_commit = 1"))
        .unwrap();
    assert!(load_attempt(&first, ids[0]).await.begin().await.is_err());
    first.heartbeat().await.unwrap();
    assert_eq!(pause_reasons(&first, &ids).await, ["RESTORED"; 2]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL: run server/proxy/store/test-postgres"]
async fn a_locked_grant_can_be_read_but_not_locked_again() {
    let database = TestDatabase::postgres();
    let store = database.open().await;
    let (lock, tokens) = store.lock_grant("crm".to_owned()).await.unwrap().unwrap();
    assert!(tokens.is_empty());
    lock.save(1, "tokens".into()).await.unwrap();

    assert_eq!(store.grants(None).await.unwrap(), ["tokens"]);
    assert_eq!(store.grants(Some("crm".to_owned())).await.unwrap(), ["tokens"]);
    assert_eq!(store.grants_saved_since(0).await, Ok(vec![(store.now(), "tokens".into())]));

    // The lock's task is still running, so the lock is not lost.
    store.writer.write(|change| grants::end_lost_locks(change.database, change.shared)).await.unwrap();
    let refusal = store.lock_grant("crm".to_owned()).await.unwrap().err();
    assert_eq!(refusal, Some(format!("the proxy {} is refreshing it", database.settings().proxy_name)));
}
