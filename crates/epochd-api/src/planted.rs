//! The API's planted bugs: see [`epoch_lab::planted`]. Only test builds have this module.

use epoch_core::RequestId;
use epoch_machine::RequestStatus;
use epoch_machine::commands::Acquire;
use epochd_node::Node;

/// `Bug::RetryReissues`.
pub(crate) fn retry(mut acquire: Acquire, node: &Node) -> Acquire {
    let Acquire {
        scope,
        session,
        request_id,
        terms,
        ..
    } = &acquire;
    if let Ok(RequestStatus::Granted(_)) =
        node.state
            .read()
            .request(scope, session, *request_id, terms)
        && let Ok(unused) = RequestId::new(request_id.get() + 1_000_000)
    {
        acquire.request_id = unused;
        acquire.reissue = true;
    }
    acquire
}
