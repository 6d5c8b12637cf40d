//! What pusher and hook send each other: push options one way, and a line on stderr the other way.
//!
//! The pusher's and the hook's versions may differ, so these texts must not change.

use epoch_core::{Certificate, Reason, Scope, SignedBundle, Trust};

pub(crate) const CERTIFICATE: &str = "epoch-certificate=";
pub(crate) const BUNDLE: &str = "epoch-bundle=";
pub(crate) const STATEMENT: &str = "epoch-statement=";
/// The prefix of the line with a refusal.
const REFUSED: &str = "epoch guard error: ";
/// Part of the refusal with which a hook of 0.2.0 answers a tag. No later hook prints it.
pub(crate) const EXPECTS_COMMIT: &str = "does not add one commit to that scope's fence";

/// A holder, with all that a server needs to verify its certificate.
#[derive(Debug)]
pub(crate) struct Pusher {
    /// The scope that is written to.
    pub(crate) scope: Scope,
    /// The certificate's text.
    pub(crate) token: String,
    /// The verified form of `token`.
    pub(crate) certificate: Certificate,
    /// The trust bundles, oldest first.
    pub(crate) bundles: Vec<SignedBundle>,
    /// The operator's statements.
    pub(crate) statements: Vec<String>,
}

impl Pusher {
    /// The push options. They carry the certificate and the bundles that the server lacks, so that
    /// the server never calls the cluster.
    pub(crate) fn push_options(&self, server: &Trust) -> Vec<String> {
        let known = server.bundle().map(|bundle| bundle.rank());
        let mut options = vec![format!("{CERTIFICATE}{}", self.token)];
        for signed in &self.bundles {
            // Ranks say nothing across root keys, so the server needs all of another key's chain.
            let is_of_other_root = signed.bundle().terms().root != server.pin().root;
            if is_of_other_root || Some(signed.bundle().rank()) > known {
                options.push(format!("{BUNDLE}{}", signed.to_text()));
            }
        }
        for statement in &self.statements {
            options.push(format!("{STATEMENT}{statement}"));
        }
        options
    }
}

/// Returns the line that the hook prints to refuse a push. `message` must be one line. If `reason`
/// names a [`Reason`], the pusher fails with that reason.
pub(crate) fn refusal_line(message: &str, reason: &str) -> String {
    format!("{REFUSED}{message} [{reason}]")
}

/// Searches the output of `git push` for a [`refusal_line`], and returns its reason and message.
pub(crate) fn find_refusal(stderr: &str) -> Option<(Reason, &str)> {
    let (_, rest) = stderr.split_once(&format!("remote: {REFUSED}"))?;
    let (message, reason) = rest.lines().next()?.rsplit_once(" [")?;
    let (reason, _padding) = reason.split_once(']')?;
    Some((Reason::parse(reason)?, message))
}
