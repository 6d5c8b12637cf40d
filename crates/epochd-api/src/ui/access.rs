//! The permission that a viewer needs for each page, and where a viewer signs in.

use crate::{Needs, Rpc};
use epochd_machine::Verb;

/// The overview page needs the same permission as the Status call. Each part of the page then shows
/// only what the viewer may read.
pub(crate) const PAGE: Rpc = Rpc {
    name: "/ui",
    needs: Needs::AnyPermission,
};

pub(crate) const SCOPE_PAGE: Rpc = Rpc {
    needs: Needs::Verb(Verb::Read),
    ..PAGE
};

pub(crate) const SIGN_IN_PATH: &str = "/ui/sign-in";
