//! Reads the names and expiry time from an X.509 certificate (RFC 5280, section 4.1). rustls verifies certificates, but
//! does not expose these fields.

use std::iter::from_fn;
use std::net::IpAddr;

use chrono::NaiveDateTime;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const UTC_TIME: u8 = 0x17;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
/// The tags of `UTF8String`, `PrintableString` and `IA5String`, the string types whose bytes are valid UTF-8.
const TEXTS: [u8; 3] = [0x0c, 0x13, 0x16];
/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
/// The object identifier 2.5.29.17.
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];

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
        let signed = first(first(der)?)?;
        // The serial number, algorithm and issuer precede the validity period.
        let mut fields = values(signed).skip_while(|(tag, _)| *tag == VERSION).skip(3);
        let ((_, validity), (_, subject)) = (fields.next()?, fields.next()?);
        let extensions = fields.find(|(tag, _)| *tag == EXTENSIONS).and_then(|(_, all)| first(all));
        let names = named(extensions.unwrap_or_default(), ALTERNATIVE_NAMES).next();
        let names = values(names.and_then(|(_, names)| first(names)).unwrap_or_default());
        let common: Vec<_> = values(subject).flat_map(|(_, set)| named(set, COMMON_NAME)).collect();
        let common_name = match common[..] {
            [(tag, name)] if TEXTS.contains(&tag) => text(name),
            _ => None,
        };
        let expires = time(values(validity).nth(1)?)?;
        Some(Self { common_name, names: names.filter_map(host).collect(), expires })
    }
}

/// Iterates over the tag and content of the consecutive DER values in `bytes`. Stops at the first malformed value.
fn values(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    from_fn(move || {
        let (&[tag, short], rest) = bytes.split_first_chunk()?;
        let (len, rest) = match short {
            ..=0x7f => (usize::from(short), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(short - 0x80))?;
                (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(len)?;
        bytes = rest;
        Some((tag, content))
    })
}

fn first(bytes: &[u8]) -> Option<&[u8]> {
    values(bytes).next().map(|(_, content)| content)
}

/// Returns the last value of each sequence in `bytes` that starts with the object identifier `id`.
fn named<'b>(bytes: &'b [u8], id: &'static [u8]) -> impl Iterator<Item = (u8, &'b [u8])> {
    let matching = values(bytes).filter(move |(_, entry)| first(entry) == Some(id));
    matching.filter_map(|(_, entry)| values(entry).last())
}

fn text(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok()
}

fn host((tag, bytes): (u8, &[u8])) -> Option<String> {
    match (tag, <[u8; 4]>::try_from(bytes), <[u8; 16]>::try_from(bytes)) {
        (DNS_NAME, ..) => text(bytes),
        (IP_ADDRESS, Ok(v4), _) => Some(IpAddr::from(v4).to_string()),
        (IP_ADDRESS, _, Ok(v6)) => Some(IpAddr::from(v6).to_string()),
        _ => None,
    }
}

fn time((tag, bytes): (u8, &[u8])) -> Option<u64> {
    let century = match (tag, bytes.first()?) {
        (UTC_TIME, ..b'5') => "20",
        (UTC_TIME, _) => "19",
        _ => "",
    };
    let time =
        NaiveDateTime::parse_from_str(&format!("{century}{}", text(bytes)?), "%Y%m%d%H%M%SZ");
    Some(time.ok()?.and_utc().timestamp().try_into().unwrap_or(0))
}
