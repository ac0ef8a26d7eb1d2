//! TLS on real ports: which clients can connect, and how failed handshakes are counted.

use std::{fs, ops::Range, path::Path, sync::Arc, time::Duration};

use prometheus_client::metrics::counter::Counter;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tollgate_net::{
    port_labels::PortLabels,
    ports,
    threads::Threads,
    tls::{
        ClientCertificates, LiveTls, PortTls, TlsMetrics,
        authority::{Authority, Issued, Usage, Validity},
        material::Callers,
        peer,
    },
};
use tollgate_runtime::clock;
use tonic::{
    service::Routes,
    transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

const DAY_NS: i64 = 86_400_000_000_000;

fn valid_for_90_days() -> Validity {
    Validity::days(clock::wall(), 90)
}

/// A validity whose bounds are given in days from now.
fn validity_in_days(days: Range<i64>) -> Validity {
    let in_days = |days: i64| tollgate_limiter::WallTime(clock::wall().0 + days * DAY_NS);
    Validity { from: in_days(days.start), until: in_days(days.end) }
}

fn new_authority() -> Authority {
    Authority::new("test", valid_for_90_days()).unwrap()
}

fn issue(authority: &Authority, name: &str, usage: Usage) -> Issued {
    authority.issue(vec![name.to_owned()], usage, valid_for_90_days()).unwrap()
}

/// A port that answers health checks, and its files.
struct TlsPort {
    address: String,
    files: TempDir,
    live: Arc<LiveTls>,
    metrics: TlsMetrics,
    _tasks: [AbortOnDropHandle<()>; 2],
}

impl TlsPort {
    async fn start(
        certificate: &Issued,
        authority: &Authority,
        callers: Callers,
        settings: PortTls,
    ) -> TlsPort {
        let files = TempDir::new().unwrap();
        write_certificate(files.path(), certificate);
        fs::write(files.path().join("authorities.pem"), &authority.certificate).unwrap();
        let settings = PortTls {
            certificate: files.path().join("certificate.pem"),
            key: files.path().join("key.pem"),
            authorities: Some(files.path().join("authorities.pem")),
            ..settings
        };
        let metrics = TlsMetrics::default();
        let (live, watch) = LiveTls::start("clients", settings, callers, None, &metrics).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (_, health) = tonic_health::server::health_reporter();
        let tls = Some(live.clone());
        let listener = listener.into_std().unwrap();
        let never_cancelled = CancellationToken::new();
        let serving = ports::serve(
            ports::CLIENTS,
            listener,
            tls,
            Routes::new(health),
            Threads::current(),
            Counter::default(),
            never_cancelled,
        );
        let served = AbortOnDropHandle::new(tokio::spawn(async { serving.await.unwrap() }));
        TlsPort { address, files, live, metrics, _tasks: [watch, served] }
    }

    /// Starts a port for clients, as opposed to a port for other nodes.
    async fn for_clients(certificate: &Issued, authority: &Authority, settings: PortTls) -> TlsPort {
        TlsPort::start(certificate, authority, Callers::Clients, settings).await
    }

    /// Connects, and makes one health check.
    async fn connect_and_check(&self, tls: Option<ClientTlsConfig>) -> Result<Channel, String> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{}", self.address)).unwrap();
        if let Some(tls) = tls {
            endpoint = endpoint.tls_config(tls).map_err(|error| format!("{error:?}"))?;
        }
        let channel = endpoint.connect().await.map_err(|error| format!("{error:?}"))?;
        check_health(&channel).await.map(|()| channel)
    }

    /// Reloads the certificate files, which must fail, and returns the error.
    fn reload_error(&self) -> String {
        self.live.read_again().err().expect("the reload must fail").to_string()
    }

    fn failed_handshakes(&self) -> u64 {
        self.metrics.handshakes_failed.get_or_create(&PortLabels { port: "clients" }).get()
    }
}

async fn check_health(channel: &Channel) -> Result<(), String> {
    let response = HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await;
    response.map(|_| ()).map_err(|status| format!("{status:?}"))
}

fn write_certificate(directory: &Path, issued: &Issued) {
    fs::write(directory.join("certificate.pem"), &issued.certificate).unwrap();
    fs::write(directory.join("key.pem"), &issued.key).unwrap();
}

/// The settings of a client that trusts this certificate authority, and has no certificate of its own.
fn client_trusting(authority: &Authority) -> ClientTlsConfig {
    ClientTlsConfig::new()
        .domain_name("localhost")
        .ca_certificate(Certificate::from_pem(&authority.certificate))
}

/// Like `client_trusting`, but the client also presents the certificate `issued`.
fn client_with_certificate(authority: &Authority, issued: &Issued) -> ClientTlsConfig {
    client_trusting(authority).identity(Identity::from_pem(&issued.certificate, &issued.key))
}

#[tokio::test]
async fn a_client_rejects_an_invalid_server_certificate() {
    let our_ca = new_authority();
    let other_ca = new_authority();
    let server = issue(&our_ca, "localhost", Usage::Server);
    let port = TlsPort::for_clients(&server, &our_ca, PortTls::default()).await;
    port.connect_and_check(Some(client_trusting(&our_ca))).await.unwrap();
    assert!(port.connect_and_check(Some(client_trusting(&other_ca))).await.is_err(), "another authority");
    assert!(
        port.connect_and_check(Some(client_trusting(&our_ca).domain_name("elsewhere"))).await.is_err(),
        "another name"
    );
    assert!(port.connect_and_check(None).await.is_err(), "a downgrade to plain text");

    for validity in [validity_in_days(-9..-1), validity_in_days(1..9)] {
        let server = our_ca.issue(vec!["localhost".to_owned()], Usage::Server, validity).unwrap();
        let port = TlsPort::for_clients(&server, &our_ca, PortTls::default()).await;
        assert!(
            port.connect_and_check(Some(client_trusting(&our_ca))).await.is_err(),
            "a certificate that is expired or not yet valid"
        );
    }
}

#[tokio::test]
async fn a_plain_text_client_gets_an_error_that_asks_for_tls() {
    let authority = new_authority();
    let server = issue(&authority, "localhost", Usage::Server);
    let port = TlsPort::for_clients(&server, &authority, PortTls::default()).await;
    let client = tollgate_client::Client::connect([&port.address]).unwrap();
    let refused = client.cluster().get().await.unwrap_err();
    assert!(refused.to_string().contains("speaks TLS: let its address begin with https://"), "{refused:?}");

    // The port sends a response, because gRPC libraries would retry after a closed connection.
    let refused = port.connect_and_check(None).await.unwrap_err();
    assert!(refused.contains("InvalidArgument") && refused.contains("https://"), "{refused}");

    let mut http = TcpStream::connect(&port.address).await.unwrap();
    http.write_all(b"GET /v1/overview HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut response = vec![0; 1024];
    let length = http.read(&mut response).await.unwrap();
    let response = String::from_utf8_lossy(&response[..length]);
    assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("https://"), "{response}");
    assert!(port.failed_handshakes() >= 2);
}

#[tokio::test]
async fn a_client_whose_certificate_is_missing_or_invalid_is_rejected() {
    let our_ca = new_authority();
    let other_ca = new_authority();
    let server = issue(&our_ca, "localhost", Usage::Server);
    let client = issue(&our_ca, "worker", Usage::Client);
    let required = PortTls { client_certificates: ClientCertificates::Required, ..PortTls::default() };
    let port = TlsPort::for_clients(&server, &our_ca, required).await;
    port.connect_and_check(Some(client_with_certificate(&our_ca, &client))).await.unwrap();
    assert_eq!(port.failed_handshakes(), 0);

    let expired = our_ca.issue(vec!["worker".to_owned()], Usage::Client, validity_in_days(-9..-1)).unwrap();
    let not_yet_valid =
        our_ca.issue(vec!["worker".to_owned()], Usage::Client, validity_in_days(1..9)).unwrap();
    let wrong = [
        (client_trusting(&our_ca), "no certificate"),
        (
            client_with_certificate(&our_ca, &issue(&other_ca, "worker", Usage::Client)),
            "of another authority",
        ),
        (client_with_certificate(&our_ca, &expired), "expired"),
        (client_with_certificate(&our_ca, &not_yet_valid), "not yet valid"),
        (client_with_certificate(&our_ca, &server), "for servers"),
    ];
    for (failures_so_far, (tls, description)) in (1..).zip(wrong) {
        assert!(port.connect_and_check(Some(tls)).await.is_err(), "{description}");
        assert_eq!(port.failed_handshakes(), failures_so_far, "{description}");
    }

    let optional = PortTls { client_certificates: ClientCertificates::Optional, ..PortTls::default() };
    let port = TlsPort::for_clients(&server, &our_ca, optional).await;
    port.connect_and_check(Some(client_trusting(&our_ca))).await.unwrap();
    assert!(
        port.connect_and_check(Some(client_with_certificate(&our_ca, &expired))).await.is_err(),
        "even an optional certificate must be valid"
    );
}

#[tokio::test]
async fn a_port_can_serve_tls_and_plain_text_together() {
    let our_ca = new_authority();
    let server = issue(&our_ca, "localhost", Usage::Server);
    let port =
        TlsPort::for_clients(&server, &our_ca, PortTls { plaintext: true, ..PortTls::default() }).await;
    port.connect_and_check(None).await.unwrap();
    port.connect_and_check(Some(client_trusting(&our_ca))).await.unwrap();
}

#[tokio::test]
async fn the_peer_port_accepts_only_certificates_that_name_a_node_of_its_cluster() {
    let our_ca = new_authority();
    let node_certificate = |id| issue(&our_ca, &peer::name_of("prod", id), Usage::Node);
    let callers = Callers::Nodes { cluster: "prod".to_owned(), node: Some(1) };
    let port = TlsPort::start(&node_certificate(1), &our_ca, callers, PortTls::default()).await;
    let peer_with_certificate =
        |issued: &Issued| client_with_certificate(&our_ca, issued).domain_name(peer::name_of("prod", 1));
    port.connect_and_check(Some(peer_with_certificate(&node_certificate(2)))).await.unwrap();
    // These names are not nodes of `prod`: a client, a node of another cluster, and two malformed node ids.
    for name in ["worker", "node-2.test.tollgate", "node-x.prod.tollgate", "node-02.prod.tollgate"] {
        let client = issue(&our_ca, name, Usage::Node);
        assert!(port.connect_and_check(Some(peer_with_certificate(&client))).await.is_err(), "{name}");
    }
    assert!(
        port.connect_and_check(Some(client_trusting(&our_ca).domain_name(peer::name_of("prod", 1))))
            .await
            .is_err()
    );

    // Four handshakes had a wrong name, and one had no certificate.
    assert_eq!(port.failed_handshakes(), 5);

    // A reload does not replace a valid certificate with one that other nodes would refuse.
    write_certificate(port.files.path(), &node_certificate(2));
    let problem = port.reload_error();
    assert!(
        problem.contains("is for node-2.prod.tollgate, but other nodes expect node-1.prod.tollgate"),
        "{problem}"
    );
    let expired =
        our_ca.issue(vec![peer::name_of("prod", 1)], Usage::Node, validity_in_days(-2..-1)).unwrap();
    write_certificate(port.files.path(), &expired);
    assert!(port.reload_error().contains("has already expired"));
    write_certificate(port.files.path(), &issue(&new_authority(), &peer::name_of("prod", 1), Usage::Node));
    assert!(port.reload_error().contains("is not accepted by the port's `authorities`"));
    write_certificate(port.files.path(), &node_certificate(1));
    assert!(port.live.read_again().unwrap().is_some(), "a valid certificate must be loaded");
}

#[tokio::test]
async fn valid_certificate_files_are_reloaded_and_invalid_ones_are_ignored() {
    let our_ca = new_authority();
    let next_ca = new_authority();
    let port =
        TlsPort::for_clients(&issue(&our_ca, "localhost", Usage::Server), &our_ca, PortTls::default()).await;
    let old_connection = port.connect_and_check(Some(client_trusting(&our_ca))).await.unwrap();

    // Simulate a half-finished renewal: write the new certificate, but not its key.
    let renewed = issue(&next_ca, "localhost", Usage::Server);
    fs::write(port.files.path().join("certificate.pem"), &renewed.certificate).unwrap();
    let problem = port.reload_error();
    assert!(problem.contains("key.pem: does not match the certificate"), "{problem}");
    fs::remove_file(port.files.path().join("key.pem")).unwrap();
    assert!(port.reload_error().contains("key.pem: No such file"));
    fs::write(port.files.path().join("key.pem"), "nothing").unwrap();
    assert!(port.reload_error().contains("has no readable private key"));
    port.connect_and_check(Some(client_trusting(&our_ca))).await.unwrap();

    write_certificate(port.files.path(), &renewed);
    // The files are read every few seconds.
    let changed = async {
        while port.connect_and_check(Some(client_trusting(&next_ca))).await.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), changed).await.unwrap();
    assert!(
        port.connect_and_check(Some(client_trusting(&our_ca))).await.is_err(),
        "the old certificate must no longer be served"
    );
    check_health(&old_connection).await.expect("an existing connection must survive the reload");
    assert!(port.live.read_again().unwrap().is_none(), "unchanged files must not be loaded again");
}

#[tokio::test]
async fn only_a_renewal_that_leaves_the_authorities_of_the_peer_port_is_refused() {
    let [ours, next, public, other] = [(); 4].map(|()| new_authority());
    let callers = Callers::Nodes { cluster: "prod".to_owned(), node: Some(1) };
    let node_certificate = issue(&ours, &peer::name_of("prod", 1), Usage::Node);
    let peer_port = TlsPort::start(&node_certificate, &ours, callers, PortTls::default()).await;
    let loads = |present: &Authority, new: &Authority| {
        let files = TempDir::new().unwrap();
        write_certificate(files.path(), &issue(present, "localhost", Usage::Server));
        let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| files.path().join(name));
        let settings = PortTls { certificate, key, ..PortTls::default() };
        let peer_port = Some(peer_port.live.clone());
        let (live, _task) =
            LiveTls::start("clients", settings, Callers::Clients, peer_port, &TlsMetrics::default()).unwrap();
        write_certificate(files.path(), &issue(new, "localhost", Usage::Server));
        live.read_again().is_ok()
    };
    assert!(loads(&ours, &ours));
    assert!(!loads(&ours, &next));
    assert!(loads(&public, &other), "the clients of this port trust other authorities than the nodes");

    // The peer port has not yet noticed its new authority.
    let both = format!("{}{}", next.certificate, ours.certificate);
    fs::write(peer_port.files.path().join("authorities.pem"), both).unwrap();
    assert!(loads(&ours, &next));
}

#[test]
fn an_expired_authority_verifies_no_new_certificate() {
    let expired = Authority::new("test", validity_in_days(-9..-1)).unwrap();
    let issued = issue(&expired, "localhost", Usage::Server);
    let problem = expired.verify(&issued, Usage::Server, clock::wall()).unwrap_err();
    assert!(problem.contains("it is valid only from"), "{problem}");
}

#[tokio::test]
async fn a_stalled_handshake_blocks_no_other_client_and_times_out() {
    let our_ca = new_authority();
    let port =
        TlsPort::for_clients(&issue(&our_ca, "localhost", Usage::Server), &our_ca, PortTls::default()).await;
    let mut stalled_connections = Vec::new();
    // Stall at three points: before any byte, after the first byte of a TLS handshake record, and after the
    // record's header.
    for sent in [&b""[..], &[0x16], &[0x16, 3, 1, 1, 0]] {
        let mut connection = TcpStream::connect(&port.address).await.unwrap();
        connection.write_all(sent).await.unwrap();
        stalled_connections.push(connection);
    }
    port.connect_and_check(Some(client_trusting(&our_ca))).await.unwrap();
    for mut connection in stalled_connections {
        let end =
            tokio::time::timeout(Duration::from_secs(60), connection.read_to_end(&mut Vec::new())).await;
        assert!(end.is_ok(), "the port must close a stalled connection");
    }
}

#[test]
fn a_certificate_authority_can_be_read_back_only_with_its_own_key() {
    let our_ca = new_authority();
    let read_back = Authority::read(our_ca.certificate.clone(), &our_ca.key()).unwrap();
    assert!(Authority::read(our_ca.certificate.clone(), &new_authority().key()).is_err());
    let issued = issue(&read_back, "localhost", Usage::Server);
    assert!(issued.certificate.contains("BEGIN CERTIFICATE"));
}
