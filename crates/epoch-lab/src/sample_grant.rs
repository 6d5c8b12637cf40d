//! The claims of a certificate, for tests that have no cluster.

use std::ops::Range;

use epoch_core::{
    Claims, ClaimsError, ClusterId, Epoch, Fence, Grant, GrantHash, Holder, Incarnation, Position,
    Scope, Validity,
};

/// What a test chooses about a grant.
#[derive(Debug, Clone)]
pub struct SampleGrant {
    /// The issuer.
    pub cluster: ClusterId,
    /// The issuer's incarnation.
    pub incarnation: Incarnation,
    /// The granted scope.
    pub scope: Scope,
    /// The epoch. It is the log index too, so positions rise with epochs.
    pub epoch: Epoch,
    /// The holder.
    pub holder: Holder,
    /// The certificate's issue time and expiry time, in seconds since 1970.
    pub valid_s: Range<u64>,
}

impl SampleGrant {
    /// Builds the claims, which the test then signs with its own key.
    ///
    /// # Errors
    /// The errors of [`Claims::new`].
    pub fn claims(self) -> Result<Claims, ClaimsError> {
        let fence = Fence {
            incarnation: self.incarnation,
            epoch: self.epoch,
            position: Position {
                group: 0,
                term: 1,
                leader: 1,
                index: self.epoch.get(),
                offset: 0,
            },
            grant: Some(Grant {
                holder: self.holder,
                hash: GrantHash([1; 32]),
            }),
        };
        let validity = Validity {
            issued_at_s: self.valid_s.start,
            expires_at_s: self.valid_s.end,
            jti: "sample".to_owned(),
        };
        Claims::new(self.cluster, self.scope, fence, validity)
    }
}
