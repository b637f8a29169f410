//! Connecting to a networked store: credentials, TLS options and connect errors.
//!
//! Applications need only [`CredentialSource`] and [`Credentials`], to supply a password that
//! changes at run time. The rest is for backends, so that all of them accept the same options and
//! survive a password rotation in the same way:
//!
//! 1. Parse the URL with [`ProviderUrl::connection_options`]. Apply the TLS options or reject them,
//!    but never ignore them.
//! 2. Keep one [`Login`] per server, give it the URL's credential source, and open every connection
//!    through [`Login::open`]. Return its errors unchanged, because the client retries the ones
//!    that are marked as a pending login.
//! 3. Keep the [`Secrets`] with the connection, and pass the error of a denied request through
//!    [`Login::after_denial`].
//! 4. Translate the driver's connect errors with [`explain`], and report a wrong password as
//!    [`Denied`](crate::ErrorKind::Denied).
//!
//! # Examples
//!
//! ```
//! use lock_core::backend::ProviderUrl;
//! use lock_core::connection::Login;
//! # async fn dial(_: Option<&str>, _: Option<&str>) -> lock_core::Result<()> { Ok(()) }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> lock_core::Result<()> {
//!
//! let url = ProviderUrl::parse("mystore://app:s3cret@db-1?connect_timeout=5")?;
//! let options = url.connection_options(&["connect_timeout"], &[])?;
//! let login = Login::new("db-1:7000", options.credentials(&url)?)
//!     .with_source(url.credential_source().cloned())
//!     .with_files(options.tls_files()?);
//!
//! let connection = login
//!     .open(|secrets| async move { dial(secrets.user(), secrets.password()).await })
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`ProviderUrl::connection_options`]: crate::backend::ProviderUrl::connection_options

mod calls;
mod credentials;
mod errors;
mod login;
mod options;
pub(crate) mod provider_url;
mod secrets;
mod tls;
mod url_file;

pub use credentials::{CredentialRequest, CredentialSource, Credentials};
pub use errors::{explain, no_crypto_provider, timed_out, tls_not_enabled, wrong_protocol};
pub use login::Login;
pub use secrets::Secrets;
#[cfg(feature = "__tls")]
pub(crate) use tls::describe;
pub use tls::{Certificates, TlsFiles, TlsMode};
