//! Starts a replica and its driver.

use std::sync::Arc;

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{MissedTickBehavior, interval},
};

use tollgate_limiter::LogVersion;

use crate::{
    observer::Observer,
    storage::{data_dir::DataDir, engine::EngineFiles, journal::Journal, snapshot_file::SnapshotFiles},
};

use super::{
    super::{
        fatal::Fatal,
        handle::ReplicaInbox,
        log_writer,
        peers::Peers,
        replica::{ELECTION_TICKS, MESSAGE_BYTES, Replica, ReplicaConfig, founding},
        slog_drain,
    },
    Beginning, Driver, NodeConfig, Running,
    disk::DiskWatch,
    effects::Effects,
    planner::Planner,
};

/// Starts the replica of `data_dir` as a task of the current runtime: reads its log and its snapshot, joins
/// or founds the cluster, and serves the handle until shutdown is requested. `connections_lag` says whether
/// one of the node's connection threads is behind.
pub fn start(
    config: NodeConfig,
    data_dir: DataDir,
    inbox: ReplicaInbox,
    peers: Arc<dyn Peers>,
    observer: Box<dyn Observer>,
    connections_lag: watch::Receiver<bool>,
) -> Result<Running, Fatal> {
    let data_dir = Arc::new(data_dir);
    let snapshots = SnapshotFiles::new(data_dir.snapshots_path())?;
    let initial_state = match config.beginning {
        Beginning::Found(members) => Some(founding(members)),
        Beginning::Join => None,
    };
    let (journal, recovered) =
        Journal::open(EngineFiles::new(data_dir.clone(), snapshots.clone()), initial_state)?;
    let replica_config = ReplicaConfig {
        id: data_dir.identity().node,
        incarnation: data_dir.identity().incarnation,
        snapshot_log_bytes: config.snapshot_log_bytes,
        log_version: LogVersion::LATEST,
        message_bytes: MESSAGE_BYTES,
        seed: None,
        requires_tokens: config.requires_tokens,
        default_labels: config.default_labels,
    };
    let replica = Replica::new(replica_config, recovered, &slog_drain::logger())?;

    // The log writer thread and the snapshot thread report their finished writes to the driver on this
    // channel.
    let (reports, stored) = mpsc::unbounded_channel();
    let (batches, log_writer) = log_writer::start(journal, reports.clone()).map_err(Fatal::NoThread)?;
    let planner = Planner::start().map_err(Fatal::NoThread)?;
    let disk =
        DiskWatch::start(data_dir.path().to_owned(), config.disk_reserve_bytes).map_err(Fatal::NoThread)?;
    let (shutdown, shutdown_requested) = oneshot::channel();
    let mut ticker = interval(config.election_timeout.div_f64(ELECTION_TICKS as f64));
    // Do not catch up on missed ticks: after the process was suspended, a burst of ticks would look to Raft
    // as if many election timeouts had passed.
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let driver = Driver {
        effects: Effects::new(
            data_dir.identity().node,
            peers,
            batches,
            snapshots,
            reports,
            planner,
            observer,
        ),
        replica,
        inbox,
        calls: Vec::new(),
        stored,
        shutdown: Some(shutdown_requested),
        ticker,
        disk,
        connections_lag,
        log_writer,
        _data_dir: data_dir,
    };
    Ok(Running { task: tokio::spawn(driver.run()), shutdown })
}
