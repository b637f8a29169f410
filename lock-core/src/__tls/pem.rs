//! Parses the certificates and private keys in PEM files.

use pem::Pem;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::connection::{Certificates, describe};
use crate::error::{Error, Result};

/// The sections of one type in a PEM file, of which there is at least one.
#[allow(missing_debug_implementations, reason = "it may be a private key")]
pub struct Sections(Vec<Pem>);

impl Sections {
    /// Parses the certificates in `text`, which errors call `name`.
    ///
    /// # Errors
    ///
    /// Fails if `text` is malformed, or has no certificate.
    pub fn certificates(name: &str, text: &[u8]) -> Result<Self> {
        Self::parse(name, text, "`CERTIFICATE`", |section| section.tag() == "CERTIFICATE")
    }

    /// Parses the private key in `text`, which errors call `name`.
    ///
    /// # Errors
    ///
    /// Fails if `text` is malformed, or has no unencrypted key.
    pub fn key(name: &str, text: &[u8]) -> Result<Self> {
        Self::parse(name, text, "unencrypted `PRIVATE KEY`", |section| {
            matches!(section.tag(), "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY")
                && section.headers().get("Proc-Type").is_none()
        })
    }

    fn parse(name: &str, text: &[u8], what: &str, is_wanted: fn(&Pem) -> bool) -> Result<Self> {
        // The parser's error can quote a line of a private key.
        let mut sections = pem::parse_many(text).map_err(|_| {
            Error::misconfigured(format!(
                "{name} is not valid PEM; remove any section that is damaged or commented out, and \
                 any blank line within a section"
            ))
        })?;

        sections.retain(is_wanted);
        if sections.is_empty() {
            return Err(Error::misconfigured(format!(
                "{name} has no {what} section; use PEM in UTF-8, rather than UTF-16 or DER"
            )));
        }
        Ok(Self(sections))
    }

    /// Returns the certificates for rustls.
    pub fn into_certificates(self) -> Vec<CertificateDer<'static>> {
        self.0.into_iter().map(|section| section.into_contents().into()).collect()
    }

    /// Returns the first key for rustls, unless it is malformed.
    pub fn into_key(self) -> Option<PrivateKeyDer<'static>> {
        self.0.into_iter().next()?.into_contents().try_into().ok()
    }

    /// Returns the sections in the standard layout, for a driver with a parser of its own.
    pub fn encode(&self) -> Vec<u8> {
        pem::encode_many(&self.0).into_bytes()
    }
}

/// Parses the root certificates in `ca`, if that is set.
///
/// # Errors
///
/// See [`Sections::certificates`].
pub fn roots(read: &Certificates) -> Result<Option<Sections>> {
    let ca = read.files.ca.as_ref().zip(read.ca());
    ca.map(|(file, text)| Sections::certificates(&describe("ca", file), text)).transpose()
}

/// Parses the client's certificate chain and its key, if they are set.
///
/// # Errors
///
/// See [`Sections::certificates`] and [`Sections::key`].
pub fn identity(read: &Certificates) -> Result<Option<(Sections, Sections)>> {
    let Some((files, (chain, key))) = read.files.client.as_ref().zip(read.client()) else {
        return Ok(None);
    };
    let chain = Sections::certificates(&describe("cert", &files.0), chain)?;
    let key = Sections::key(&describe("key", &files.1), key)?;
    Ok(Some((chain, key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAAEC\nAwQF\n-----END CERTIFICATE-----\n";

    fn prefixed(prefix: &str) -> String {
        PEM.lines().flat_map(|line| [prefix, line, "\n"]).collect()
    }

    #[test]
    fn certificates_are_found_whatever_their_layout() {
        for (text, count) in [
            (prefixed("    "), 1),
            (prefixed("\t"), 1),
            (PEM.replace('\n', " "), 1),
            (PEM.replace('\n', "\r"), 1),
            (PEM.replace('\n', "").repeat(2), 2),
            (PEM.replace('\n', "\r\n") + &prefixed(" "), 2),
            (format!("\u{feff}{PEM}").repeat(2), 2),
            (format!("# Issuer: a\n{PEM}{}", PEM.replace("CERTIFICATE", "X509 CRL")), 1),
        ] {
            let found = Sections::certificates("it", text.as_bytes()).unwrap().into_certificates();
            assert_eq!(found, vec![CertificateDer::from(vec![0, 1, 2, 3, 4, 5]); count], "{text}");
        }
    }

    #[test]
    fn error_names_the_cause_and_quotes_nothing() {
        let utf16 = PEM.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (text, cause) in [
            (Vec::new(), "has no `CERTIFICATE` section"),
            (utf16, "UTF-16"),
            ((prefixed("# ") + PEM).into_bytes(), "commented out"),
            (PEM.replace("AAEC\n", "AAEC\n\n").into_bytes(), "blank line"),
        ] {
            let error = Sections::certificates("it", &text).err().unwrap();
            let error = format!("{error:#} {error:?}");
            assert!(error.contains(cause) && !error.contains("AAEC"), "{error}");
        }
    }

    #[test]
    fn encrypted_keys_are_rejected() {
        let legacy = PEM.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\n\n", 1);
        for text in [
            PEM.replace("CERTIFICATE", "ENCRYPTED PRIVATE KEY"),
            legacy.replace("CERTIFICATE", "RSA PRIVATE KEY"),
        ] {
            let error = Sections::key("it", text.as_bytes()).err().unwrap();
            assert!(error.to_string().contains("no unencrypted `PRIVATE KEY`"), "{error}");
        }
    }
}
