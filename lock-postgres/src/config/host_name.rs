//! Matches a pinned certificate against a host name, by the rules of libpq.
//!
//! rustls ignores the common name, which is all that a typical self-signed certificate has.

use std::net::IpAddr;

use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Returns whether a certificate in DER is for `host`, which is a name or an IP address.
pub(super) fn is_for(certificate: &[u8], host: &str) -> bool {
    let Ok(certificate) = Certificate::from_der(certificate) else { return false };
    let certificate = certificate.tbs_certificate();
    let Ok(names) = certificate.get_extension::<SubjectAltName>() else { return false };
    let address = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });

    // The common name counts only if there is no alternative name of the host's kind.
    let mut has_alternative = false;
    for name in names.into_iter().flat_map(|(_, names)| names.0) {
        match name {
            GeneralName::DnsName(name) if matches(name.as_str(), host) => return true,
            GeneralName::IpAddress(ip) if Some(ip.as_bytes()) == address.as_deref() => return true,
            GeneralName::DnsName(_) => has_alternative |= address.is_none(),
            GeneralName::IpAddress(_) => has_alternative |= address.is_some(),
            _ => {}
        }
    }

    let common = certificate.subject().iter().find(|attribute| attribute.oid == COMMON_NAME);
    let common = common.and_then(|attribute| str::from_utf8(attribute.value.value()).ok());
    !has_alternative && common.is_some_and(|name| matches(name, host))
}

/// A leading `*` stands for exactly one label.
fn matches(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use lock_harness::certificate;
    use rustls::pki_types::{CertificateDer, pem::PemObject as _};

    use super::*;

    #[test]
    fn alternative_names_of_the_same_kind_replace_the_common_name() {
        for (name, host, expected) in [
            ("self", "LOCALHOST", true),
            ("self", "127.0.0.1", false),
            ("server", "localhost", true),
            ("chain", "127.0.0.1", true),
            ("chain", "127.0.0.2", false),
            ("chain", "chain", true),
        ] {
            let der = CertificateDer::from_pem_file(certificate(&format!("{name}.crt"))).unwrap();
            assert_eq!(is_for(&der, host), expected, "{name} for {host}");
        }
        assert!(matches("*.example.com", "db.example.com"));
        assert!(
            !matches("*.example.com", "a.b.example.com")
                && !matches("*.example.com", "example.com")
        );
    }
}
