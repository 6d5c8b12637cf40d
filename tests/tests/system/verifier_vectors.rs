//! Makes `tests/golden/verifier.json`: what a pinned verifier of epoch-core answers to fixed input.
//! The verifiers of the Python and npm packages must give the same answers.
//!
//! After a change, run this test with `EPOCHD_GOLDEN=rewrite`.

mod certificates;
mod chains;
mod mutations;
mod scenario;
mod statements;
mod texts;

use anyhow::{Result, ensure};
use serde_json::Value;

use self::scenario::Scenario;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden/verifier.json");
const FILE_BYTES_MAX: usize = 400_000;
/// How many texts of each kind are mutated.
const MUTATIONS: usize = 14;

const ABOUT: &str = "What a pinned verifier answers. Each scenario makes a new verifier from `pins`, \
    `audience` (null for none) and `signatures`, with the default skew (30 s) and future bound \
    (24 h), and runs its `steps` in order. If the scenario has an `error`, its pins are refused. \
    A step has a `name`, and is one of three kinds. `chain`: parse these bundles and adopt them as \
    one chain. `statement`: adopt it at `now_ms`. Both have `adopted` (whether anything was new) or \
    `error`. `token`: verify it at `now_ms` for the resource's `scope`. It has `accepted` (scope, \
    holder or null, incarnation, epoch), or `error` and `reason`. A step without `now_ms` or `scope` \
    uses the file's. `error` is the path of epoch-core's variants. `reason` is what a resource \
    answers, so NOT_FORWARDED if it has no valid bundle. A refused step changes nothing. A key's \
    seed is 32 times its number: roots 100 and 101, nodes from 1.";

/// The variants that a pinned verifier can reach. `BundleNeeded`, `NotPinned` and `Pinned` need a
/// plain key set, and no parsed text has `NoSignature`.
const VARIANTS: &str = "TooLarge TooManyParts NotCompact PayloadsDiffer KeyTwice HeaderMalformed \
    HeaderMember Algorithm Type KeyId Signature UnknownKey NoBundle BundleExpired TooFewSignatures \
    IncarnationVoid IncarnationUnknown ClaimsMalformed Missing Malformed Unknown ClaimBounds Issuer \
    AudienceMissing Audience IssuedInFuture NotYetValid Expired Epoch EpochTooFar Scope Holder \
    GrantIncomplete ScopeDiffers EmptyChain OtherCluster OtherRoot NotRootSigned UnknownSigner \
    NotNewer NotNext TooFewNodes TermsChanged Rollback Fork HeaderUnusual OutOfBounds ValidityEmpty \
    AgeNotBelowLifetime KeyCount TooManyNodes RootAmongKeys KeyOrder Kind Seconds Validity \
    ForTheCluster Pin TwoClusters Repeated TooMany";

fn document(scenarios: &[Scenario]) -> String {
    let scenarios: Vec<_> = scenarios.iter().map(Scenario::to_json).collect();
    format!(
        "{{\"about\":{},\n\"now_ms\":{},\n\"scope\":\"{}\",\n\"scenarios\":[\n{}\n]}}\n",
        Value::from(ABOUT),
        texts::NOW_MS,
        texts::SCOPE,
        scenarios.join(",\n")
    )
}

#[test]
fn the_verifiers_vectors_are_what_epoch_core_answers() -> Result<()> {
    let scenarios: Vec<_> = [
        certificates::scenarios(),
        chains::scenarios(),
        statements::scenarios(),
        mutations::scenarios(MUTATIONS),
    ]
    .into_iter()
    .flatten()
    .collect();
    let document = document(&scenarios);
    if std::env::var("EPOCHD_GOLDEN").as_deref() == Ok("rewrite") {
        std::fs::write(FILE, &document)?;
    }
    let errors = scenarios.iter().flat_map(Scenario::errors);
    let reached: Vec<_> = errors.flat_map(|path| path.split('.')).collect();
    for variant in VARIANTS.split(' ') {
        ensure!(reached.contains(&variant), "no vector reaches {variant}");
    }
    let len = document.len();
    ensure!(len <= FILE_BYTES_MAX, "the vectors have {len} bytes");
    ensure!(
        std::fs::read_to_string(FILE)? == document,
        "{FILE} is out of date; run this test with EPOCHD_GOLDEN=rewrite"
    );
    Ok(())
}
