//! Verifies the signatures of certificates and of handshakes.

use aws_lc_rs::digest::{SHA256, SHA384, SHA512};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    RsaParameters, RsaPssSaltLength, RsaSignaturePadding, VerificationAlgorithm,
};
use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::SignatureVerificationAlgorithm;
use x509_parser::asn1_rs::{Any, FromDer, oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_RSAENCRYPTION,
    OID_PKCS1_RSASSAPSS,
};
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::AlgorithmIdentifier;

/// Checks that `issuer`'s key has signed `certificate`.
pub(crate) fn check_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let id = field(certificate.as_raw(), 1).ok_or(CertificateError::BadEncoding)?;
    let unsupported = || CertificateError::UnsupportedSignatureAlgorithmContext {
        signature_algorithm_id: id.to_vec(),
        supported_algorithms: Vec::new(),
    };
    let signed = certificate.tbs_certificate.as_ref();
    let signature = &certificate.signature_value.data;
    // rustls knows RSASSA-PSS only with a salt as long as the digest. OpenSSL's default is longer.
    if certificate.signature_algorithm.algorithm == OID_PKCS1_RSASSAPSS {
        let pss = Pss::new(&certificate.signature_algorithm).ok_or_else(unsupported)?;
        return pss.verify(issuer, signed, signature).ok_or(CertificateError::BadSignature);
    }
    let mut algorithms = algorithms.all.to_vec();
    algorithms.retain(|algorithm| algorithm.signature_alg_id().as_ref() == id);
    if algorithms.is_empty() {
        return Err(unsupported());
    }
    verify_signature(&algorithms, issuer, signed, signature)
}

/// Verifies a signature with the first of `algorithms` that fits the signer's key.
pub(crate) fn verify_signature(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let key = signer.public_key();
    let id = field(key.raw, 0).ok_or(CertificateError::BadEncoding)?;
    let algorithm = algorithms.iter().find(|it| it.public_key_alg_id().as_ref() == id);
    algorithm
        .and_then(|it| it.verify_signature(&key.subject_public_key.data, message, signature).ok())
        .ok_or(CertificateError::BadSignature)
}

/// The parameters of RSASSA-PSS (RFC 4055).
struct Pss {
    rsa: &'static RsaParameters,
    salt_bytes: u16,
}

impl Pss {
    fn new(algorithm: &AlgorithmIdentifier<'_>) -> Option<Self> {
        let parameters = RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?;
        let (hash, mask) = (parameters.hash_algorithm_oid(), parameters.mask_gen_algorithm().ok()?);
        let digests = [
            (OID_NIST_HASH_SHA256, &SHA256),
            (OID_NIST_HASH_SHA384, &SHA384),
            (OID_NIST_HASH_SHA512, &SHA512),
        ];
        let (_, digest) = digests.into_iter().find(|(oid, _)| oid == hash)?;
        let is_mgf1 = mask.mgf == oid!(1.2.840.113549.1.1.8) && mask.hash == *hash;
        let rsa = RsaParameters::get(RsaSignaturePadding::PSS, digest, KeySize::Rsa2048)?;
        let salt_bytes = parameters.salt_length().try_into().ok()?;
        (is_mgf1 && parameters.trailer_field() == 1).then_some(Self { rsa, salt_bytes })
    }

    fn verify(&self, signer: &X509Certificate<'_>, message: &[u8], signature: &[u8]) -> Option<()> {
        let key = signer.public_key();
        // A key that is only for RSASSA-PSS may fix the digest and a minimum length of the salt.
        let fits = |limits: Self| limits.rsa == self.rsa && limits.salt_bytes <= self.salt_bytes;
        let is_usable = key.algorithm.algorithm == OID_PKCS1_RSAENCRYPTION
            || key.algorithm.algorithm == OID_PKCS1_RSASSAPSS
                && (key.algorithm.parameters.is_none()
                    || Self::new(&key.algorithm).is_some_and(fits));
        let rsa = self.rsa.copy_with_pss_salt_length(RsaPssSaltLength::Custom(self.salt_bytes));
        is_usable.then(|| rsa.verify_sig(&key.subject_public_key.data, message, signature).ok())?
    }
}

/// The content of one field of a DER sequence.
fn field(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    for _ in 0..index {
        rest = Any::from_der(rest).ok()?.0;
    }
    Some(Any::from_der(rest).ok()?.1.data)
}
