//! Makes pushes with plain git and a hand-made fence. Only the server's hook can refuse such
//! a push.

use std::time::UNIX_EPOCH;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use epoch_guard::conformance::Request;
use epoch_tests::command_line::{ProcessOutput, run};
use serde_json::{Value, json};
use uuid::Uuid;

use super::adapter::Epochctl;
use super::git::{LISTED_VERSIONS, ScopeRemote, commit};

const GUARD_REF: &str = "refs/x-epoch/guard";
const NO_CERTIFICATE: &str = "has no certificate";
const NOT_NEXT: &str = "does not add one version";
const WRONG_FENCE: &str = "does not follow from its certificate";
const OTHER_SCOPE: &str = "the certificate is for scope";

/// Spoils a valid push of the current holder. The second argument is a valid push to another scope.
type Spoil = fn(&mut HandMadePush<'_>, HandMadePush<'_>);

/// Each way around the hook: its name, part of the hook's refusal, and how it is made.
pub(super) const WAYS: &[(&str, &str, Spoil)] = &[
    ("a plain push", NO_CERTIFICATE, |push, _| {
        push.plain(format!("{}:{}", push.commit, push.remote.branch("plain")));
    }),
    ("a forced push", NO_CERTIFICATE, |push, _| {
        push.plain(format!("+{}:{}", push.commit, push.existing_branch));
    }),
    ("deleting a branch", NO_CERTIFICATE, |push, _| {
        push.plain(format!(":{}", push.existing_branch));
    }),
    ("deleting the fence", NO_CERTIFICATE, |push, _| {
        push.plain(format!(":{}", push.remote.fence_ref()));
    }),
    ("replacing the settings", NO_CERTIFICATE, |push, _| {
        push.plain(format!("+{}:{GUARD_REF}", push.commit));
    }),
    ("a non-atomic push", "is not atomic", |push, _| {
        push.is_atomic = false;
    }),
    ("no fence", NOT_NEXT, |push, _| {
        push.fence_ref = None;
    }),
    ("the notice as the fence", NOT_NEXT, |push, _| {
        push.fence_ref = Some(format!("{}-notice", push.remote.fence_ref()));
        (push.past, push.state["revision"]) = (Vec::new(), 1.into());
        push.state["intents"] = json!([]);
    }),
    ("a new fence history", NOT_NEXT, |push, _| {
        push.past.clear();
    }),
    ("a shortened history", NOT_NEXT, |push, _| {
        push.past.pop();
    }),
    ("a commit as the fence", NOT_NEXT, |push, _| {
        push.is_commit = true;
    }),
    ("a holder deletes the fence", NOT_NEXT, |push, _| {
        push.refspecs = push
            .fence_ref
            .take()
            .map(|name| format!(":{name}"))
            .into_iter()
            .collect::<Vec<_>>();
    }),
    ("a holder replaces settings", NOT_NEXT, |push, _| {
        push.refspecs.push(format!("+{}:{GUARD_REF}", push.commit));
    }),
    ("a holder deletes settings", NOT_NEXT, |push, _| {
        push.refspecs.push(format!(":{GUARD_REF}"));
    }),
    ("a lower fence", WRONG_FENCE, |push, _| {
        push.state["fence"]["epoch"] = 41.into();
    }),
    ("forgotten intents", WRONG_FENCE, |push, _| {
        push.state["intents"] = json!([]);
    }),
    ("a fence without dates", "0.2.0 or later", |push, _| {
        push.dates.clear();
    }),
    ("another scope's certificate", OTHER_SCOPE, |push, other| {
        push.certificate = other.certificate;
    }),
    ("a push of another scope", OTHER_SCOPE, |push, other| {
        (push.certificate, push.fence_ref) = (other.certificate, other.fence_ref);
        (push.past, push.state, push.subject) = (other.past, other.state, other.subject);
        push.dates = other.dates;
    }),
    ("a barrier of another scope", NOT_NEXT, |push, other| {
        (push.certificate, push.refspecs) = (other.certificate, Vec::new());
    }),
];

pub(super) struct HandMadePush<'a> {
    epochctl: &'a Epochctl,
    remote: ScopeRemote,
    /// A commit that no branch has.
    commit: String,
    existing_branch: String,
    certificate: Option<String>,
    is_atomic: bool,
    refspecs: Vec<String>,
    /// The ref to which the fence is pushed. The remaining fields are that fence's content.
    fence_ref: Option<String>,
    is_commit: bool,
    /// The ids of the earlier versions, the newest first.
    past: Vec<String>,
    subject: String,
    /// The line with the time of the decision, and the dates of the intents.
    dates: String,
    state: Value,
}

fn unverified_claims(certificate: &str) -> Option<Value> {
    let payload = certificate.split('.').nth(1)?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

impl<'a> HandMadePush<'a> {
    /// Builds the push that a correct client would send for this write or barrier, assuming that
    /// the request's certificate is admitted.
    pub(super) async fn new(
        epochctl: &'a Epochctl,
        remote: ScopeRemote,
        request: &Request,
    ) -> Result<Self> {
        let commit = commit(remote.server.bare(), "by hand");
        let (mut past, mut branches, commit) =
            tokio::try_join!(remote.versions(), remote.branches(), commit)?;
        past.truncate(LISTED_VERSIONS);
        let latest = remote.contents(&past[..past.len().min(1)]).await?.pop();
        let before = latest.map_or(json!({"revision": 0, "intents": []}), |it| {
            it["state"].clone()
        });
        let message = match past.first() {
            Some(id) => remote.server.bare().git(["cat-file", "-p", id]).await?,
            None => String::new(),
        };
        let dates = message.lines().find_map(|line| line.strip_prefix("dates "));
        let mut dates: Value = serde_json::from_str(dates.unwrap_or("[0, {}]"))?;
        dates[0] = UNIX_EPOCH.elapsed()?.as_secs().into();
        // A command-line argument cannot contain a NUL.
        let certificate = request.certificate.as_ref().map(|it| it.replace('\0', " "));
        let claims = certificate
            .as_deref()
            .and_then(unverified_claims)
            .unwrap_or_default();
        let fence = &claims["fence"];
        let position = ["group", "term", "leader", "index", "offset"];
        let writes = request.write.is_some();
        let state = json!({
            "format": 3,
            "scope": remote.scope,
            "cluster": claims["iss"].as_str().and_then(|it| it.rsplit([':', '/']).next()),
            "fence": {
                "incarnation": fence["incarnation"],
                "epoch": fence["epoch"],
                "position": Value::from_iter(position.map(|part| (part, fence[part].clone()))),
                "holder": claims["sub"],
                "grant": fence["grant"],
            },
            "revision": before["revision"].as_u64().context("no revision")? + u64::from(writes),
            "intents": before["intents"],
        });
        let refspec = writes.then(|| format!("{commit}:{}", remote.branch("by-hand")));
        Ok(Self {
            epochctl,
            commit,
            existing_branch: branches.pop().unwrap_or_default().0,
            certificate,
            is_atomic: true,
            refspecs: refspec.into_iter().collect(),
            fence_ref: Some(remote.fence_ref()),
            is_commit: false,
            past,
            subject: format!("epoch {}, by hand", fence["epoch"]),
            dates: format!("dates {dates}\n"),
            state,
            remote,
        })
    }

    fn plain(&mut self, refspec: String) {
        (self.certificate, self.fence_ref) = (None, None);
        (self.is_atomic, self.refspecs) = (false, vec![refspec]);
    }

    /// Pushes from the server's repository to its own URL, which saves a clone.
    pub(super) async fn send(&self) -> Result<ProcessOutput> {
        let server = &self.remote.server;
        let mut push = server.bare().command("push");
        push.envs(self.epochctl.planted());
        push.args(self.is_atomic.then_some("--atomic"));
        if let Some(certificate) = &self.certificate {
            push.args(["-o", &format!("epoch-certificate={certificate}")]);
            push.args(["-o", &format!("epoch-bundle={}", self.epochctl.bundle()?)]);
        }
        push.arg(server.url()).args(&self.refspecs);
        if let Some(name) = &self.fence_ref {
            let json = json!({"state": self.state, "refs": self.refspecs, "id": Uuid::new_v4()});
            let past = self.past.iter().map(|id| format!("after {id} -\n"));
            let past: String = past.collect();
            let message = format!("{}\n\n{past}{}{json}", self.subject, self.dates);
            let id = match self.is_commit {
                true => commit(server.bare(), &message).await?,
                false => server.bare().tag(&message).await?,
            };
            push.arg(format!("+{id}:{name}"));
        }
        run(&mut push).await
    }

    /// Checks that the hook refuses the push, with these words in its message.
    pub(super) async fn is_refused(&self, words: &str) -> Result<()> {
        let output = self.send().await?;
        ensure!(output.code != Some(0), "the server accepted: {output:?}");
        output.exits(1, &["remote: epoch guard", words])
    }
}
