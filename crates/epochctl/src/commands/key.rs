//! `key`: signing keys, trust bundles and the pin.

mod new_root;
mod retire;
mod sign;

use epoch_client::Client;
use epoch_core::{Pin, Pins, SignedBundle, TextKind};
use epoch_proto::v1;
use serde_json::json;

use crate::args::{Globals, read_root_key};
use crate::chain::SuppliedChain;
use crate::exit::{CliError, CliResult};
use crate::output::{joined, pairs, remark, remark_if_unknown, table};
use crate::{files, times};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum KeyCommand {
    /// List the nodes' signing keys and their states.
    List,
    /// Make nodes create new signing keys. A new key signs once its bundle has been published for the
    /// bundle's maximum age. The old key verifies until all its certificates have expired.
    Rotate {
        /// Only this node. Default: all.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
    },
    /// Remove signing keys from the bundle. Their certificates no longer verify.
    Retire(retire::KeyRetireArgs),
    /// Print the pin for resources: the cluster's id and its root key.
    Pin {
        /// Derive the pin from the root key's file. Unlike a pin from the cluster, this one needs no
        /// further check.
        #[arg(long, value_name = "FILE")]
        root: Option<String>,
    },
    /// Print the chain of trust bundles and the operator's statements, as JSON.
    Bundle {
        /// Only bundles after this number.
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
        /// First verify the whole chain under this pin.
        #[arg(long, value_name = "PIN")]
        check: Option<Pins>,
    },
    /// Make a root key that is to replace the chain's, offline. Prints both pins for the resources.
    NewRoot(new_root::NewRootArgs),
    /// Sign the successor of a chain's newest bundle with the root key, offline.
    Sign(sign::KeySignArgs),
    /// Send the cluster a bundle that the root key has signed.
    Submit {
        /// The bundle, as `key sign` printed it. `-` reads it from stdin, `@FILE` from a file.
        bundle: String,
    },
}

impl KeyCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self {
            Self::List => {
                let answer = cli
                    .client()?
                    .keys(v1::KeysRequest { current: true })
                    .await?;
                cli.printer.result(&answer, || keys_text(&answer))
            }
            Self::Rotate { node } => rotate(cli, node.unwrap_or_default()).await,
            Self::Retire(args) => args.run(cli).await,
            Self::Pin { root } => {
                let pin = match root {
                    Some(file) => read_root_key(&file)?.pin().to_string(),
                    None => fetch_pin(&cli.client()?).await?.to_string(),
                };
                cli.printer.result(&json!({ "pin": pin }), || &pin)
            }
            Self::Bundle { after, check } => bundle(cli, after.unwrap_or(0), check).await,
            Self::NewRoot(args) => args.run(cli),
            Self::Sign(args) => args.run(cli),
            Self::Submit { bundle } => submit(cli, &bundle).await,
        }
    }
}

fn keys_text(answer: &v1::KeysResponse) -> String {
    let now_ms = epoch_os::clock::unix_ms();
    let head = pairs(&[
        ("bundle", &answer.sequence),
        ("expires", &times::moment_s(answer.expires_s, now_ms)),
        ("maximum age", &times::from_api(answer.max_age)),
    ]);
    let signs_from = |key: &v1::NodeSigningKey| match (key.since_s, key.state.as_str()) {
        (0, "offered" | "unendorsed") => "-".to_owned(),
        (0, _in_bundle) => "always".to_owned(),
        (seconds, _in_bundle) => times::moment_s(seconds, now_ms),
    };
    let keys = table(
        &answer.keys,
        &[
            ("NODE", &|key| key.node.to_string()),
            ("KID", &|key| key.kid.clone()),
            ("STATE", &|key| key.state.clone()),
            ("SIGNS FROM", &signs_from),
            ("X", &|key| key.x.clone()),
        ],
    );
    format!("{head}\n\n{keys}")
}

async fn rotate(cli: &Globals, node: u64) -> CliResult {
    let answer = cli.client()?.rotate_keys(v1::RotateRequest { node }).await;
    let advice = "nodes may have been asked: check with `epochctl key list`";
    let answer = answer.map_err(remark_if_unknown(advice))?;
    cli.printer.result(&answer, || match &answer.nodes[..] {
        [] => "no node was asked".to_owned(),
        nodes => format!("asked for new keys: node {}", joined(nodes, ", ")),
    })
}

/// The pin that the cluster claims for itself.
async fn fetch_pin(client: &Client) -> CliResult<Pin> {
    let chain = SuppliedChain::fetch(client, 0).await?;
    let Some(newest) = chain.bundles.last() else {
        let message = "the cluster has no trust bundle yet";
        return Err(CliError::local(message, "try again in a moment"));
    };
    let pin = newest.bundle().terms().pin();
    chain.trust(&pin.clone().into())?;
    remark(
        "this root key is only what the answering node claims: before you pin it, compare it with \
         the operator's (`epochctl key pin --root FILE`)",
    );
    Ok(pin)
}

async fn bundle(cli: &Globals, after: u64, check: Option<Pins>) -> CliResult {
    // Checking needs the whole chain, because the root key signs only the chain's beginning.
    let first = if check.is_some() { 0 } else { after };
    let chain = SuppliedChain::fetch(&cli.client()?, first).await?;
    let now_ms = epoch_os::clock::unix_ms();
    if let Some(pin) = check
        && let Some(newest) = chain.trust(&pin)?.bundle()
        && newest.terms().expires_at_s <= now_ms / 1_000
    {
        let moment = times::moment_s(newest.terms().expires_at_s, now_ms);
        remark(format!(
            "the newest bundle expired at {moment}: sign another one with `epochctl key sign`"
        ));
    }
    let document = chain.document(after);
    cli.printer.result(&document, || json!(document))
}

async fn submit(cli: &Globals, given: &str) -> CliResult {
    let bundle = files::read_text(given, "bundle", TextKind::Bundle.bytes_max())?;
    let signed = SignedBundle::parse(&bundle)
        .map_err(|error| CliError::usage(format!("that is not a bundle: {error}"), "check it"))?;
    if let Err(error) = signed.check_first(&signed.bundle().terms().root) {
        let message = format!("the bundle is not signed by the root key it names: {error}");
        return Err(CliError::invalid(message));
    }
    let request = v1::PutBundleRequest { bundle };
    let answer = cli.client()?.put_bundle(request).await?;
    cli.printer
        .result(&answer, || format!("bundle {}", answer.sequence))
}
