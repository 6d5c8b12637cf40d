//! The name under which a client opens its sessions.

use std::sync::Mutex;

use epoch_client::{Client, Error, ErrorKind, v1};
use epoch_core::{Holder, Reason};

use crate::sync::lock;

/// The holder name of a client's sessions. A cluster with permissions accepts only holders that
/// begin with the caller's principal. A default name gets that prefix, but a name that the user
/// gave is never changed.
#[derive(Debug)]
pub(crate) struct HolderName {
    plain: Holder,
    may_prefix: bool,
    /// The name to use, or `None` until the cluster has reported the caller's principal.
    known: Mutex<Option<Holder>>,
}

impl HolderName {
    pub(crate) fn new(plain: Holder, may_prefix: bool) -> Self {
        Self {
            known: Mutex::new((!may_prefix).then(|| plain.clone())),
            plain,
            may_prefix,
        }
    }

    /// Opens a session under this name. `open` makes the call for a given holder.
    pub(crate) async fn open<T, Opening: Future<Output = Result<T, Error>>>(
        &self,
        client: &Client,
        open: impl Fn(Holder) -> Opening,
    ) -> Result<T, Error> {
        let known = lock(&self.known).clone();
        if let Some(holder) = known {
            match open(holder).await {
                // Look the principal up again: permissions were switched on, or the credential now
                // has another principal.
                Err(error)
                    if self.may_prefix && error.reason() == Some(Reason::PermissionDenied) => {}
                opened => return opened,
            }
        }
        let holder = self.ask(client).await?;
        let opened = open(holder.clone()).await?;
        *lock(&self.known) = Some(holder);
        Ok(opened)
    }

    async fn ask(&self, client: &Client) -> Result<Holder, Error> {
        let principal = match client.who_am_i(v1::WhoAmIRequest {}).await {
            Ok(caller) => caller.principal.filter(|_| !caller.open),
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable(_)) => return Err(error),
            // If this call is refused, use no prefix. Opening the session will report the cause.
            Err(_) => None,
        };
        let prefixed = principal.and_then(|who| format!("{who}/{}", self.plain).parse().ok());
        Ok(prefixed.unwrap_or_else(|| self.plain.clone()))
    }
}
