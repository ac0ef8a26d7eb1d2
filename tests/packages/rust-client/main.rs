//! A program outside the workspace, which gets a permit with the packaged Rust client.

use std::{error::Error, time::Duration};

use tollgate_client::Client;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::from_env()?.with_deadline(Duration::from_secs(60));
    client.acquire("salesforce/acme").await?.release().await?;
    client.close().await;

    // The program's own dependency on tokio enables neither `fs` nor `test-util`.
    #[cfg(feature = "client-defaults")]
    {
        tokio::fs::metadata(".").await?;
        tokio::time::pause();
    }
    Ok(())
}
