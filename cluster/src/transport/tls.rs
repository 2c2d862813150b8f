//! Mutual TLS 1.3 with raw Ed25519 public keys (RFC 7250), without certificates or session tickets.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
#[cfg(feature = "aws-lc-rs")]
use rustls::crypto::aws_lc_rs as backend;
#[cfg(not(feature = "aws-lc-rs"))]
use rustls::crypto::ring as backend;
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime, alg_id::ED25519,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, public_key_to_spki};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureScheme,
};

/// The PKCS #8 prefix of a 32-byte Ed25519 private key.
const PKCS8: [u8; 16] = *b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The crypto provider selected by the crate's features, for both peers and HTTP clients.
pub fn provider() -> CryptoProvider {
    #[allow(deprecated, reason = "ring has no post-quantum algorithms, but it builds without CMake")]
    backend::default_provider()
}

/// A node's TLS key and algorithms.
#[derive(Debug)]
pub struct Tls {
    provider: Arc<CryptoProvider>,
    key: Arc<CertifiedKey>,
    protocol: Vec<u8>,
}

impl Tls {
    /// `secret` is the node's private key, and `protocol` the ALPN name that peers have to match.
    pub fn new(secret: &[u8; 32], protocol: &[u8]) -> Result<Self, Error> {
        // Otherwise the dialer generates key shares for three curves, which takes longer than the rest of the
        // handshake.
        let provider = CryptoProvider { kx_groups: vec![backend::kx_group::X25519], ..provider() };
        let key = backend::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from([&PKCS8[..], secret].concat()))?;
        let shown = key.public_key().ok_or_else(|| Error::General("the key cannot be presented".into()))?.to_vec();
        let key = CertifiedKey::new(vec![shown.into()], key);
        Ok(Self { provider: Arc::new(provider), key: Arc::new(key), protocol: protocol.to_vec() })
    }

    /// The configuration for incoming connections. It accepts any key, which is checked against the peer's name later.
    pub(crate) fn server(&self) -> Result<ServerConfig, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(Verifier { wanted: None, provider: Arc::clone(&self.provider) }))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&self.key))));
        config.alpn_protocols = vec![self.protocol.clone()];
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// The configuration for dialing a node with one of these public keys. `None` accepts any key.
    pub fn client(&self, peer: Option<&[[u8; 32]]>) -> Result<ClientConfig, Error> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier {
                wanted: peer.map(<[_]>::to_vec),
                provider: Arc::clone(&self.provider),
            }))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.key))));
        config.alpn_protocols = vec![self.protocol.clone()];
        config.enable_sni = false;
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// The peer's public key, or `None` if it is not an Ed25519 key.
pub(crate) fn shown_key(shown: &CertificateDer<'_>) -> Option<[u8; 32]> {
    let key = *shown.last_chunk()?;
    (public_key_to_spki(&ED25519, key).as_ref() == shown.as_ref()).then_some(key)
}

/// Accepts a peer that proves possession of an expected key.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any key.
    wanted: Option<Vec<[u8; 32]>>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn check(&self, shown: &CertificateDer<'_>, more: &[CertificateDer<'_>]) -> Result<(), Error> {
        match shown_key(shown) {
            Some(key) if more.is_empty() && self.wanted.as_ref().is_none_or(|wanted| wanted.contains(&key)) => Ok(()),
            _ => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// The verifier methods that client and server share.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(shown.as_ref());
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        more: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown, more).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        more: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown, more).map(|()| ClientCertVerified::assertion())
    }

    signatures!();
}
