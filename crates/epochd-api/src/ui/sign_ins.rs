//! The browsers that are signed in at this node.
//!
//! The list is in memory, so signing in and out needs no quorum, and a restart ends every sign-in.
//! A sign-in keeps its credential, which is checked again at each use.

use crate::Credential;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_core::Principal;
use epochd_machine::TokenHash;
use epochd_node::login::token_hash::hash_of_token;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The most sign-ins of one principal. A browser that is closed never signs out, so a further
/// sign-in ends the oldest.
const PER_PRINCIPAL_MAX: usize = 256;
/// The same limit for all principals together. It bounds the memory, and the search of the list.
const TOTAL_MAX: usize = 4_096;

#[derive(Debug, Clone)]
pub(crate) struct SignIn {
    /// The hash of the cookie's secret. Comparing hashes reveals nothing about a secret.
    key: TokenHash,
    principal: Option<Principal>,
    pub(crate) credential: Credential,
    /// Cancelled when the sign-in ends, which stops its streams.
    pub(crate) ended: CancellationToken,
}

/// The current sign-ins, oldest first.
#[derive(Debug, Default)]
pub(crate) struct SignIns(Mutex<Vec<SignIn>>);

impl SignIns {
    /// Begins a sign-in, and returns the secret for its cookie.
    pub(crate) fn begin(&self, principal: Option<Principal>, credential: Credential) -> String {
        let secret = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        let mut all = self.0.lock();
        let is_own = |other: &SignIn| other.principal == principal;
        let oldest = match all.iter().filter(|other| is_own(other)).count() {
            PER_PRINCIPAL_MAX.. => all.iter().position(is_own),
            _ => (all.len() >= TOTAL_MAX).then_some(0),
        };
        if let Some(oldest) = oldest {
            all.remove(oldest).ended.cancel();
        }
        all.push(SignIn {
            key: hash_of_token(&secret),
            principal,
            credential,
            ended: CancellationToken::new(),
        });
        secret
    }

    pub(crate) fn find(&self, secret: &str) -> Option<SignIn> {
        let key = hash_of_token(secret);
        let all = self.0.lock();
        all.iter().find(|sign_in| sign_in.key == key).cloned()
    }

    pub(crate) fn end(&self, secret: &str) {
        let key = hash_of_token(secret);
        let mut all = self.0.lock();
        for sign_in in all.extract_if(.., |sign_in| sign_in.key == key) {
            sign_in.ended.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_sign_ins_end_the_principals_own_oldest_and_then_anyones() {
        let sign_ins = SignIns::default();
        let begin = |name: &str| sign_ins.begin(Principal::parse(name).ok(), Credential::None);
        let (other, oldest, second) = (begin("other"), begin("busy"), begin("busy"));
        let ended = sign_ins.find(&oldest).unwrap().ended;
        for _ in 1..PER_PRINCIPAL_MAX {
            begin("busy");
        }
        let are_signed_in = || [&other, &oldest, &second].map(|it| sign_ins.find(it).is_some());
        assert_eq!(are_signed_in(), [true, false, true]);
        assert!(ended.is_cancelled());
        for number in PER_PRINCIPAL_MAX..TOTAL_MAX {
            begin(&format!("team-{number}"));
        }
        assert_eq!(are_signed_in(), [false, false, true]);
    }
}
