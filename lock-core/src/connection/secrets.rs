//! The credentials and certificates of one connection.

use std::fmt;
use std::sync::Arc;

use tokio::time::Instant;

use super::{Certificates, Credentials};

/// What one connection attempt logs in with.
#[derive(Clone)]
pub struct Secrets {
    pub(super) credentials: Credentials,
    /// The password from a file, if the credentials have none.
    pub(super) stored_password: Option<String>,
    pub(super) certificates: Arc<Certificates>,
    pub(super) obtained: Instant,
}

impl PartialEq for Secrets {
    fn eq(&self, other: &Self) -> bool {
        self.credentials == other.credentials
            && self.stored_password == other.stored_password
            && self.certificates == other.certificates
    }
}

impl Secrets {
    /// Returns the user name.
    pub fn user(&self) -> Option<&str> {
        self.credentials.user.as_deref()
    }

    /// Returns the password.
    pub fn password(&self) -> Option<&str> {
        self.credentials.password.as_deref().or(self.stored_password.as_deref())
    }

    /// Returns the contents of the certificate files.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}
