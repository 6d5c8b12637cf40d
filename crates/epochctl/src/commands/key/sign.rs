//! `key sign`: signs the successor of a chain's newest bundle, offline.

use epoch_core::{Bundle, BundleKey, KeyId, Pin, RootKey};
use serde_json::json;

use crate::args::{Globals, RootKeyArg, read_root_key};
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::remark;
use crate::times;

#[derive(Debug, clap::Args)]
pub(crate) struct KeySignArgs {
    /// The chain, as `key bundle` printed it: a file, or `-` for stdin.
    chain: String,
    #[command(flatten)]
    root: RootKeyArg,
    /// Make --root, from `key new-root`, the cluster's root key in place of the key with this pin.
    /// Give the resources both pins first.
    #[arg(long, value_name = "OLD_PIN")]
    replaces: Option<Pin>,
    /// A key to add, as `key list` shows it. May be repeated. The key begins to sign once the bundle
    /// has been published for its maximum age.
    #[arg(long, value_name = "NODE=X", value_parser = node_key)]
    add: Vec<BundleKey>,
    /// The id of a key to remove. May be repeated.
    // An id may begin with a dash.
    #[arg(long, value_name = "KID", allow_hyphen_values = true)]
    remove: Vec<KeyId>,
}

/// Parses `NODE=X`. [`next_keys`] later decides when the key begins to sign.
fn node_key(text: &str) -> Result<BundleKey, String> {
    let form = "write NODE=X, the node's id and the key's x from `key list -o json`";
    let (node, key) = text.split_once('=').ok_or(form)?;
    Ok(BundleKey {
        node: node.parse().ok().ok_or(form)?,
        key: key.parse().map_err(|error| format!("{error}; {form}"))?,
        since_s: u64::MAX,
    })
}

impl KeySignArgs {
    pub(super) fn run(self, cli: &Globals) -> CliResult {
        let root = read_root_key(&self.root.root)?;
        let chain = SuppliedChain::read(&self.chain)?;
        // Never verify the chain under its own word. Guards accept whatever the root key signs, even
        // if the cluster refuses it.
        let pin = self.replaces.clone().unwrap_or_else(|| root.pin());
        let newest = &chain.newest_under(&pin.into())?;
        if self.replaces.is_some() {
            check_replacement(&root, newest)?;
        }
        let issued_at_s = newest
            .terms()
            .issued_at_s
            .max(epoch_os::clock::unix_ms() / 1_000);
        let keys = next_keys(newest, &self.add, &self.remove, issued_at_s)?;
        let signed = root
            .sign_replacement(newest, issued_at_s, keys)
            .map_err(|error| {
                CliError::usage(format!("not signed: {error}"), "check chain and keys")
            })?;
        let incarnation = signed.bundle().rank().incarnation;
        let text = signed.to_text();
        if incarnation > root.incarnation() {
            remark(format!(
                "this copy of the root key does not know incarnation {incarnation}: a later copy \
                 was used for a restore; keep that one"
            ));
        }
        remark_on_changes(newest, signed.bundle());
        if newest.terms().pin() != root.pin() && !chain.statements.is_empty() {
            remark(
                "  the old key's statements end with it: if one is still needed, make it again with \
                 the new key (`epochctl statement make`)",
            );
        }
        let json = json!({
            "bundle": text,
            "incarnation": incarnation.to_string(),
            "sequence": signed.bundle().rank().sequence,
            "expires_s": signed.bundle().terms().expires_at_s,
        });
        cli.printer.result(&json, || text)
    }
}

/// Checks that `root` can replace the root key of `newest`.
fn check_replacement(root: &RootKey, newest: &Bundle) -> CliResult {
    let problem = if root.pin() == newest.terms().pin() {
        "--root is the key that --replaces names, so nothing would be replaced"
    } else if root.incarnation() < newest.terms().incarnation {
        // A restore takes such a key for a former one, and refuses it.
        "the cluster was restored after the key in --root was made"
    } else {
        return Ok(());
    };
    let next_step = "make a new key with `epochctl key new-root`, and give the resources its pin";
    Err(CliError::usage(problem, next_step))
}

fn next_keys(
    newest: &Bundle,
    add: &[BundleKey],
    remove: &[KeyId],
    now_s: u64,
) -> CliResult<Vec<BundleKey>> {
    if let Some(kid) = remove.iter().find(|kid| newest.find(**kid).is_none()) {
        let message = format!("the newest bundle has no key {kid}");
        let next_step = "leave out --remove, or check the chain";
        return Err(CliError::usage(message, next_step));
    }
    let mut keys = newest.keys().to_vec();
    keys.retain(|key| !remove.contains(&key.key.id()));
    // A new key begins to sign only once every resource has had time to learn it. But if no other key
    // can sign now, the new key begins at once.
    let since_s = match keys.iter().any(|key| key.since_s <= now_s) {
        true => now_s.saturating_add(newest.terms().max_age_s),
        false => now_s,
    };
    keys.extend_from_slice(add);
    for key in &mut keys {
        key.since_s = key.since_s.min(since_s);
    }
    Ok(keys)
}

/// Shows what the new bundle changes, because only the root key can undo a mistake.
fn remark_on_changes(before: &Bundle, after: &Bundle) {
    remark(format!("bundle {}:", after.terms().sequence));
    let is_replacement = after.terms().root != before.terms().root;
    if is_replacement {
        let pin = after.terms().pin();
        remark(format!(
            "  the root key is replaced: every resource needs the pin {pin}"
        ));
    }
    for BundleKey { node, key, since_s } in after.keys() {
        let kid = key.id();
        let since = times::rfc3339(since_s.saturating_mul(1_000));
        if before.find(kid).is_none() {
            remark(format!(
                "  node {node} gets the key {kid}, which signs from {since}"
            ));
        } else if is_replacement {
            // The thief of the old key can forge the chain, so let the operator check its keys.
            remark(format!("  node {node} keeps the key {kid}"));
        }
    }
    for (node, kid) in before.keys().iter().map(|key| (key.node, key.key.id())) {
        if after.find(kid).is_none() {
            remark(format!(
                "  node {node} loses the key {kid}: it is refused from now on"
            ));
        }
    }
    let needed = after.majority();
    let nodes = after.nodes().len();
    remark(format!(
        "  the one after it needs the signatures of {needed} of {nodes} nodes"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW_S, bundle_key, first_bundle, key, root};

    #[test]
    fn a_root_key_replaces_neither_itself_nor_the_key_of_a_later_restore() {
        let first = first_bundle();
        let refusal = |secret, newest: &Bundle| {
            let checked = check_replacement(&root(secret), newest);
            checked.err().map(|error| error.message)
        };
        assert_eq!(refusal(101, first.bundle()), None);
        assert!(refusal(100, first.bundle()).unwrap().contains("nothing"));

        let later = "018f4d1c-0000-7000-8000-000000000002".parse().unwrap();
        let terms = epoch_core::FirstTerms {
            issued_at_s: NOW_S,
            lifetime_s: 86_400,
            max_age_s: 600,
        };
        let restored = root(100).for_new_incarnation(later).unwrap();
        let restored = restored.sign_first(terms, vec![bundle_key(1, 1, 0)]);
        let refused = refusal(101, restored.unwrap().bundle());
        assert!(refused.unwrap().contains("restored"));
    }

    #[test]
    fn new_and_young_keys_sign_at_once_only_if_no_other_key_can() {
        let young = bundle_key(1, 7, NOW_S + 500);
        let first = first_bundle();
        let keys = [first.bundle().keys(), &[young]].concat();
        let newest = first.bundle().next(NOW_S, keys).unwrap();
        let added = [bundle_key(2, 8, u64::MAX)];
        let after_removing = |secrets: &[u8]| {
            let remove: Vec<_> = secrets.iter().map(|secret| key(*secret).id()).collect();
            let mut keys = next_keys(&newest, &added, &remove, NOW_S)?;
            keys.sort_by_key(|key| (key.since_s, key.node));
            CliResult::Ok(keys)
        };
        let waiting = [(3, 3, 0), (1, 7, NOW_S + 500), (2, 8, NOW_S + 600)];
        let waiting = waiting.map(|(node, secret, since_s)| bundle_key(node, secret, since_s));
        assert_eq!(after_removing(&[1, 2]).unwrap(), waiting);
        let at_once = [bundle_key(1, 7, NOW_S), bundle_key(2, 8, NOW_S)];
        assert_eq!(after_removing(&[1, 2, 3]).unwrap(), at_once);
        let unknown = after_removing(&[9]).unwrap_err();
        assert!(unknown.message.contains(&key(9).id().to_string()));
    }
}
