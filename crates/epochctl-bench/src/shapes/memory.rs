//! Measures how much a node's resident memory grows for each held scope, averaged over the three
//! nodes.

use anyhow::{Result, ensure};
use epochctl_drill::launcher::procfs;

use crate::figure::{Figure, Findings};
use crate::statistics::counted;
use crate::system::{Cluster, NODES, System};
use crate::{Settings, fill};

const SCOPES: u64 = 100_000;
/// How many scopes a quick run holds in the case where each scope has its own session. The number
/// is reduced because opening a session for each scope is slow.
const OWN_SESSIONS_QUICK: u64 = 20_000;

pub(super) async fn measure<S: System>(settings: &Settings) -> Result<Findings> {
    ensure!(
        settings.held_or(&[SCOPES]) != [0],
        "it is measured for each held scope, so --held needs a number above 0"
    );
    let mut findings = Findings::default();
    for (name, has_own) in [("own sessions", true), ("shared session", false)] {
        if has_own && settings.scorecard {
            continue;
        }
        let default = match has_own && settings.quick {
            true => OWN_SESSIONS_QUICK,
            false => SCOPES,
        };
        for count in settings.held_or(&[default]) {
            if count == 0 {
                let remark = "memory is measured for each held scope, so 0 scopes were left out";
                findings.remarks.push(remark.to_owned());
                continue;
            }
            let cluster = Cluster::<S>::start(settings).await?;
            let before = resident_bytes(&cluster)?;
            match has_own {
                true => fill::own_sessions(&cluster, count).await?,
                false => fill::shared_session(&cluster, count, &mut 0).await?,
            }
            tokio::time::sleep(settings.rest()).await;
            let bytes = (resident_bytes(&cluster)? - before) / count as f64;
            let case = format!("{name}, {}", counted(count, "scope"));
            findings.add(&case, [(Figure::MEMORY, bytes)]);
        }
    }
    Ok(findings)
}

fn resident_bytes<S: System>(cluster: &Cluster<S>) -> Result<f64> {
    let each = (0..NODES).map(|node| procfs::resident_bytes(cluster.nodes.pid(node)?));
    Ok(each.sum::<Result<u64>>()? as f64 / f64::from(NODES))
}
