//! Forwards the connections that the program of `tollgate run` opens to hosts other than the vendors'. They
//! bypass the Tollgate proxy, and go through the user's own forward proxy if there is one.

use std::time::Duration;

use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{HOST, PROXY_AUTHORIZATION},
    uri::Scheme,
};
use hyper::{
    body::Incoming,
    client::conn::http1,
    upgrade::{self, OnUpgrade},
};
use hyper_rustls::MaybeHttpsStream;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use tokio::{
    io::{AsyncRead, AsyncWrite, copy_bidirectional},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use tollgate_net::{BoxError, forward_proxy::ForwardProxy};
use tollgate_proxy::Body;
use tollgate_vendors::route::Origin;
use tower::ServiceExt;

use super::{
    StartError,
    trust::Trust,
    vendors::{with_boxed_body, without_connection_headers},
};

const HTTPS_PROXY_VARIABLES: [&str; 2] = ["HTTPS_PROXY", "ALL_PROXY"];
const HTTP_PROXY_VARIABLES: [&str; 2] = ["HTTP_PROXY", "ALL_PROXY"];

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

pub struct OtherHosts {
    tcp: HttpConnector,
    /// For programs that leave TLS to their proxy.
    tls: TlsConnector,
}

impl OtherHosts {
    pub fn new(trust: &Trust) -> Result<OtherHosts, StartError> {
        let mut tcp = HttpConnector::new();
        // Accept `https` URLs too. The connector only opens their TCP connections.
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        Ok(OtherHosts { tcp, tls: trust.connector()? })
    }

    /// Forwards a request. For CONNECT, answers 200 and relays the raw bytes in the background.
    pub async fn pass(
        &self,
        target: &Origin,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, BoxError> {
        if request.method() != Method::CONNECT {
            return self.send(target, request).await;
        }
        let host_stream =
            self.connect(target, ForwardProxy::http_or_socks(target, &HTTPS_PROXY_VARIABLES)?).await?;
        tokio::spawn(relay(upgrade::on(request), host_stream.into_inner()));
        Ok(Response::default())
    }

    async fn connect(
        &self,
        target: &Origin,
        proxy: Option<ForwardProxy>,
    ) -> Result<TokioIo<TcpStream>, BoxError> {
        match proxy {
            Some(proxy) => proxy.tunnel(target, self.tcp.clone()).await,
            None => Ok(self.tcp.clone().oneshot(target.to_string().parse()?).await?),
        }
    }

    /// Sends a request other than CONNECT on a new connection. After an upgrade, such as to WebSocket, relays
    /// the raw bytes.
    async fn send(
        &self,
        target: &Origin,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, BoxError> {
        let stream = self.address_and_connect(target, &mut request).await?;
        let (mut sender, connection) =
            http1::Builder::new().preserve_header_case(true).handshake(stream).await?;
        tokio::spawn(connection.with_upgrades());

        // Take the handle for a possible upgrade now, because sending consumes the request.
        let program_upgrade = upgrade::on(&mut request);
        let mut response = sender.send_request(with_boxed_body(request)).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(without_connection_headers(response));
        }
        let host_stream = upgrade::on(&mut response).await?;
        tokio::spawn(relay(program_upgrade, TokioIo::new(host_stream)));
        Ok(response.map(|_| Body::default()))
    }

    /// Connects to the host or to the user's proxy, and rewrites the request's URL and headers for that
    /// recipient.
    async fn address_and_connect(
        &self,
        target: &Origin,
        request: &mut Request<Incoming>,
    ) -> Result<MaybeHttpsStream<TokioIo<TcpStream>>, BoxError> {
        let headers = request.headers_mut();
        headers.remove(PROXY_AUTHORIZATION);
        headers.remove("proxy-connection");
        headers.entry(HOST).or_insert(HeaderValue::from_str(target.authority().as_str())?);

        let is_encrypted = *target.scheme() == Scheme::HTTPS;
        let variables = if is_encrypted { HTTPS_PROXY_VARIABLES } else { HTTP_PROXY_VARIABLES };
        let stream: MaybeHttpsStream<_> = match ForwardProxy::http_or_socks(target, &variables)? {
            // An HTTP proxy takes a plain request with its whole URL.
            Some(proxy) if proxy.is_http() && !is_encrypted => {
                headers.extend(proxy.credentials.map(|value| (PROXY_AUTHORIZATION, value)));
                self.tcp.clone().oneshot(proxy.url).await?.into()
            }
            proxy => {
                // The request goes to the host itself, directly or through a tunnel, so it needs only its
                // path and query.
                *request.uri_mut() =
                    request.uri().path_and_query().cloned().map_or_else(Uri::default, Uri::from);
                let stream = self.connect(target, proxy).await?;
                if is_encrypted {
                    let name = ServerName::try_from(target.host().to_owned())?;
                    self.tls.connect(name, TokioIo::new(stream)).await?.into()
                } else {
                    stream.into()
                }
            }
        };
        Ok(stream)
    }
}

/// Copies bytes in both directions. An error closes both connections.
async fn relay(program: OnUpgrade, mut host: impl AsyncRead + AsyncWrite + Unpin) {
    if let Ok(program) = program.await {
        let _ = copy_bidirectional(&mut TokioIo::new(program), &mut host).await;
    }
}
