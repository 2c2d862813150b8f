//! TLS for `ctl`, using the system's trust store.

use std::sync::{Arc, LazyLock};

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use rumormill_cluster::runner::transport::tls::provider;

/// Read once, because each request has its own connection.
static ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    let _ = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots.into()
});

/// Starts TLS and verifies the node's certificate for `address`. `SSL_CERT_FILE` can name another trust store.
///
/// # Errors
/// The node's certificate is not trusted.
pub(super) async fn wrap(stream: TcpStream, address: &str) -> Result<TlsStream<TcpStream>, String> {
    let builder = ClientConfig::builder_with_provider(provider().into()).with_safe_default_protocol_versions();
    let config =
        builder.map_err(|error| error.to_string())?.with_root_certificates(Arc::clone(&ROOTS)).with_no_client_auth();
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(|_| format!("{host} is not a valid host name"))?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    connected.map_err(|error| format!("{error}. Set SSL_CERT_FILE to a file of trusted certificates"))
}
