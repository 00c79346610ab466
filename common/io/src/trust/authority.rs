//! Generating keys and issuing certificates.

use super::{CERTIFICATE, Credentials, Fingerprint, KEY, Principal, PrivateKey};
use super::{domain, fingerprint, invalid_data, pem_blocks, split_key_and_chain};
use crate::Io;
use crate::mac::MacKey;
use pem::Pem;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SerialNumber, SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use std::time::Duration;
use std::{fmt, io};

/// The PKCS#8 prefix of a 32-byte Ed25519 key (RFC 8410).
const PKCS8: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificate lifetime: two years.
pub const CERTIFICATE_LIFETIME: Duration = DAY.saturating_mul(730);

/// 2026-12-01, a date known to have passed. Advance it with each release.
const EARLIEST_NS: i64 = 1_796_083_200_000_000_000;

/// The time from which the lifetime of a new certificate counts, in ns. A machine that booted with its clock unset must
/// not issue certificates that expire as soon as the clock is corrected.
#[must_use]
pub fn issue_time_ns(io: &Io) -> i64 {
    io.now_ns().max(EARLIEST_NS)
}

impl PrivateKey {
    /// Generates a key.
    pub fn new(io: &Io) -> io::Result<PrivateKey> {
        let document = [&PKCS8[..], &io.random_secret()?].concat();
        PrivateKey::read(&document)
    }
}

impl Credentials {
    /// Whether the certificate remains valid for at least `long`.
    ///
    /// # Errors
    /// As [`Credentials::expiry`].
    #[doc(hidden)]
    pub fn are_good_for(&self, io: &Io, long: Duration) -> io::Result<bool> {
        let now = Duration::from_nanos(u64::try_from(io.now_ns()).unwrap_or(0));
        Ok(now.saturating_add(long) <= self.expiry()?)
    }
}

struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

/// A cluster's certificate authority. Its holder can issue certificates for any role.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority")
    }
}

/// Parameters of a CA certificate. `number` distinguishes the CAs of different clusters.
fn authority_params(number: u64) -> io::Result<CertificateParams> {
    let principal = Principal {
        role: "authority".to_owned(),
        number,
    };
    let params = CertificateParams::new(vec![principal.name()]);
    let mut params = params.map_err(|e| invalid_data("invalid CA name", &e))?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, principal.name());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.serial_number = Some(SerialNumber::from(1));
    Ok(params)
}

impl Authority {
    /// Creates the CA of a new cluster.
    pub fn found(io: &Io) -> io::Result<Authority> {
        let (params, key) = (authority_params(io.random_u64())?, PrivateKey::new(io)?.0);
        let certificate = params.self_signed(&key);
        let certificate =
            certificate.map_err(|e| invalid_data("cannot create the CA certificate", &e))?;
        Ok(Authority {
            certificate: certificate.der().clone(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Parses the output of [`Authority::to_pem`].
    ///
    /// # Errors
    /// The key or certificate is missing or malformed.
    pub fn from_pem(text: &[u8]) -> io::Result<Authority> {
        let no = |e: &dyn fmt::Display| invalid_data("invalid CA", e);
        let blocks = pem_blocks(text).map_err(|e| no(&e))?;
        let (key, certificates) = split_key_and_chain(&blocks)?;
        let certificate = certificates.into_iter().next();
        let certificate = certificate.ok_or_else(|| no(&"no certificate found"))?;
        let principal = Principal::of(&certificate)
            .ok_or_else(|| no(&"the certificate has no boomfs role and ID"))?;
        Ok(Authority {
            issuer: Issuer::new(authority_params(principal.number)?, key.0),
            certificate,
        })
    }

    /// The private key and certificate. The result must be kept secret.
    #[must_use]
    pub fn to_pem(&self) -> String {
        let key = Pem::new(KEY, self.issuer.key().serialized_der());
        pem::encode_many(&[key, Pem::new(CERTIFICATE, &*self.certificate)])
    }

    /// Issues a certificate for a public key, valid for [`CERTIFICATE_LIFETIME`]. Returns the PEM chain for
    /// [`Credentials::new`].
    ///
    /// # Errors
    /// The key or role is invalid.
    pub fn certify(&self, public: &[u8], principal: &Principal, now_ns: i64) -> io::Result<String> {
        let no = |e: &dyn fmt::Display| invalid_data("cannot issue a certificate", e);
        if public.len() != 32 {
            return Err(no(&format!(
                "the public key must have 32 bytes, not {}",
                public.len()
            )));
        }
        let names = vec![domain(&principal.role), principal.name()];
        let mut params = CertificateParams::new(names).map_err(|e| no(&e))?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, principal.name());
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let now = Duration::from_nanos(u64::try_from(now_ns).unwrap_or(0));
        // Allow for clock skew.
        params.not_before = epoch + now.saturating_sub(DAY);
        params.not_after = epoch + now + CERTIFICATE_LIFETIME;
        params.serial_number = Some(SerialNumber::from(principal.number));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = params
            .signed_by(&PublicKey(public), &self.issuer)
            .map_err(|e| no(&e))?;
        let chain =
            [&**certificate.der(), &*self.certificate].map(|der| Pem::new(CERTIFICATE, der));
        Ok(pem::encode_many(&chain))
    }

    /// Generates a key and issues its certificate.
    ///
    /// # Errors
    /// As [`Authority::certify`] and [`PrivateKey::new`].
    pub fn credentials(&self, io: &Io, principal: &Principal) -> io::Result<Credentials> {
        let secret = PrivateKey::new(io)?;
        let certificate = self.certify(&secret.public(), principal, issue_time_ns(io))?;
        Credentials::new(&secret, &certificate)
    }

    /// Derives a key for one purpose from the CA's private key.
    #[must_use]
    pub fn secret_for(&self, purpose: &str) -> MacKey {
        let own = MacKey::new(self.issuer.key().serialized_der());
        MacKey::new(&own.derive(purpose.as_bytes()))
    }

    /// The fingerprint of the CA certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        fingerprint(&self.certificate)
    }
}
