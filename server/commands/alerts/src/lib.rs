//! Polls a cluster's alerts, and posts their beginnings and ends to a webhook.
//!
//! [`Notifier::run`] drives three loops: `poll` turns changes of the alerts into events, `deliver` posts the
//! events, and `send_heartbeats` signals to an external monitor that both work.
//!
//! A post can fail in two ways. If the webhook is down or busy, all messages wait. If it *refuses* a message
//! with a client error, it will probably do so again, so new events go ahead of that message.

mod outbox;
mod webhook;

use std::{
    convert::Infallible,
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use http::Method;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tollgate_client::{Client, Error, v1::Alert};
use tollgate_presentation::alerts::{self, DownCause, Event, Poll, Status, Tracker};
use tollgate_runtime::clock;
use tracing::{info, warn};

use self::{
    outbox::{Message, Outbox},
    webhook::{SendError, Webhook},
};

const POLL_EVERY: Duration = Duration::from_secs(5);
const HEARTBEAT_EVERY: Duration = Duration::from_secs(60);

/// The pause between messages, and the longest pause after a failure. Chats accept about one message a
/// second.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Where alerts go.
#[derive(Debug, clap::Args)]
#[group(id = "alerts")]
pub struct Flags {
    /// A file with the URL of a webhook, such as Slack's. It gets a message when a quota runs out or calls
    /// fail, and when that ends.
    #[arg(long, env = "TOLLGATE_ALERT_URL_FILE", value_name = "FILE")]
    alert_url_file: Option<PathBuf>,

    /// A file with a URL that gets a GET every minute while alerts work, so that another service notices
    /// their silence.
    #[arg(long, env = "TOLLGATE_HEARTBEAT_URL_FILE", value_name = "FILE", requires = "alert_url_file")]
    heartbeat_url_file: Option<PathBuf>,
}

/// Sends alerts.
pub struct Notifier {
    webhook: Webhook,
    heartbeat: Option<Webhook>,
    /// A file that exists while an alert may be open at the receiver.
    open_marker: Option<PathBuf>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The events that `poll` has found, and that `deliver` has not picked up yet.
    unsent: Vec<Event>,
    /// An alert about this process itself, which is sent along with the cluster's alerts.
    local: Option<Alert>,
    /// Whether the last poll of the cluster succeeded.
    can_read: bool,
    /// Whether the receiver will have no open alert once all events are delivered.
    is_all_clear: bool,
    /// Whether delivery to the webhook is failing.
    is_delivery_failing: bool,
}

/// The messages that await delivery, and the timing of their retries.
struct Delivery {
    outbox: Outbox,
    backoff: Duration,
    /// The earliest time at which a message that the webhook has refused is sent again.
    retry_refused_at: Instant,
}

impl Notifier {
    /// Reads the URLs. Returns `None` if the flags name none.
    pub fn new(flags: &Flags) -> Result<Option<Notifier>, String> {
        let heartbeat = open_webhook("--heartbeat-url-file", flags.heartbeat_url_file.clone())?;
        let Some(webhook) = open_webhook("--alert-url-file", flags.alert_url_file.clone())? else {
            return Ok(None);
        };
        Ok(Some(Notifier { webhook, heartbeat, open_marker: None, state: Mutex::default() }))
    }

    /// Records in `directory` whether an alert is open, so that the next start sends the notice `restarted`
    /// only in that case. Without a directory, every start sends the notice.
    pub fn with_data_dir(self, directory: &Path) -> Notifier {
        Notifier { open_marker: Some(directory.join("alerts-open")), ..self }
    }

    /// Sends a test alert now.
    pub async fn test(&self) -> Result<(), String> {
        let event = Event { status: Status::Firing, alert: alerts::test_alert(), at: now() };
        match self.post(&[event]).await {
            Ok(()) => Ok(()),
            Err(error) if error.body_excerpt.is_empty() => Err(error.problem),
            Err(error) => Err(format!("{}: {}", error.problem, error.body_excerpt)),
        }
    }

    /// Sets or clears a condition of this process that the cluster does not know.
    pub fn set_local(&self, alert: Option<Alert>) {
        self.state.lock().local = alert;
    }

    /// Runs until it is dropped. A slow receiver does not delay the polling.
    pub async fn run(&self, client: &Client) -> Infallible {
        tokio::select! {
            never = self.poll(client.clone().with_deadline(POLL_EVERY)) => never,
            never = self.deliver() => never,
            never = self.send_heartbeats() => never,
        }
    }

    /// Reads the alerts periodically, and queues an event when an alert begins or ends. An unreadable cluster
    /// is an alert too.
    async fn poll(&self, client: Client) -> Infallible {
        let may_have_open_alerts = self.open_marker.as_deref().is_none_or(Path::exists);
        let mut tracker = if may_have_open_alerts { Tracker::after_restart() } else { Tracker::default() };
        let began = Instant::now();
        let mut could_read_last_time = true;
        loop {
            let polled = read(&client).await;
            let can_read = polled.is_ok();
            let mut alerts = polled.unwrap_or_else(|error| {
                if could_read_last_time {
                    warn!(%error, "cannot read the cluster's alerts");
                }
                let cause =
                    if error.is_temporary() { DownCause::Unavailable } else { DownCause::RequestRefused };
                vec![alerts::cluster_down_alert(cause)]
            });
            alerts.extend(self.state.lock().local.clone());
            let poll = Poll { alerts, is_complete: can_read, now: began.elapsed(), wall_time: now() };
            let events = tracker.observe(poll);
            for event in &events {
                info!(status = ?event.status, "{}", event.alert.summary);
            }
            if !events.is_empty() && !tracker.is_all_clear() {
                self.create_open_marker();
            }
            {
                let mut state = self.state.lock();
                state.is_all_clear = tracker.is_all_clear();
                state.can_read = can_read;
                could_read_last_time = can_read;
                state.unsent.extend(events);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Posts the queued events, with exponential backoff after failures. New events go before messages that
    /// the webhook has refused.
    async fn deliver(&self) -> Infallible {
        let mut delivery =
            Delivery { outbox: Outbox::default(), backoff: PAUSE_MIN, retry_refused_at: Instant::now() };
        loop {
            let pause = match self.take_next_message(&mut delivery) {
                Some(message) => self.post_or_requeue(message, &mut delivery).await,
                None => PAUSE_MIN,
            };
            self.remove_open_marker_if_all_clear(&delivery.outbox);
            sleep(pause).await;
        }
    }

    fn create_open_marker(&self) {
        if let Some(marker) = &self.open_marker
            && let Err(error) = fs::write(marker, "")
        {
            warn!(%error, "cannot create {}, so a restart will not close the open alerts", marker.display());
        }
    }

    fn remove_open_marker_if_all_clear(&self, outbox: &Outbox) {
        let Some(marker) = &self.open_marker else { return };
        let state = self.state.lock();
        if state.is_all_clear && state.unsent.is_empty() && outbox.is_empty() {
            // The file is usually absent. After any other error, the next start merely sends a needless
            // notice.
            let _ = fs::remove_file(marker);
        }
    }

    /// Takes a message of new events, or else a refused message whose retry is due.
    fn take_next_message(&self, delivery: &mut Delivery) -> Option<Message> {
        delivery.outbox.add(std::mem::take(&mut self.state.lock().unsent));
        if let Some(message) = delivery.outbox.take_unsent(self.webhook.read_format(), now()) {
            return Some(message);
        }
        if Instant::now() >= delivery.retry_refused_at { delivery.outbox.take_refused() } else { None }
    }

    /// Posts a message, and queues it again if that fails. Returns how long to pause before the next message.
    async fn post_or_requeue(&self, message: Message, delivery: &mut Delivery) -> Duration {
        let Err(error) = self.post(&message.events).await else {
            self.state.lock().is_delivery_failing = false;
            delivery.backoff = PAUSE_MIN;
            return PAUSE_MIN;
        };

        // Mark delivery as failing, unless this message was refused before. The webhook may still accept
        // other messages.
        self.state.lock().is_delivery_failing |= !message.was_refused;
        delivery.backoff = (delivery.backoff * 2).min(PAUSE_MAX);
        let retry_in = delivery.backoff.max(error.retry_after);
        warn!("cannot send an alert, and tries again in {:?}: {}", retry_in, error.problem);

        if error.is_refusal {
            // Only refused messages back off, so that new events are not delayed.
            delivery.outbox.split_and_requeue_refused(&message);
            delivery.retry_refused_at = Instant::now() + delivery.backoff;
            PAUSE_MIN.max(error.retry_after)
        } else {
            // The receiver is down or busy, so all messages wait.
            delivery.outbox.requeue(message);
            retry_in
        }
    }

    /// Requests the heartbeat URL while both polling and delivery work, so that an external monitor notices
    /// when either stops.
    async fn send_heartbeats(&self) -> Infallible {
        sleep(POLL_EVERY).await;
        loop {
            let is_healthy =
                matches!(*self.state.lock(), State { can_read: true, is_delivery_failing: false, .. });
            if is_healthy
                && let Some(heartbeat) = &self.heartbeat
                && let Err(SendError { problem, .. }) = heartbeat.send(Method::GET, String::new()).await
            {
                warn!("cannot send the heartbeat: {problem}");
            }
            sleep(if is_healthy { HEARTBEAT_EVERY } else { POLL_EVERY }).await;
        }
    }

    async fn post(&self, events: &[Event]) -> Result<(), SendError> {
        self.webhook
            .send(Method::POST, alerts::message(events, self.webhook.read_format(), now()).to_string())
            .await
    }
}

fn open_webhook(flag: &str, file: Option<PathBuf>) -> Result<Option<Webhook>, String> {
    let Some(file) = file else { return Ok(None) };
    Webhook::open(file).map(Some).map_err(|problem| format!("{flag}: {problem}"))
}

/// The conditions of the nodes and of all resources, starting with the most severe.
pub async fn read(client: &Client) -> Result<Vec<Alert>, Error> {
    let mut found = client.resources().alerts().await?;
    match client.cluster().get().await {
        Ok(view) => found.extend(alerts::cluster_alerts(&view)),
        Err(error) if error.is_temporary() => return Err(error),
        // Do without the nodes' alerts. An access token that covers only some resources may not read the
        // cluster's status.
        Err(_) => {}
    }
    alerts::sort(&mut found);
    Ok(found)
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(clock::wall().0.unsigned_abs())
}
