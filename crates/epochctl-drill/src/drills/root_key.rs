//! The root key is replaced three times under load: as planned, after its loss, and after a thief
//! has used it. Then a backup from before all that is restored under the last key.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use epoch_client::v1;
use epoch_core::{Bundle, BundleKey, Pins, Reason, RootKey, SignedBundle, SigningKey};
use epoch_lab::{Event, RestoredBackup};
use epochd_enrolment::secrets::random;

use super::rollbacks::save;
use crate::caller::{HeldGrant, RecordedSession};
use crate::eventually;
use crate::launcher::wait;
use crate::listings;
use crate::own::OwnCluster;
use crate::resource::Resource;
use crate::run::Run;

/// The resources, a scope's holder, and the holder that it has replaced.
struct Site {
    database: Resource,
    gateway: Resource,
    late: (RecordedSession, HeldGrant),
    holder: (RecordedSession, HeldGrant),
}

impl Site {
    async fn open(run: &mut Run) -> Result<Self> {
        let database = Box::pin(Resource::postgres(run)).await?;
        let gateway = Box::pin(Resource::gateway(run)).await?;
        let scope = run.new_scope("report")?;
        let first = run.caller.open(10 * wait::BOUND).await?;
        let old = first.acquire(&scope, 1, None).await?;
        first.close().await?;
        let second = run.caller.open(10 * wait::BOUND).await?;
        let new = second.acquire(&scope, 1, None).await?;
        Ok(Self {
            database,
            gateway,
            late: (first, old),
            holder: (second, new),
        })
    }

    async fn write_twice(&mut self) -> Result<()> {
        let superseded = Some(Reason::EpochSuperseded);
        for resource in [&mut self.database, &mut self.gateway] {
            for ((session, grant), refusal) in [(&self.holder, None), (&self.late, superseded)] {
                resource.write_expecting(session, grant, refusal).await?;
            }
        }
        Ok(())
    }

    async fn expect_fenced(&mut self, run: &Run) -> Result<()> {
        let what = "both resources admit the holder, and refuse the late write";
        run.log.expect(what, self.write_twice().await)
    }
}

async fn chain(run: &Run) -> Result<Vec<SignedBundle>> {
    Ok(run.client().bundles(0).await?.0)
}

async fn newest(run: &Run) -> Result<Bundle> {
    let chain = chain(run).await?;
    Ok(chain.last().context("there is no bundle")?.bundle().clone())
}

/// Signs a bundle that lists only a thief's key, and outranks every bundle of the cluster.
fn forged(stolen: &RootKey, current: &Bundle) -> Result<[SignedBundle; 1]> {
    let mut terms = current.terms().clone();
    terms.sequence += 1_000;
    let keys = vec![BundleKey {
        node: 1,
        key: SigningKey::from_seed(&random()?)?.verifying_key().clone(),
        since_s: 0,
    }];
    let issued_at_s = terms.issued_at_s;
    let before = Bundle::new(terms, keys.clone())?;
    Ok([stolen.sign_replacement(&before, issued_at_s, keys)?])
}

/// Makes `new` the cluster's root key, and checks that `old` is of no use afterwards.
async fn replace(run: &Run, site: &mut Site, old: &RootKey, new: &RootKey) -> Result<()> {
    let current = newest(run).await?;
    let now_s = current
        .terms()
        .issued_at_s
        .max(epoch_os::clock::unix_ms() / 1_000);
    let signed = new.sign_replacement(&current, now_s, current.keys().to_vec())?;
    let bundle = signed.to_text();
    run.client()
        .put_bundle(v1::PutBundleRequest { bundle })
        .await?;
    let followed = async {
        let verifier = run.caller.trust.verifier();
        eventually!(
            verifier
                .trust()
                .is_some_and(|trust| *trust.pin() == new.pin())
        );
        eventually!(newest(run).await?.terms().pin() == new.pin());
        ensure!(
            site.database.import(&chain(run).await?).await?,
            "PostgreSQL refuses the chain"
        );
        Ok(())
    };
    run.log
        .expect("the guards go on to the new pin", followed.await)?;
    let refused = async {
        let forged = forged(old, &current)?;
        ensure!(
            !site.database.import(&forged).await?,
            "PostgreSQL accepts it"
        );
        let adopted = run.caller.trust.verifier().adopt(&forged);
        ensure!(adopted.is_err(), "a verifier accepts it");
        Ok(())
    };
    run.log
        .expect("a bundle that the old key signs is refused", refused.await)?;
    site.expect_fenced(run).await?;
    run.log.healed("the new root key is in use");
    run.calm().await
}

pub(super) async fn replaced(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let first = own.root_key()?;
    let make = || {
        anyhow::Ok(RootKey::from_seed(
            first.pin().cluster,
            first.incarnation(),
            &random()?,
        )?)
    };
    let [second, third, last] = [make()?, make()?, make()?];
    let mut later = [&second, &third, &last].into_iter().map(RootKey::pin);
    run.access.pin = later.try_fold(Pins::from(first.pin()), Pins::followed_by)?;
    run.finish_load().await?;
    run.move_to(own.endpoints()?).await?;
    run.start_load().await?;
    let mut site = Box::pin(Site::open(run)).await?;
    site.expect_fenced(run).await?;
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("backup");
    let saved = save(run, &backup).await?;

    run.log.fault("the root key is replaced as planned");
    replace(run, &mut site, &first, &second).await?;
    run.log.fault("the root key is lost, and is replaced");
    own.store_root_key(&last)?;
    replace(run, &mut site, &second, &third).await?;
    run.log
        .fault("a thief has the root key, and gives PostgreSQL a bundle");
    let taken = site
        .database
        .import(&forged(&third, &newest(run).await?)?)
        .await?;
    ensure!(
        taken,
        "PostgreSQL refuses a bundle that the root key has signed"
    );
    replace(run, &mut site, &third, &last).await?;
    site.holder.0.close().await?;
    Box::pin(restore(run, own, site, &backup, saved)).await
}

async fn restore(
    run: &mut Run,
    own: &mut OwnCluster,
    site: Site,
    backup: &Path,
    saved: RestoredBackup,
) -> Result<()> {
    run.finish_load().await?;
    // Record the nodes' history of grants first, because a restore begins a new history.
    listings::record(run, true).await?;
    run.log
        .fault("the cluster is lost; a backup of the first key's time is restored");
    own.kill_all()?;
    own.replace_by(own.restored_with(backup, 0, &["--replace-root=newer"])?)?;
    run.log.record(Event::Restored(saved));
    own.recover("the restored cluster serves").await?;
    run.move_to(own.endpoints()?).await?;
    run.start_load().await?;
    let Site {
        mut database,
        holder: (old_session, old),
        ..
    } = site;
    let fenced = async {
        ensure!(
            database.import(&chain(run).await?).await?,
            "it refuses the chain"
        );
        let session = run.caller.open(wait::BOUND).await?;
        let grant = session.acquire(&old.scope, 1, None).await?;
        database.write_expecting(&session, &grant, None).await?;
        let void = Some(Reason::IncarnationVoid);
        database.write_expecting(&old_session, &old, void).await?;
        session.close().await
    };
    let what = "PostgreSQL admits the restored cluster's holder, and refuses the earlier one";
    run.log.expect(what, fenced.await)
}
