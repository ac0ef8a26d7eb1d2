//! TLS on the ports of a node.
//!
//! * [`settings`]: a port's TLS settings.
//! * [`material`]: loads and validates a port's certificate, key and CA certificates.
//! * [`live`]: reloads the files when they change, without affecting open connections.
//! * [`stream`]: a connection with optional TLS. The handshake runs as part of the first read, so it cannot
//!   delay the port or other connections, and the deadline for the client's first bytes covers it.
//! * [`expiry`]: warns before a certificate ends, and [`ends`](mod@ends) selects the certificates that count.
//! * [`authority`]: issues certificates for small clusters, and [`issuer`] signs them.
//! * [`client`]: TLS for connections to external servers.
//! * [`peer`]: maps certificates to nodes. The peer port accepts only node certificates.

pub mod authority;
mod client;
mod ends;
mod expiry;
mod issuer;
pub mod live;
pub mod material;
pub mod peer;
mod renewal;
pub mod settings;
pub mod stream;

pub use self::{
    client::{connector, connector_with_roots},
    ends::{CertificateFile, End, Role, ends},
    expiry::CertificateWatch,
    live::{LiveTls, TlsMetrics},
    material::TlsError,
    settings::{ClientCertificates, PortTls, TlsSettings},
    stream::{MaybeTls, TlsStatus},
};
