#![doc = include_str!("../README.md")]

#[cfg(feature = "aws")]
#[doc(hidden)]
pub mod aws;
mod http;
mod keys;
mod logins;
mod settings;
mod signature;

#[doc(hidden)]
pub use {
    http::{Handling, Http},
    keys::{Keys, Loaded},
    settings::{Settings, access_key, limits},
    signature::wrong_clock,
};
