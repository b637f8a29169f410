//! Certificates and protocol versions for servers with TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use tempfile::{NamedTempFile, TempDir};

use crate::process::run;

/// What a server offers in a TLS handshake.
#[derive(Clone, Copy, Debug)]
pub struct Tls {
    /// The protocol versions, oldest first, as OpenSSL names them.
    pub versions: &'static [&'static str],
    certificate: &'static str,
}

impl Tls {
    /// TLS 1.2 and 1.3.
    pub const ANY: Self = Self { versions: &["TLSv1.2", "TLSv1.3"], certificate: "server" };
    /// Only TLS 1.2.
    pub const V1_2: Self = Self { versions: &["TLSv1.2"], ..Self::ANY };
    /// Only TLS 1.3.
    pub const V1_3: Self = Self { versions: &["TLSv1.3"], ..Self::ANY };

    /// Presents another [`certificate`] than `server`.
    #[must_use]
    pub const fn presenting(self, certificate: &'static str) -> Self {
        Self { certificate, ..self }
    }

    /// Returns the paths of the certificate and its key.
    pub(crate) fn files(self) -> [PathBuf; 2] {
        ["crt", "key"].map(|extension| certificate(&format!("{}.{extension}", self.certificate)))
    }
}

/// Returns the path of the test CA's certificate.
pub fn ca() -> PathBuf {
    certificate("ca.crt")
}

/// Returns the path of `NAME.crt` or `NAME.key`.
///
/// | name | certificate |
/// |---|---|
/// | `server` | for `localhost` only, signed by the [`ca`] |
/// | `chain` | RSA, for `127.0.0.1`, followed by its intermediate CA |
/// | `nameless` | for no host name, signed by the [`ca`] |
/// | `old` | X.509 version 1, signed by the [`ca`] |
/// | `p521` | self-signed, with a key that `ring` does not support |
/// | `self` | self-signed, with the common name `localhost` |
pub fn certificate(file: &str) -> PathBuf {
    static DIRECTORY: LazyLock<TempDir> = LazyLock::new(generate);
    DIRECTORY.path().join(file)
}

/// Like [`certificate`], for a copy that is indented, and has a byte order mark and Windows line
/// endings.
pub fn untidy_certificate(file: &str) -> PathBuf {
    let text = fs::read_to_string(certificate(file)).unwrap().replace('\n', "\r\n  ");
    let (_, path) = NamedTempFile::new_in(certificate("")).unwrap().keep().unwrap();
    fs::write(&path, format!("\u{feff}{text}")).unwrap();
    path
}

fn generate() -> TempDir {
    let directory = crate::directory();
    let file = |name: &str| directory.path().join(name);
    let openssl = |arguments: String| {
        run(Command::new("openssl").current_dir(&directory).args(arguments.split(' ')));
    };
    let ec = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
    let request = |name: &str, key: &str, subject: &str, output: &str| {
        openssl(format!("req {key} -nodes -subj /CN={subject} -keyout {name}.key {output}"));
        // The servers run as another user.
        let readable = fs::Permissions::from_mode(0o644);
        fs::set_permissions(file(&format!("{name}.key")), readable).unwrap();
    };
    let issue = |name: &str, key: &str, subject: &str, issuer: &str, extensions: &str| {
        request(name, key, subject, "-out request");
        fs::write(file("extensions"), extensions).unwrap();
        // Not SHA-256, which clients have been known to assume for SCRAM channel binding.
        openssl(format!(
            "x509 -req -in request -CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial -days 2 \
             -sha384 -extfile extensions -out {name}.crt"
        ));
    };
    request("ca", ec, "authority", "-x509 -days 2 -out ca.crt");
    request("self", ec, "localhost", "-x509 -days 2 -out self.crt");
    request("p521", &ec.replace("256", "521"), "localhost", "-x509 -days 2 -out p521.crt");
    request("old", ec, "localhost", "-out request");
    openssl("x509 -req -in request -CA ca.crt -CAkey ca.key -CAcreateserial -out old.crt".into());
    issue("server", ec, "localhost", "ca", "subjectAltName=DNS:localhost");
    issue("nameless", ec, "nameless", "ca", "basicConstraints=CA:FALSE");
    issue("intermediate", ec, "intermediate", "ca", "basicConstraints=critical,CA:TRUE");
    issue("chain", "-newkey rsa:2048", "chain", "intermediate", "subjectAltName=IP:127.0.0.1");
    let chain = ["chain.crt", "intermediate.crt"].map(|name| fs::read(file(name)).unwrap());
    fs::write(file("chain.crt"), chain.concat()).unwrap();
    directory
}
