//! The server's TLS certificate.

use crate::Error;
use crate::token::create_secret;
use pem::Pem;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_rustls::TlsAcceptor;

/// A renewed certificate is in use after this time.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The PEM files of a certificate. Both may be the same file.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The certificate, followed by its issuers.
    pub chain: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

impl Certificate {
    /// A self-signed certificate for `names`, created at `path` on first use. Its key is ECDSA P-256, because browsers
    /// do not support the Ed25519 keys of cluster certificates.
    pub(crate) fn self_signed(path: &Path, names: Vec<String>) -> Result<Certificate, Error> {
        let generate = || {
            let new = rcgen::generate_simple_self_signed(names).map_err(io::Error::other)?;
            Ok(pem::encode_many(&[
                Pem::new("PRIVATE KEY", new.signing_key.serialized_der()),
                Pem::new("CERTIFICATE", new.cert.der().to_vec()),
            ]))
        };
        create_secret(path, generate).map_err(|cause| Error::file(path, "a certificate", cause))?;
        Ok(Certificate {
            chain: path.to_owned(),
            key: path.to_owned(),
        })
    }

    fn load(&self) -> Result<TlsAcceptor, Error> {
        let chain = read_pem(&self.chain)
            .and_then(|text| CertificateDer::pem_slice_iter(&text).collect())
            .map_err(|cause| Error::file(&self.chain, "a PEM certificate", cause))?;
        let key = read_pem(&self.key)
            .and_then(|text| PrivateKeyDer::from_pem_slice(&text))
            .map_err(|cause| {
                Error::file(
                    &self.key,
                    "a PEM private key (--http-key or --webhdfs-key)",
                    cause,
                )
            })?;
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|cause| Error::file(&self.chain, "the certificate for this key", cause))?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}

/// A byte order mark would hide the first block of a file.
fn read_pem(path: &Path) -> Result<Vec<u8>, PemError> {
    let bytes = std::fs::read(path).map_err(PemError::Io)?;
    Ok(boomfs_io::text::decode(&bytes).map_or(bytes, String::into_bytes))
}

/// A loaded certificate that follows changes of its files.
pub(crate) struct Tls {
    certificate: Certificate,
    acceptor: TlsAcceptor,
    loaded: Instant,
}

impl Tls {
    pub(crate) fn new(certificate: Certificate) -> Result<Tls, Error> {
        Ok(Tls {
            acceptor: certificate.load()?,
            certificate,
            loaded: Instant::now(),
        })
    }

    pub(crate) fn acceptor(&mut self) -> TlsAcceptor {
        if self.loaded.elapsed() >= RELOAD_INTERVAL {
            self.loaded = Instant::now();
            match self.certificate.load() {
                Ok(acceptor) => self.acceptor = acceptor,
                Err(error) => tracing::warn!("{error}; keeping the previous certificate"),
            }
        }
        self.acceptor.clone()
    }
}
