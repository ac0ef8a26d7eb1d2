//! The handle by which tests start, control and inspect a mock vendor.

use std::{io, net::SocketAddr, ops::Range, sync::Arc, time::Duration};

use tokio::{net::TcpListener, task::JoinHandle};

use crate::{
    ledger::Ledger,
    limit::Tightening,
    profile::Profile,
    serve,
    vendor::{Outage, Vendor},
};

/// A vendor that listens on a port of this machine until this value is dropped.
pub struct MockVendor {
    address: SocketAddr,
    vendor: Arc<Vendor>,
    serving: JoinHandle<()>,
}

impl MockVendor {
    /// Starts a vendor on a free port.
    ///
    /// # Errors
    /// If it cannot listen.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn start(profile: Profile) -> io::Result<MockVendor> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let vendor = Arc::new(Vendor::new(profile));
        let serving = tokio::spawn(serve::serve(listener, address, vendor.clone()));
        Ok(MockVendor { address, vendor, serving })
    }

    /// Where it can be called: `http://127.0.0.1:…`, without a path.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The time since the vendor started, which is the ledger's clock.
    pub fn now(&self) -> Duration {
        self.vendor.now()
    }

    /// Enforces lower limits than are documented, from now on.
    pub fn tighten(&self, tightening: Tightening) {
        self.vendor.tighten(tightening);
    }

    /// Starts an outage that lasts for `span`.
    pub fn fail_for(&self, outage: Outage, span: Duration) {
        self.vendor.fail_for(outage, span);
    }

    /// A copy of the record of all calls so far.
    pub fn ledger(&self) -> Ledger {
        self.vendor.ledger()
    }

    /// The share of the currently enforced capacity that callers used in `span`. Daily quotas are ignored.
    ///
    /// A rate limit is measured by cost over [whole windows](Ledger::whole_windows), and gives `None` if no
    /// whole window fits. A concurrency limit is measured by running time.
    pub fn share_used(&self, span: &Range<Duration>) -> Option<f64> {
        self.vendor.share_used(span)
    }
}

impl Drop for MockVendor {
    fn drop(&mut self) {
        self.serving.abort();
    }
}
