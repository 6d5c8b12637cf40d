//! Clients write through handovers, while two gateways on one PostgreSQL ledger are killed.
//!
//! The checker compares what the upstream recorded with what the clients and an operator saw.
//! `EPOCHD_LONG=1` gives the full size.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_tests::cluster::text;
use epoch_tests::grants::JsonGrant;
use epoch_tests::setting::setting;
use epoch_tests::{seed, wait};
use futures::future::try_join_all;
use rand::RngExt as _;
use reqwest::{Client, RequestBuilder};
use tokio::sync::watch;

use super::answer::{Answer, Call as _};
use super::process::{Gateway, http};
use super::site::Site;

const CLIENTS: usize = 32;
const SCOPES: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const OPERATOR_PAUSE: Duration = Duration::from_millis(250);

const OVERTAKEN: &str = "a lower epoch after a higher one";
const REPEATED: &str = "an intent twice";

#[derive(Debug, Clone, Copy)]
struct Size {
    writes: usize,
    handovers: usize,
    kills: usize,
}

const SMALL: Size = Size {
    writes: 300,
    handovers: 4,
    kills: 1,
};
const FULL: Size = Size {
    writes: 10_000,
    handovers: 50,
    kills: 20,
};

struct Load<'a> {
    site: &'a Site,
    size: Size,
    http: Client,
    urls: [String; 2],
    /// The current grant of each scope.
    grants: RefCell<Vec<JsonGrant>>,
    started: Cell<usize>,
    /// How many writes may start. This spreads the faults over the run.
    allowed: watch::Sender<usize>,
    /// The answer that completed each intent.
    answers: RefCell<BTreeMap<String, Answer>>,
    /// How often each kind of failure made a client retry.
    retries: RefCell<BTreeMap<String, usize>>,
    /// The calls that were listed as in doubt, and whether the upstream had acted.
    doubts: RefCell<BTreeMap<String, bool>>,
}

impl Load<'_> {
    fn request(&self, gateway: usize, grant: &JsonGrant, intent: &str) -> RequestBuilder {
        self.http
            .post(format!("{}{}", self.urls[gateway], grant.scope))
            .header("epoch-certificate", &grant.certificate)
            .header("idempotency-key", intent)
            .header("x-epoch", grant.epoch)
            .body(intent.to_owned())
    }

    /// One client, which retries each write until it is done. Half of the clients keep using an
    /// ended grant until it is refused.
    async fn client(&self, client: usize) -> Result<()> {
        let mut rng = seed::rng(client.try_into()?)?;
        let current = || self.grants.borrow()[client % SCOPES].clone();
        let mut grant = current();
        while self.started.get() < self.size.writes {
            let number = self.started.replace(self.started.get() + 1);
            self.allowed
                .subscribe()
                .wait_for(|allowed| number < *allowed)
                .await?;
            let intent = number.to_string();
            let answer = loop {
                if client < CLIENTS / 2 {
                    grant = current();
                }
                let request = self.request(rng.random_range(0..2), &grant, &intent);
                let request = request.header("x-delay-ms", rng.random_range(0..20));
                let failure = match request.answer().await {
                    Ok(answer) if answer.status / 100 == 2 => break answer,
                    Ok(answer) => answer.reason().unwrap_or(&answer.text).to_owned(),
                    Err(_killed) => "no answer".to_owned(),
                };
                match &*failure {
                    "EPOCH_SUPERSEDED" => grant = current(),
                    "CALL_IN_FLIGHT" | "CALL_IN_DOUBT" | "NOT_FORWARDED" | "no answer" => {
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                    _ => bail!("intent {intent} got {failure}"),
                }
                *self.retries.borrow_mut().entry(failure).or_default() += 1;
            };
            self.answers.borrow_mut().insert(intent, answer);
        }
        Ok(())
    }

    async fn faults(&self, gateways: &mut [Gateway; 2]) -> Result<()> {
        let Size {
            writes,
            handovers,
            kills,
        } = self.size;
        let spread =
            |count, is_kill| (1..=count).map(move |n| (writes * n / (count + 1), n, is_kill));
        let faults: BTreeSet<_> = spread(handovers, false)
            .chain(spread(kills, true))
            .collect();
        for (at, n, is_kill) in faults {
            self.allowed.send_replace(at + writes / handovers);
            epoch_tests::eventually!(self.started.get() >= at);
            if is_kill {
                // Hold a call open first, so that each kill leaves at least one effect whose
                // outcome nobody knows.
                let grant = self.site.grant(&format!("kill/{n}")).await?;
                self.request(n % 2, &grant, &grant.scope)
                    .header("x-hold", 1)
                    .start();
                let _held = self.site.upstream.held(&grant.scope).await?;
                gateways[n % 2].restart().await?;
            } else {
                let old = self.grants.borrow()[n % SCOPES].clone();
                let new = self.site.successor(&old).await?;
                self.grants.borrow_mut()[n % SCOPES] = new;
            }
        }
        self.allowed.send_replace(writes);
        Ok(())
    }

    /// Acts as the operator: looks up each call in doubt at the upstream, and resolves it. Returns
    /// whether any call was open.
    async fn operate(&self) -> Result<bool> {
        self.check_effects()?;
        let calls = self.site.list("doubts --all").await?;
        let effects = self.site.upstream.requests();
        for call in calls.iter().filter(|call| call["state"] == "in_doubt") {
            let id = text(call, "id")?;
            let has_acted = effects
                .iter()
                .rev()
                .any(|it| it.header("epoch-call") == Some(id));
            self.doubts.borrow_mut().insert(id.to_owned(), has_acted);
            let verdict = if has_acted { "--done" } else { "--not-done" };
            let output = self.site.resolve(id, verdict).await?;
            // Accept "not in doubt" too, because a gateway may have resolved the call in the
            // meantime.
            output
                .exits(0, &[])
                .or_else(|_| output.exits(1, &["not in doubt"]))?;
        }
        Ok(calls.iter().any(|call| call["resolved_by"].is_null()))
    }

    fn check_effects(&self) -> Result<()> {
        let (mut fences, mut intents) = (BTreeMap::new(), BTreeSet::new());
        for effect in &self.site.upstream.requests() {
            let epoch: u64 = effect.header("x-epoch").context("no epoch")?.parse()?;
            let before = fences.insert(effect.target(), epoch);
            ensure!(
                before <= Some(epoch),
                "{OVERTAKEN}: {before:?}, then {effect:?}"
            );
            ensure!(intents.insert(&effect.body), "{REPEATED}: {effect:?}");
        }
        Ok(())
    }

    /// Checks for each effect that the upstream's answer has reached a client, or that the call was
    /// listed as in doubt.
    fn check_outcomes(&self) -> Result<()> {
        let (effects, answers) = (self.site.upstream.requests(), self.answers.borrow());
        for (number, effect) in effects.iter().enumerate() {
            let is_known = answers
                .get(&effect.body)
                .is_some_and(|it| it.text == number.to_string());
            let call = effect.header("epoch-call").context("no call")?;
            ensure!(
                is_known || self.doubts.borrow().contains_key(call),
                "never in doubt: {effect:?}"
            );
        }
        let expected = self.size.writes + self.size.kills;
        ensure!(
            effects.len() == expected,
            "{} effects of {expected} writes",
            effects.len()
        );
        Ok(())
    }
}

/// Returns the figures, or the first violation.
async fn run(site: &Site, size: Size, bug: Option<&str>) -> Result<String> {
    let start = async || {
        let mut command = site.configured("scope = '{path}'")?;
        command.envs(bug.map(|bug| ("EPOCHD_PLANT", bug)));
        site.ready(command).await
    };
    let mut gateways = [start().await?, start().await?];
    let grants = (0..SCOPES).map(async |n| site.grant(&format!("load/{n}")).await);
    let load = Load {
        site,
        size,
        http: http().build()?,
        urls: gateways.each_ref().map(|gateway| gateway.url("")),
        grants: try_join_all(grants).await?.into(),
        started: Cell::default(),
        allowed: watch::Sender::default(),
        answers: RefCell::default(),
        retries: RefCell::default(),
        doubts: RefCell::default(),
    };
    let is_writing = Cell::new(true);
    let faults = async {
        load.faults(&mut gateways).await?;
        wait::until("all writes are done", async || {
            ensure!(
                load.answers.borrow().len() == size.writes,
                "{:?}",
                load.retries
            );
            is_writing.set(false);
            Ok(())
        })
        .await
    };
    let operator = async {
        while is_writing.get() | load.operate().await? {
            tokio::time::sleep(OPERATOR_PAUSE).await;
        }
        Ok(())
    };
    tokio::try_join!(
        try_join_all((0..CLIENTS).map(|n| load.client(n))),
        faults,
        operator
    )?;
    load.check_effects()?;
    load.check_outcomes()?;
    let (doubts, retries) = (load.doubts.take(), load.retries.take());
    let (acted, doubts) = (doubts.values().filter(|it| **it).count(), doubts.len());
    Ok(format!(
        "{size:?}, {CLIENTS} clients: {doubts} calls in doubt, {acted} of them done; retries: {retries:?}"
    ))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn no_write_is_late_repeated_or_forgotten_through_handovers_and_kills() -> Result<()> {
    let size = if setting("EPOCHD_LONG", 0)? == 0 {
        SMALL
    } else {
        FULL
    };
    let mut site = Site::postgres().await?;
    println!("{}", run(&site, size, None).await?);
    site.unharmed()
}

async fn fails(mut site: Site, bug: Option<&str>, violations: &[&str]) -> Result<()> {
    let found = format!(
        "{:#}",
        run(&site, FULL, bug)
            .await
            .err()
            .context("the run has passed")?
    );
    ensure!(violations.iter().any(|it| found.starts_with(it)), found);
    println!("within {} effects: {found}", site.upstream.requests().len());
    site.unharmed()
}

/// SQL that plants a bug: for a certificate that it has verified before, the guard compares the
/// epoch with the fence without locking the fence. To expose the bug, the SQL also delays one call
/// at a time in each scope before recording it. With the lock held, that delay would be harmless.
const COMPARE_OUTSIDE_THE_LOCK: &str = "DO $plant$
    DECLARE
        source text := pg_get_functiondef('epoch_guard.try_begin_call'::regproc)
            || ';' || pg_get_functiondef('epoch_guard.decide_call'::regproc);
        change text[];
    BEGIN
        FOREACH change SLICE 1 IN ARRAY ARRAY[
            ['SELECT [^;]* epoch_guard.lock_fence[^;]*;',
                $$SELECT f AS fence, false AS raised INTO locked FROM epoch_guard.fence f
                WHERE f.scope = scope AND sha256(convert_to(certificate, 'UTF8')) = ANY (f.verified);
                IF NOT FOUND THEN \\& END IF;$$],
            ['INSERT INTO epoch_guard.call ',
                'PERFORM pg_sleep(1) WHERE pg_try_advisory_xact_lock(hashtext(fence.scope)); \\&']
        ] LOOP
            ASSERT source ~ change[1], 'the ledger lacks ' || change[1];
            source := regexp_replace(source, change[1], change[2]);
        END LOOP;
        EXECUTE source;
    END $plant$";

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn a_planted_forward_before_begin_fails_the_checker() -> Result<()> {
        fails(
            Site::postgres().await?,
            Some("forward-before-begin"),
            &[OVERTAKEN, REPEATED],
        )
        .await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn a_planted_loss_of_doubts_at_a_restart_fails_the_checker() -> Result<()> {
        fails(
            Site::postgres().await?,
            Some("doubt-forgotten"),
            &[OVERTAKEN, REPEATED],
        )
        .await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (postgres): run scripts/test long"]
    async fn a_planted_compare_outside_the_lock_fails_the_checker() -> Result<()> {
        let site = Site::postgres().await?;
        let postgres = site.postgres.as_ref().context("no PostgreSQL")?;
        postgres.sql("db", COMPARE_OUTSIDE_THE_LOCK).await?;
        fails(site, None, &[OVERTAKEN]).await
    }
}
