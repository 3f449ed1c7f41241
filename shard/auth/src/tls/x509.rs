//! Reads the names and expiry time from an X.509 certificate. rustls verifies certificates, but does not expose these
//! fields.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

/// The names and expiry time of a certificate. Parsing them does not verify the certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The common name, if there is exactly one.
    pub common_name: Option<String>,
    /// The host names and IP addresses, in the order in which the certificate lists them.
    pub names: Vec<String>,
    /// The expiry time, in seconds since 1970.
    pub expires: u64,
}

impl Subject {
    /// Parses the first certificate of a PEM file. Returns `None` if there is none.
    #[must_use]
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        Self::from_der(&CertificateDer::from_pem_slice(pem).ok()?)
    }

    /// Parses a DER certificate. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        let common_name = match certificate.subject().iter_common_name().collect::<Vec<_>>()[..] {
            [name] => name.as_str().ok().map(str::to_owned),
            _ => None,
        };
        // Treat a malformed extension as listing no names. rustls decides whether the certificate is usable.
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names).filter_map(host);
        let expires = certificate.validity().not_after.timestamp().try_into().unwrap_or(0);
        Some(Self { common_name, names: names.collect(), expires })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}
