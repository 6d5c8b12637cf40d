//! What a viewer needs for each page.

use epochd_api::{Needs, Rpc};
use epochd_machine::Verb;

/// The page needs what Status needs. Each part of it then shows only what the viewer may read.
pub(crate) const PAGE: Rpc = Rpc {
    name: "/ui",
    needs: Needs::AnyPermission,
};

pub(crate) const SCOPE_PAGE: Rpc = Rpc {
    needs: Needs::Verb(Verb::Read),
    ..PAGE
};
