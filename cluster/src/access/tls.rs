//! TLS for clients. The certificate and key are reloaded when they change.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;

use super::files;
use crate::identity::lines;
use crate::text;

/// The first byte of a TLS handshake.
pub const TLS_HANDSHAKE: u8 = 22;

/// The current TLS configuration.
pub type InForce = watch::Receiver<Arc<ServerConfig>>;

/// Decodes PEM text, and removes the blanks at the ends of its lines.
#[must_use]
pub fn normalize_pem(file: &[u8]) -> Vec<u8> {
    // The parser ignores the text around the sections, which may be in any encoding, and refuses other bytes in them.
    let text = text::decode(file).unwrap_or_else(|_| String::from_utf8_lossy(file));
    // A chain is often several files in a row, each of which has brought its byte order mark.
    let lines = lines(&text).map(|line| line.trim_start_matches('\u{feff}').trim_ascii_end());
    lines.collect::<Vec<_>>().join("\n").into_bytes()
}

/// Describes invalid PEM text. The parser's own errors quote a line, which can be a whole private key. That also holds
/// for the certificate, because both can be in one file.
fn describe_pem_error(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. } => {
            "-----BEGIN and -----END must each have a line of their own; check the line breaks"
        }
        _ => "the text between -----BEGIN and -----END is not valid Base64, or is too long",
    }
}

/// Parses a PEM certificate chain and the key of its first certificate.
fn read(chain: &[u8], key: &[u8]) -> Result<Arc<ServerConfig>, String> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&normalize_pem(chain))
        .collect::<Result<_, _>>()
        .map_err(|error| format!("the certificate cannot be read: {}", describe_pem_error(&error)))?;
    if chain.is_empty() {
        return Err("the file has no certificate (-----BEGIN CERTIFICATE-----)".into());
    }

    let key = PrivateKeyDer::from_pem_slice(&normalize_pem(key)).map_err(|error| match error {
        pem::Error::NoItemsFound => "the file has no private key, or the key is encrypted".into(),
        error => format!("the key cannot be read: {}", describe_pem_error(&error)),
    })?;

    let provider = cfg_select! {
        any(feature = "ring", feature = "aws-lc-rs") => crate::transport::tls::provider().into(),
        _ => rustls::crypto::CryptoProvider::get_default().cloned().ok_or(crate::transport::NO_TLS_PROVIDER)?,
    };
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = builder.and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    let mut config = config.map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => "the key does not match the certificate".into(),
        rustls::Error::InvalidCertificate(why) => format!("the certificate is invalid ({why}){}", advice(&why)),
        rustls::Error::General(why) => format!(
            "{why}. Supported keys: RSA with 2048 to 4096 bits, Ed25519, and ECDSA with P-256 or P-384 as a named curve \
             (with `openssl`, pass -pkeyopt ec_param_enc:named_curve)"
        ),
        error => error.to_string(),
    })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config.into())
}

/// The usual cause of an invalid certificate. Rustls exposes these errors of its parser only as text.
fn advice(why: &rustls::CertificateError) -> &'static str {
    let why = format!("{why:?}");
    if why.contains("UnsupportedCertVersion") {
        ". It must be X.509 version 3: with `openssl x509 -req`, pass -extfile"
    } else if why.contains("ExtensionValueInvalid") {
        ". An extension is repeated or malformed: OpenSSL 1.1.1 adds -addext to the extensions of its configuration, so \
         pass -config with a file that has none"
    } else {
        ""
    }
}

/// Loads both files, and reloads them when they change.
///
/// # Errors
/// The files are initially unreadable or invalid.
pub async fn follow(chain: PathBuf, key: PathBuf) -> Result<InForce, String> {
    files::follow(vec![chain, key], |files| read(&files[0], &files[1])).await
}
