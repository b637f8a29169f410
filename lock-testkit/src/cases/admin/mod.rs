//! Looking at locks from outside: inspecting, listing and revoking them (I, A1).

pub(crate) mod inspect;
pub(crate) mod list_and_revoke;
pub(crate) mod list_pages;
pub(crate) mod store_id;
