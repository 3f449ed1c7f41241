//! Loads a private key, checks it against its certificate, and explains why a key cannot be used.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::SigningKey;
use x509_parser::asn1_rs::{Any, FromDer, Tag};
use x509_parser::parse_x509_certificate;

/// The reason why a key file cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyProblem {
    Encrypted,
    Malformed,
    Unsupported,
    Mismatched,
}

impl KeyProblem {
    /// Returns the problem and its remedy. `certificate` is the path of the certificate file.
    pub(super) fn explain(self, certificate: &Path) -> String {
        match self {
            Self::Encrypted => {
                "the key is protected by a password: decrypt it with `openssl pkey -in FILE`".into()
            }
            Self::Malformed => "expected a private key in PEM format (BEGIN PRIVATE KEY): convert \
                a PKCS #12 file with `openssl pkcs12 -nocerts -nodes -in FILE`"
                .into(),
            Self::Unsupported => {
                "the type or size of the key is not supported: use RSA with 2048, \
                3072 or 4096 bits, ECDSA with the named curve P-256 or P-384, or Ed25519"
                    .into()
            }
            Self::Mismatched => format!(
                "the key does not match the certificate {}, in which the server's own certificate \
                 must come first",
                certificate.display()
            ),
        }
    }
}

/// Parses a key file in PEM or DER format, and checks that it belongs to `certificate`, which is in DER format.
///
/// The check does not use rustls, which parses only version 3 certificates.
pub(super) fn load(
    file: &[u8],
    certificate: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, KeyProblem> {
    let is_encrypted = file.windows(9).any(|word| word == b"ENCRYPTED");
    let key = PrivateKeyDer::from_pem_slice(file).ok();
    let key = key.or_else(|| PrivateKeyDer::try_from(file.to_vec()).ok());
    let key =
        key.ok_or(if is_encrypted { KeyProblem::Encrypted } else { KeyProblem::Malformed })?;
    let (_, certificate) =
        parse_x509_certificate(certificate).map_err(|_| KeyProblem::Mismatched)?;
    let public = certificate.public_key();
    let completed = with_public_key(&key, &public.subject_public_key.data);
    let load = |key| provider.key_provider.load_private_key(key);
    let key = match (load(key), completed) {
        (Ok(key), _) => key,
        (Err(_), _) if is_encrypted => return Err(KeyProblem::Encrypted),
        (Err(_), None) => return Err(KeyProblem::Unsupported),
        (Err(_), Some(completed)) => load(completed).map_err(|_| KeyProblem::Mismatched)?,
    };
    let is_match = key.public_key().is_some_and(|own| *own == *public.raw);
    if is_match { Ok(key) } else { Err(KeyProblem::Mismatched) }
}

/// Adds the certificate's public key to a P-256 or P-384 private key. The field is optional (RFC 5915) and Java's
/// keytool omits it, but ring requires it. ring then verifies that the two keys belong together.
fn with_public_key(key: &PrivateKeyDer<'_>, point: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let structure = match key {
        PrivateKeyDer::Pkcs8(key) => octet_string(key.secret_pkcs8_der())?,
        key => key.secret_der(),
    };
    let secret = octet_string(structure)?;
    if !matches!((secret.len(), point.len()), (32, 65) | (48, 97)) {
        return None;
    }
    let tagged = |tag: u8, content: &[u8]| {
        let len = u8::try_from(content.len()).expect("a P-384 key has fewer than 256 bytes");
        let long_form: &[u8] = if len < 0x80 { &[] } else { &[0x81] };
        [&[tag], long_form, &[len], content].concat()
    };
    let public = tagged(0xa1, &tagged(0x03, &[&[0], point].concat()));
    let fields = [tagged(0x02, &[1]), tagged(0x04, secret), public].concat();
    Some(PrivateKeyDer::Sec1(tagged(0x30, &fields).into()))
}

/// Returns the content of the first `OCTET STRING` field of a DER sequence.
fn octet_string(sequence: &[u8]) -> Option<&[u8]> {
    let mut fields = Any::from_der(sequence).ok()?.1.data;
    loop {
        let (rest, field) = Any::from_der(fields).ok()?;
        if field.tag() == Tag::OctetString {
            return Some(field.data);
        }
        fields = rest;
    }
}
