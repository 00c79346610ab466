//! Certificates and TLS configuration.
//!
//! Each cluster has its own CA. Its certificates name a [`Principal`]: a role, such as "datanode", and an ID.
//! An [`Io`](crate::Io) with [`Keys`] uses TLS 1.3 on all connections, and the connecting side specifies the role that
//! it expects. Simulated nodes exchange the same information in plaintext.

mod authority;
mod validity;

#[doc(hidden)]
pub use authority::{Authority, CERTIFICATE_LIFETIME, issue_time_ns};

use pem::Pem;
use rcgen::{KeyPair, PKCS_ED25519};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme,
};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};
use validity::AnyStartDate;

const KEY: &str = "PRIVATE KEY";
const CERTIFICATE: &str = "CERTIFICATE";
/// The suffix of all certificate names, which makes them useless outside boomfs.
const DOMAIN: &str = "boomfs";

/// The truncated SHA-256 of a CA certificate, by which a joining peer recognizes the cluster.
pub type Fingerprint = [u8; 16];

fn invalid_data(what: &str, why: &dyn fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what}: {why}"))
}

/// The principal that a certificate names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The role, such as "namenode" or "datanode".
    pub role: String,
    /// The certificate ID.
    pub number: u64,
}

impl Principal {
    fn name(&self) -> String {
        format!("{:016x}.{}", self.number, domain(&self.role))
    }

    fn parse(name: &str) -> Option<Principal> {
        let (number, rest) = name.split_once('.')?;
        let (role, domain) = rest.split_once('.')?;
        let number = u64::from_str_radix(number, 16).ok()?;
        (domain == DOMAIN).then(|| Principal {
            role: role.to_owned(),
            number,
        })
    }

    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Principal> {
        let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
        certificate.valid_dns_names().find_map(Principal::parse)
    }
}

/// The DNS name that all certificates of a role share.
fn domain(role: &str) -> String {
    format!("{role}.{DOMAIN}")
}

/// A private key for a certificate request.
#[doc(hidden)]
pub struct PrivateKey(KeyPair);

impl PrivateKey {
    fn read(document: &[u8]) -> io::Result<PrivateKey> {
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&document.into(), &PKCS_ED25519);
        Ok(PrivateKey(
            key.map_err(|e| invalid_data("invalid private key", &e))?,
        ))
    }

    /// The public key.
    #[must_use]
    pub fn public(&self) -> Vec<u8> {
        self.0.public_key_raw().to_vec()
    }

    fn pem(&self) -> Pem {
        Pem::new(KEY, self.0.serialized_der())
    }
}

fn sha256(bytes: &[u8]) -> impl AsRef<[u8]> {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes)
}

/// The SHA-256 of `bytes`, in hexadecimal.
#[must_use]
#[doc(hidden)]
pub fn digest(bytes: &[u8]) -> String {
    let digest = sha256(bytes);
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// The first 63 bits of the SHA-256 of `bytes`.
#[must_use]
#[doc(hidden)]
pub fn digest_number(bytes: &[u8]) -> u64 {
    let number = |number, byte: &u8| number << 8 | u64::from(*byte);
    sha256(bytes).as_ref().iter().take(8).fold(0, number) >> 1
}

pub(crate) fn fingerprint(certificate: &CertificateDer<'_>) -> Fingerprint {
    let mut first = Fingerprint::default();
    first
        .iter_mut()
        .zip(sha256(certificate).as_ref())
        .for_each(|(to, from)| *to = *from);
    first
}

fn pem_blocks(bytes: &[u8]) -> Result<Vec<Pem>, pem::PemError> {
    // The text around the blocks may be in any encoding.
    crate::text::decode(bytes).map_or_else(|_| pem::parse_many(bytes), pem::parse_many)
}

fn split_key_and_chain(blocks: &[Pem]) -> io::Result<(PrivateKey, Vec<CertificateDer<'static>>)> {
    let key = blocks.iter().find(|block| block.tag() == KEY);
    let key = key.ok_or_else(|| invalid_data("invalid credentials", &"no private key found"))?;
    let certificates = blocks.iter().filter(|block| block.tag() == CERTIFICATE);
    let certificates = certificates.map(|block| CertificateDer::from(block.contents().to_vec()));
    Ok((PrivateKey::read(key.contents())?, certificates.collect()))
}

/// A certificate, its private key and the CA certificate.
#[derive(Clone)]
pub struct Credentials {
    key: Arc<CertifiedKey>,
    authority: CertificateDer<'static>,
    badge: Principal,
    text: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.badge.name())
    }
}

impl Credentials {
    /// Combines a private key with the certificate chain issued for it.
    ///
    /// # Errors
    /// The certificate is malformed or does not match the key.
    #[doc(hidden)]
    pub fn new(secret: &PrivateKey, certificate: &str) -> io::Result<Credentials> {
        Credentials::from_pem((pem::encode(&secret.pem()) + certificate).as_bytes())
    }

    /// Parses the output of [`Credentials::to_pem`].
    ///
    /// # Errors
    /// The key or a certificate is missing or malformed.
    pub fn from_pem(text: &[u8]) -> io::Result<Credentials> {
        let no = |e: &dyn fmt::Display| invalid_data("invalid credentials", e);
        let blocks = pem_blocks(text).map_err(|e| no(&e))?;
        let (secret, chain) = split_key_and_chain(&blocks)?;
        let [own, authority] = chain.as_slice() else {
            return Err(no(
                &"expected one certificate followed by the CA certificate",
            ));
        };
        let badge =
            Principal::of(own).ok_or_else(|| no(&"the certificate has no boomfs role and ID"))?;
        let authority = authority.clone();
        let document = PrivatePkcs8KeyDer::from(secret.0.serialized_der().to_vec());
        let key = CertifiedKey::from_der(chain, document.into(), &default_provider());
        Ok(Credentials {
            key: Arc::new(key.map_err(|e| no(&e))?),
            authority,
            badge,
            text: pem::encode_many(&blocks),
        })
    }

    /// The private key and certificates. The result must be kept secret.
    #[must_use]
    pub fn to_pem(&self) -> &str {
        &self.text
    }

    /// The certificate's principal.
    #[must_use]
    pub fn badge(&self) -> &Principal {
        &self.badge
    }

    /// The CA's fingerprint.
    #[must_use]
    pub fn authority(&self) -> Fingerprint {
        fingerprint(&self.authority)
    }

    /// When the certificate expires, as time since 1970.
    ///
    /// # Errors
    /// The certificate is malformed, or was not signed by its authority.
    pub fn expiry(&self) -> io::Result<Duration> {
        let no = |e: webpki::Error| invalid_data("invalid credentials", &e);
        let own = self.key.end_entity_cert();
        let own = own.map_err(|e| invalid_data("invalid credentials", &e))?;
        let certificate = webpki::EndEntityCert::try_from(own).map_err(no)?;
        let authority = webpki::anchor_from_trusted_cert(&self.authority).map_err(no)?;
        let authorities = [authority];
        let verify = |time| {
            let algorithms = default_provider().signature_verification_algorithms.all;
            let usage = webpki::KeyUsage::client_auth();
            certificate
                .verify_for_usage(algorithms, &authorities, &[], time, usage, None, None)
                .map(drop)
        };
        // webpki exposes the date only in this error.
        let mut end = UnixTime::since_unix_epoch(Duration::MAX);
        if let Err(webpki::Error::CertExpired { not_after, .. }) = verify(end) {
            end = not_after;
        }
        verify(end).map_err(no)?;
        Ok(Duration::from_secs(end.as_secs()))
    }

    fn roots(&self) -> io::Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        let added = roots.add(self.authority.clone());
        added.map_err(|e| invalid_data("invalid CA certificate", &e))?;
        Ok(roots)
    }
}

/// Selects the client certificate whose CA the server requests.
#[derive(Debug)]
struct ClientCertResolver(Vec<(Vec<u8>, Arc<CertifiedKey>)>);

impl ResolvesClientCert for ClientCertResolver {
    fn resolve(&self, asked: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let fits = |(authority, _): &&(Vec<u8>, _)| asked.contains(&authority.as_slice());
        self.0.iter().find(fits).map(|(_, key)| Arc::clone(key))
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// Trusts a CA by its fingerprint, which is all that a joining peer knows.
#[derive(Debug)]
struct PinnedCaVerifier {
    authority: Fingerprint,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let known = others
            .iter()
            .find(|other| fingerprint(other) == self.authority);
        let known = known.ok_or(CertificateError::UnknownIssuer)?;
        let mut roots = RootCertStore::empty();
        roots.add(known.clone().into_owned())?;
        let roots = Arc::new(roots);
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&self.provider));
        let verifier = verifier
            .build()
            .map_err(|_| CertificateError::BadEncoding)?;
        verifier.verify_server_cert(own, &[], name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let known = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, known)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let known = &self.provider.signature_verification_algorithms;
        known.supported_schemes()
    }
}

/// A process's credentials and trust roots. They can be replaced while in use.
#[derive(Debug)]
pub struct Keys(Mutex<Arc<KeySnapshot>>);

#[derive(Debug)]
pub(crate) struct KeySnapshot {
    pub(crate) client: Arc<ClientConfig>,
    /// Uses the first credentials.
    pub(crate) server: Option<Arc<ServerConfig>>,
    /// Principals by CA fingerprint.
    pub(crate) badges: Vec<(Fingerprint, Option<Principal>)>,
}

impl Keys {
    fn of(held: KeySnapshot) -> Keys {
        Keys(Mutex::new(Arc::new(held)))
    }

    pub(crate) fn held(&self) -> Arc<KeySnapshot> {
        Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Builds keys from one set of credentials per cluster. The first set is used to accept connections.
    ///
    /// # Errors
    /// A CA certificate is invalid.
    pub fn new(all: &[Credentials]) -> io::Result<Keys> {
        KeySnapshot::new(all).map(Keys::of)
    }

    /// Replaces the credentials for future connections.
    ///
    /// # Errors
    /// A CA certificate is invalid.
    pub fn replace(&self, all: &[Credentials]) -> io::Result<()> {
        let held = Arc::new(KeySnapshot::new(all)?);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = held;
        Ok(())
    }

    /// Keys for a joining peer, which has no certificate and trusts the CA with this fingerprint.
    ///
    /// # Errors
    /// The crypto provider does not support TLS 1.3.
    #[doc(hidden)]
    pub fn enrolling(authority: Fingerprint) -> io::Result<Keys> {
        KeySnapshot::enrolling(authority).map(Keys::of)
    }
}

impl KeySnapshot {
    fn new(all: &[Credentials]) -> io::Result<KeySnapshot> {
        let provider = Arc::new(default_provider());
        let versions = |e| invalid_data("cannot enable TLS 1.3", &e);
        let (mut believed, mut choice) = (RootCertStore::empty(), Vec::new());
        for credentials in all {
            let roots = credentials.roots()?;
            for subject in roots.subjects() {
                choice.push((subject.as_ref().to_vec(), Arc::clone(&credentials.key)));
            }
            believed.roots.extend(roots.roots);
        }
        let believed = Arc::new(believed);
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(versions)?
            .with_root_certificates(Arc::clone(&believed))
            .with_client_cert_resolver(Arc::new(ClientCertResolver(choice)));
        if !believed.is_empty() {
            let servers =
                WebPkiServerVerifier::builder_with_provider(believed, Arc::clone(&provider));
            let servers = servers
                .build()
                .map_err(|e| invalid_data("invalid CA certificate", &e))?;
            client
                .dangerous()
                .set_certificate_verifier(Arc::new(AnyStartDate(servers)));
        }
        let server = match all.first() {
            None => None,
            Some(own) => {
                let roots = Arc::new(own.roots()?);
                let others =
                    WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
                        .allow_unauthenticated()
                        .build()
                        .map_err(|e| invalid_data("invalid CA certificate", &e))?;
                let config = ServerConfig::builder_with_provider(provider)
                    .with_protocol_versions(&[&TLS13])
                    .map_err(versions)?
                    .with_client_cert_verifier(Arc::new(AnyStartDate(others)))
                    .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(
                        Arc::clone(&own.key),
                    )));
                Some(Arc::new(config))
            }
        };
        let badges = all
            .iter()
            .map(|one| (fingerprint(&one.authority), Some(one.badge.clone())));
        Ok(KeySnapshot {
            client: Arc::new(client),
            server,
            badges: badges.collect(),
        })
    }

    fn enrolling(authority: Fingerprint) -> io::Result<KeySnapshot> {
        let provider = Arc::new(default_provider());
        let known = PinnedCaVerifier {
            authority,
            provider: Arc::clone(&provider),
        };
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(|e| invalid_data("cannot enable TLS 1.3", &e))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyStartDate(Arc::new(known))))
            .with_no_client_auth();
        Ok(KeySnapshot {
            client: Arc::new(client),
            server: None,
            badges: vec![(authority, None)],
        })
    }
}

pub(crate) fn server_name(role: &str) -> io::Result<ServerName<'static>> {
    let name = ServerName::try_from(domain(role));
    name.map_err(|e| invalid_data(&format!("invalid role {role:?}"), &e))
}
