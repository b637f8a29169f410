//! Certificates for servers with TLS. The tests of the stores include this file.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use tempfile::TempDir;

/// Returns the certificate of the authority that signed the others.
pub(crate) fn ca() -> PathBuf {
    certificate("ca.crt")
}

/// Returns a file beside that certificate: `server.crt` and `server.key`, which are for
/// `localhost`, or `self.crt` and `self.key`, which have signed themselves.
pub(crate) fn certificate(name: &str) -> PathBuf {
    CERTIFICATES.path().join(name)
}

/// The certificate of a private authority, and one for `localhost` that it signed.
static CERTIFICATES: LazyLock<TempDir> = LazyLock::new(|| {
    let folder = tempfile::tempdir().expect("a folder for certificates");
    std::fs::set_permissions(folder.path(), PermissionsExt::from_mode(0o755)).unwrap();
    let openssl = |arguments: &str| {
        let mut openssl = Command::new("openssl");
        let output = openssl.current_dir(folder.path()).args(arguments.split(' ')).output();
        let output = output.expect("`openssl` runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    let new = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    std::fs::write(folder.path().join("san"), "subjectAltName=DNS:localhost").unwrap();
    openssl(&format!("req -x509 {new} -days 2 -subj /CN=authority -keyout ca.key -out ca.crt"));
    openssl(&format!("req {new} -subj /CN=localhost -keyout server.key -out server.csr"));
    openssl(&format!("req -x509 {new} -days 2 -subj /CN=localhost -keyout self.key -out self.crt"));
    openssl(
        "x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 2 -extfile san \
         -out server.crt",
    );
    folder
});
