//! A small certificate authority with ECDSA P-256 keys, for `kelda security init` and for tests.

use std::fmt;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::time::ASN1Time;

use crate::certificate::parse;
use crate::name::{KEYWORDS, common_name};

const DAY: i64 = 24 * 3600;
/// Certificates are valid from this long before their creation, for peers whose clocks are behind.
const CLOCK_SKEW: i64 = 3600;

/// A certificate could not be created.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

fn failed(error: impl fmt::Display) -> Error {
    Error(error.to_string())
}

/// A self-signed CA.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
}

/// A certificate and its private key.
#[derive(Clone)]
pub struct Identity {
    /// The certificate.
    pub certificate_pem: String,
    /// The unencrypted PKCS8 key.
    pub key_pem: String,
}

impl Identity {
    /// The content of a PEM key store.
    pub fn keystore_pem(&self) -> String {
        format!("{}{}", self.key_pem, self.certificate_pem)
    }
}

impl Authority {
    /// Creates a CA that is valid for ten years.
    pub fn new(common_name: &str) -> Result<Self, Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let params = authority_params(common_name)?;
        let certificate_pem = params.self_signed(&key).map_err(failed)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), certificate_pem })
    }

    /// Loads a CA that [`Authority::new`] created.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, Error> {
        let key = KeyPair::from_pem(key_pem).map_err(|_| failed("the CA's key is invalid"))?;
        let invalid = || failed("the CA's certificate is invalid");
        let der =
            CertificateDer::from_pem_slice(certificate_pem.as_bytes()).map_err(|_| invalid())?;
        let certificate = parse(&der).map_err(|_| invalid())?;
        if *certificate.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(failed("the CA's key does not match its certificate"));
        }
        let params = authority_params(&common_name(certificate.subject()).ok_or_else(invalid)?)?;
        // Issued certificates name their issuer from `params`, which must reproduce the subject.
        let rebuilt = params.self_signed(&key).map_err(failed)?;
        if parse(rebuilt.der()).map_err(|_| invalid())?.subject() != certificate.subject() {
            return Err(failed("the CA was not created by `kelda security init`"));
        }
        Ok(Self { issuer: Issuer::new(params, key), certificate_pem: certificate_pem.to_owned() })
    }

    /// Whether a PEM key store holds a certificate that names another issuer.
    pub fn is_foreign(&self, keystore_pem: &str) -> bool {
        let name = |pem: &str| {
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
            Some(parse(&der).ok()?.issuer().as_raw().to_vec())
        };
        name(keystore_pem).is_some_and(|issuer| Some(issuer) != name(&self.certificate_pem))
    }

    /// The CA's certificate, which is also a PEM trust store.
    pub fn certificate_pem(&self) -> String {
        self.certificate_pem.clone()
    }

    /// The CA's unencrypted private key.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for servers and clients that is valid for a year. `subject` is written
    /// like `CN=alice,OU=payments`, without escapes. `hosts` are DNS names or IP addresses.
    pub fn issue(&self, subject: &str, hosts: &[&str]) -> Result<Identity, Error> {
        self.issue_for_days(subject, hosts, 365)
    }

    /// Like [`Authority::issue`], valid for `days`.
    pub fn issue_for_days(
        &self,
        subject: &str,
        hosts: &[&str],
        days: u32,
    ) -> Result<Identity, Error> {
        let now = ASN1Time::now().timestamp();
        self.issue_valid(subject, hosts, now - CLOCK_SKEW, now + i64::from(days) * DAY)
    }

    /// Issues a certificate that only a client can use. Without alternative names, a server's
    /// certificate would be valid for the host that its common name spells.
    pub fn issue_client(&self, subject: &str, days: u32) -> Result<Identity, Error> {
        let now = ASN1Time::now().timestamp();
        let mut params = params(&[], now - CLOCK_SKEW, now + i64::from(days) * DAY)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(subject, params)
    }

    /// Like [`Authority::issue`], valid between two times in seconds since the Unix epoch.
    pub fn issue_valid(
        &self,
        subject: &str,
        hosts: &[&str],
        not_before: i64,
        not_after: i64,
    ) -> Result<Identity, Error> {
        let invalid = |host: &&&str| ServerName::try_from(host.trim_start_matches("*.")).is_err();
        if let Some(host) = hosts.iter().find(invalid) {
            return Err(Error(format!("{host:?} is neither a host name nor an IP address")));
        }
        let mut params = params(hosts, not_before, not_after)?;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(subject, params)
    }

    fn sign(&self, subject: &str, mut params: CertificateParams) -> Result<Identity, Error> {
        params.distinguished_name = distinguished_name(subject)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Identity { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

fn params(hosts: &[&str], not_before: i64, not_after: i64) -> Result<CertificateParams, Error> {
    let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let time = |seconds| match ASN1Time::from_timestamp(seconds) {
        Ok(time) if seconds >= 0 => Ok(time.to_datetime()),
        _ => Err(failed("the validity period must lie between the years 1970 and 9999")),
    };
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.not_before = time(not_before)?;
    params.not_after = time(not_after)?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params)
}

fn authority_params(common_name: &str) -> Result<CertificateParams, Error> {
    let now = ASN1Time::now().timestamp();
    let mut params = params(&[], now - CLOCK_SKEW, now + 3653 * DAY)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn distinguished_name(subject: &str) -> Result<DistinguishedName, Error> {
    let invalid = || Error(format!("{subject:?} is not a name such as CN=alice,OU=payments"));
    let mut name = DistinguishedName::new();
    // RFC 2253 writes the attributes in reverse order.
    for attribute in subject.rsplit(',') {
        let (keyword, value) = attribute.split_once('=').ok_or_else(invalid)?;
        let known = KEYWORDS.iter().find(|(known, _)| known.eq_ignore_ascii_case(keyword.trim()));
        let oid = known.ok_or_else(invalid)?.1.split('.').filter_map(|arc| arc.parse().ok());
        let kind = DnType::from_oid(&oid.collect::<Vec<u64>>());
        if name.get(&kind).is_some() {
            return Err(Error(format!("{subject:?} repeats {keyword}, which is not supported")));
        }
        name.push(kind, value.trim());
    }
    Ok(name)
}
