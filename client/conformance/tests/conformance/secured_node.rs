//! A node that requires TLS and tokens, for scenarios about a client's security settings, such as a wrong
//! token.

use std::{fs, path::Path, time::Duration};

use tempfile::TempDir;
use tokio::{net::TcpStream, time::sleep};
use tollgate_client::{Client, LimitDefinition, ResourceDefinition};
use tollgate_harness::{Addresses, Process, binary};

use crate::setup;

const SLOTS: u32 = 100;
const LEASE: Duration = Duration::from_secs(60);

/// A running node, which stops when this value is dropped.
pub struct SecuredNode {
    /// The node's client address.
    pub address: String,
    /// The administrator's token.
    pub token: String,
    directory: TempDir,
    process: Process,
}

impl SecuredNode {
    pub async fn start() -> SecuredNode {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        run_cert_command(path, &["authority"]);
        run_cert_command(path, &["node", "1", "--host", "127.0.0.1"]);
        // An unrelated authority, for clients that trust the wrong one.
        run_cert_command(&path.join("other"), &["authority"]);
        let token = "s3cret".repeat(6);
        fs::write(path.join("token"), &token).unwrap();

        let node_id = 1;
        let addresses = Addresses::free();
        let mut command = binary::tollgate();
        command
            .current_dir(path)
            .args(addresses.server_args(node_id, Path::new("data")))
            .arg(addresses.member_flag(node_id));
        command.args(["--tls-client", "certificate=node-1.pem,key=node-1.key"]);
        command.args(["--require-tokens", "--administrator-token-file", "token"]);
        let log = fs::File::create(path.join("log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let mut node = SecuredNode {
            address: addresses.client,
            token,
            process: Process::start(&mut command).unwrap(),
            directory,
        };

        // Wait until the node listens. If it exits instead, fail with its log.
        while TcpStream::connect(&node.address).await.is_err() {
            assert!(node.process.ended().is_none(), "{}", fs::read_to_string(node.file("log")).unwrap());
            sleep(Duration::from_millis(20)).await;
        }
        node
    }

    /// Creates a resource with enough slots for any scenario.
    pub async fn create_resource(&self, name: &str) {
        let authorities = fs::read(self.file("ca.pem")).unwrap();
        let client = Client::builder([&self.address]).authorities(authorities).token(&self.token);
        let resource =
            ResourceDefinition::new(name).limit(LimitDefinition::concurrency("slots", SLOTS, LEASE));
        setup::create_resource(&client.connect().unwrap(), resource.into()).await;
    }

    /// The path of a file in the node's directory.
    pub fn file(&self, name: &str) -> String {
        self.directory.path().join(name).to_str().unwrap().to_owned()
    }
}

fn run_cert_command(directory: &Path, arguments: &[&str]) {
    let mut command = binary::tollgate();
    let output = command.arg("cert").args(arguments).arg("--dir").arg(directory).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
