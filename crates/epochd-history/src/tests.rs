//! Leaves, keys and archives that the tests share.

mod archives;
mod leaves;
mod rivals;
mod rules;
mod series;
mod tree;

use epoch_core::{BundleKey, FirstTerms, Position, RootKey, SignedBundle, SigningKey};

use crate::*;

type Leaves = Vec<Leaf<'static>>;

/// Returns a scope's grant number `count` within the millisecond `time_ms`.
fn grant(scope: &str, time_ms: u64, count: u32) -> LoggedGrant<'static> {
    LoggedGrant {
        scope: scope.to_owned().into(),
        epoch: (time_ms << 10) + u64::from(count),
        holder: "h".into(),
        principal: "p".into(),
        metadata: "é\n".into(),
        position: Position {
            group: 0,
            term: 2,
            leader: 3,
            index: time_ms,
            offset: count,
        },
    }
}

fn begun(backup: Option<BackupEnd>) -> Leaf<'static> {
    Leaf::Begun { time_ms: 1, backup }
}

fn granted(time_ms: u64, grant: &LoggedGrant<'static>) -> Leaf<'static> {
    let grant = grant.clone();
    Leaf::Granted { time_ms, grant }
}

fn end(time_ms: u64, grant: &LoggedGrant<'static>, cause: Cause) -> EndedGrant<'static> {
    let grant = grant.clone();
    let by = "o".into();
    EndedGrant {
        time_ms,
        grant,
        cause,
        by,
    }
}

fn ended(time_ms: u64, grant: &LoggedGrant<'static>) -> Leaf<'static> {
    Leaf::Ended(end(time_ms, grant, Cause::Revoked))
}

/// Returns a valid log in which a scope is granted and its grant is ended, again and again.
fn log(scope: &str, size: usize) -> Leaves {
    let pair = |at| [granted, ended].map(|leaf| leaf(at, &grant(scope, at, 1)));
    let all = [begun(None)].into_iter().chain((1..).flat_map(pair));
    all.take(size).collect()
}

fn appended(leaves: &[Leaf<'_>]) -> (Edge, Vec<Block>) {
    let mut appender = Appender::default();
    leaves.iter().for_each(|leaf| appender.push(leaf));
    appender.finish()
}

fn key(secret: u8) -> SigningKey {
    SigningKey::from_seed(&[secret; 32]).unwrap()
}

/// Bundle keys made from `secrets`. The last digit of a key's secret is its node's id.
fn keys(secrets: &[u8]) -> Vec<BundleKey> {
    secrets
        .iter()
        .map(|secret| BundleKey {
            node: (secret % 10).into(),
            key: key(*secret).verifying_key().clone(),
            since_s: 0,
        })
        .collect::<Vec<_>>()
}

fn root(incarnation: u8) -> RootKey {
    let id = |last| format!("018f4d1c-0000-7000-8000-00000000000{last}");
    let cluster = id(0).parse().unwrap();
    let incarnation = id(incarnation).parse().unwrap();
    RootKey::from_seed(cluster, incarnation, &[100; 32]).unwrap()
}

/// Signs archives of any leaves, valid or not. Its bundles expired in 1970.
#[derive(Clone)]
struct Signers {
    origin: String,
    chain: Vec<SignedBundle>,
    secrets: Vec<u8>,
}

impl Signers {
    fn of(incarnation: u8) -> Self {
        let root = root(incarnation);
        let terms = FirstTerms {
            issued_at_s: 0,
            lifetime_s: 60,
            max_age_s: 1,
        };
        Self {
            origin: origin(root.pin().cluster, root.incarnation()),
            chain: vec![root.sign_first(terms, keys(&[1, 11, 2, 3])).unwrap()],
            secrets: vec![1, 2],
        }
    }

    fn with(&self, secrets: &[u8]) -> Self {
        Self {
            secrets: secrets.to_vec(),
            ..self.clone()
        }
    }

    fn head(&self, log: &[Leaf<'_>], first: usize) -> Head {
        let start = appended(&log[..first]).0;
        let end = appended(log).0;
        let origin = self.origin.clone();
        let size = end.size();
        let root = end.root();
        let checkpoint = Checkpoint { origin, size, root };
        let lines: String = self
            .secrets
            .iter()
            .map(|secret| {
                let signature = key(*secret).sign_bytes(checkpoint.to_string().as_bytes());
                checkpoint
                    .signature_line(key(*secret).verifying_key(), &signature)
                    .unwrap()
            })
            .collect();
        Head {
            format: ARCHIVE_FORMAT.to_owned(),
            origin: self.origin.clone(),
            first: start.size(),
            edge: start.hashes().iter().map(Hash::to_string).collect(),
            bundles: self.chain.iter().map(SignedBundle::to_text).collect(),
            checkpoint: format!("{checkpoint}\n{lines}"),
            witnessed: Vec::new(),
        }
    }

    fn archive(&self, log: &[Leaf<'_>], first: usize) -> String {
        let mut lines = vec![serde_json::to_string(&self.head(log, first)).unwrap()];
        lines.extend(
            log[first..]
                .iter()
                .map(|leaf| serde_json::to_string(leaf).unwrap()),
        );
        lines.join("\n") + "\n"
    }
}

fn archive(log: &[Leaf<'_>], first: usize) -> String {
    Signers::of(1).archive(log, first)
}

fn verify(archives: &[&str]) -> Result<Vec<AuditedLog>, String> {
    audit(&root(1).pin().into(), archives, |text| Ok(text.as_bytes()))
        .map_err(|(_, why)| why.to_string())
}

#[track_caller]
fn fails(archives: &[&str], part: &str) {
    let why = verify(archives).map(drop).unwrap_err();
    assert!(why.contains(part), "{why}");
}
