//! Looking at locks from outside: inspecting, listing and revoking them (I, A1).

pub mod inspect;
pub mod list_and_revoke;
pub mod list_pages;
pub mod store_id;
