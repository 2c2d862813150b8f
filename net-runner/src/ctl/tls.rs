//! TLS for `ctl`, using the system's trust store.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use rumormill_cluster::runner::access::tls::normalize_pem;
use rumormill_cluster::runner::transport::tls::provider;

/// Read once, because a command can open many connections.
static ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    let _ = roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    // That loader skips a certificate with a byte order mark or trailing tabs.
    if let Some(text) = std::env::var_os("SSL_CERT_FILE").and_then(|path| std::fs::read(path).ok()) {
        let _ = roots
            .add_parsable_certificates(CertificateDer::pem_slice_iter(&normalize_pem(&text)).map_while(Result::ok));
    }
    roots.into()
});

/// The certificates that a connection accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// Those that the system's trust store or `SSL_CERT_FILE` vouches for.
    System,
    /// All, at the user's explicit request.
    Any,
}

/// Accepts every server. A signature by an unverified key proves nothing, and checking it would reject the X.509 version 1
/// certificates that older OpenSSL tools create.
#[derive(Debug)]
struct Unverified;

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Starts TLS with the server at `address`.
///
/// # Errors
/// The server's certificate is not trusted.
pub(super) async fn wrap(stream: TcpStream, address: &str, trust: Trust) -> Result<TlsStream<TcpStream>, String> {
    let builder = ClientConfig::builder_with_provider(provider().into()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let (builder, hint) = match trust {
        Trust::System => (
            builder.with_root_certificates(Arc::clone(&ROOTS)),
            ". Set SSL_CERT_FILE to a file of trusted certificates",
        ),
        Trust::Any => (builder.dangerous().with_custom_certificate_verifier(Arc::new(Unverified)), ""),
    };
    let config = builder.with_no_client_auth();

    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(|_| format!("{host} is not a valid host name"))?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    connected.map_err(|error| format!("{error}{hint}"))
}
