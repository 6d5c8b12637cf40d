//! The server's `proc-receive` hook. It changes no branch itself.
//!
//! It checks that a push is atomic, and that it moves the fence ref as its certificate allows. Git
//! then runs its usual checks, and its transaction fails if the fence has moved meanwhile. No other
//! hook is told whether a push is atomic.

use std::io::{self, Write as _};
use std::process::ExitCode;

use epoch_core::{Certificate, Reason, Refusal, SignedBundle};
use epoch_guard::HAS_PLANTED_BUGS;
use epoch_guard::document::Action;
use epoch_guard::proc_receive::{Push, RefUpdate};
use epoch_lab::planted::Bug;

use super::fence::{FENCE_REFS, FenceEntry, fence_ref, notice_ref};
use super::program::Git;
use super::settings::{GUARD_REF, HookSettings};
use crate::exit::{CliError, CliResult};
use crate::output::{Printer, note};
use crate::times;
use crate::writer::VerifiedWriter;

const CERTIFICATE: &str = "epoch-certificate=";
const BUNDLE: &str = "epoch-bundle=";
const STATEMENT: &str = "epoch-statement=";
/// Begins the line with a refusal.
const REFUSED: &str = "epoch guard ";

/// What a pusher sends. It carries newer bundles, so the server never calls the cluster.
pub(super) fn push_options(
    writer: &VerifiedWriter,
    settings: &HookSettings,
) -> CliResult<Vec<String>> {
    let trust = settings.trust()?;
    let (pinned, own) = (trust.pin().cluster, writer.certificate.claims().cluster());
    if pinned != own {
        let message =
            format!("the server trusts cluster {pinned}, and the certificate is from {own}");
        return Err(
            CliError::refused(Reason::WrongCluster, message).with_next_step(
                "check the endpoints, or run `epochctl guard git --replace-pin` there",
            ),
        );
    }
    let known = trust.bundle().map(|it| it.rank());
    let newer = writer
        .chain
        .bundles
        .iter()
        .filter(|it| Some(it.bundle().rank()) > known);
    let mut options = vec![format!("{CERTIFICATE}{}", writer.token)];
    options.extend(newer.map(|it| format!("{BUNDLE}{}", it.to_text())));
    options.extend(
        writer
            .chain
            .statements
            .iter()
            .map(|it| format!("{STATEMENT}{it}")),
    );
    Ok(options)
}

/// The hook's refusal, in what `git push` has printed.
pub(super) fn refusal(stderr: &str) -> Option<CliError> {
    let line = stderr
        .split_once(&format!("remote: {REFUSED}error: "))?
        .1
        .lines()
        .next()?;
    let (message, reason) = line.rsplit_once(" [")?;
    let reason = Reason::parse(reason.split_once(']')?.0)?;
    Some(CliError::refused(reason, format!("the server refused: {message}")).with_next_step(""))
}

/// Runs the hook if this process is one. Every push waits for it, so it skips the general start-up.
pub(crate) fn main() -> Option<ExitCode> {
    std::env::args_os()
        .skip(1)
        .eq(["guard", "git-hook"])
        .then(|| {
            crate::signals::unblock();
            let code =
                run().map_or_else(|error| Printer::Table.error(&error), |()| ExitCode::SUCCESS);
            crate::stderr::flush();
            code
        })
}

fn run() -> CliResult {
    let broken = |error| {
        CliError::local(
            format!("cannot talk to git: {error}"),
            "only git runs this command",
        )
    };
    let push = Push::receive(&mut io::stdin(), &mut io::stdout()).map_err(broken)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let refusal = runtime.map_err(broken)?.block_on(check(&push)).err();
    if let Some(error) = &refusal {
        // Before the answer, after which git stops listening.
        drop(writeln!(
            io::stderr(),
            "{REFUSED}{}",
            Printer::Table.error_text(error)
        ));
    }
    push.answer(&mut io::stdout(), refusal.map(|it| it.reason))
        .map_err(broken)
}

async fn check(push: &Push) -> CliResult {
    let is_fence = |update: &&RefUpdate| format!("{}/", update.name).starts_with(FENCE_REFS);
    let (fences, others): (Vec<_>, Vec<_>) = push.updates.iter().partition(is_fence);
    let (old, new) = fences
        .first()
        .map_or((None, None), |it| (it.old.as_deref(), it.new.as_deref()));
    let [guard, before, after] = read_commits([Some(GUARD_REF), old, new]).await?;
    let guard = guard.ok_or_else(|| {
        CliError::local(
            format!("{GUARD_REF} is missing"),
            "run `epochctl guard git` on the server",
        )
    })?;
    let settings = HookSettings::parse(&guard.message)?;
    let mut protected = Vec::new();
    for update in others {
        protected.extend(
            settings
                .scope_of(&update.name)?
                .map(|scope| (update, scope)),
        );
    }
    let what = match (protected.first(), fences.first()) {
        (Some((update, scope)), _) => format!("{} belongs to the scope {scope:?}", update.name),
        (None, Some(update)) => format!("{} belongs to the guard", update.name),
        (None, None) => return Ok(()),
    };
    let unfenced = |fault| {
        CliError::invalid(format!("{what}, and this push {fault}"))
            .with_next_step("only the scope's holder may push, with `epochctl git push`")
    };
    let token = push
        .option(CERTIFICATE)
        .next()
        .ok_or_else(|| unfenced("has no certificate"))?;
    let certificate = verify(push, token, settings, &guard.id).await?;
    let scope = certificate.scope();
    if let Some((_, resource)) = protected.iter().find(|(_, it)| it != scope) {
        return Err(Refusal::ScopeDiffers {
            resource: resource.clone(),
            certificate: scope.clone(),
        }
        .into());
    }
    if !(push.is_atomic || HAS_PLANTED_BUGS && Bug::HookWithoutAtomic.is_planted()) {
        return Err(unfenced("is not atomic"));
    }
    let is_only = |name: String| matches!(fences[..], [only] if only.name == name);
    let is_own = is_only(fence_ref(scope)) || protected.is_empty() && is_only(notice_ref(scope));
    let after = after
        .filter(|it| is_own && it.parents == old.as_slice() && before.is_some() == old.is_some());
    let after = after.ok_or_else(|| unfenced("does not add one commit to that scope's fence"))?;

    let current = before.map_or(Ok(None), |it| FenceEntry::state(scope, &it.message))?;
    let entry = FenceEntry::parse(scope, &after.message)?;
    let is_fence_only = protected.is_empty() && entry.refs.is_empty();
    let retracted = current.as_ref().and_then(|it| it.retracted(&certificate));
    let is_retraction = is_fence_only && retracted.as_ref() == Some(&entry.state);
    let action = match is_fence_only {
        // The pin has said which cluster counts.
        true => Action::Barrier {
            replace_cluster: true,
        },
        false => Action::Write {
            intent: entry.state.latest_intent(),
            expected_revision: None,
        },
    };
    let decided = action.decide(scope, current.as_ref(), &certificate);
    let is_expected = !decided.answer?.replayed
        && decided.writes != entry.refs.is_empty()
        && decided.next.as_ref() == Some(&entry.state);
    // The rest of the subject depends on the pusher's version.
    let is_honest = after
        .message
        .starts_with(&format!("epoch {},", certificate.epoch()));
    match (is_expected || is_retraction) && is_honest {
        true => Ok(()),
        false => Err(unfenced(
            "has a fence commit that does not follow from its certificate, or comes from an \
             outdated epochctl",
        )),
    }
}

/// Adopts the pusher's bundles if they lead from the pin, and verifies its certificate.
async fn verify(
    push: &Push,
    token: &str,
    mut settings: HookSettings,
    tip: &str,
) -> CliResult<Certificate> {
    let (known, now_ms) = (settings.trust()?, times::now_ms());
    let mut trust = known.clone();
    let bundles = Vec::from_iter(push.option(BUNDLE).flat_map(SignedBundle::parse));
    if !bundles.is_empty()
        && let Err(error) = trust.adopt(&bundles)
    {
        note(format!("the pusher's trust bundles are ignored: {error}"));
    }
    for statement in push.option(STATEMENT) {
        drop(trust.adopt_statement(statement, now_ms));
    }
    if trust != known {
        settings.trust = trust.to_json();
        // If another push is faster, the next one brings what is still missing.
        if let Err(error) = settings.store(&Git::default(), Some(tip)).await {
            note(format!(
                "the newer trust bundle was not stored: {}",
                error.message
            ));
        }
    }
    Ok(settings
        .verifier(trust)
        .verify(token, now_ms)
        .map_err(Refusal::from)?)
}

struct ReadCommit {
    id: String,
    parents: Vec<String>,
    message: String,
}

/// Reads them with one process. Anything that is no commit is `None`.
async fn read_commits<const N: usize>(
    names: [Option<&str>; N],
) -> CliResult<[Option<ReadCommit>; N]> {
    // Each answer begins with a mark that no pusher can put into a commit.
    let mark = uuid::Uuid::new_v4().to_string();
    let asked = names
        .iter()
        .enumerate()
        .filter_map(|(index, name)| Some(format!("{} {index}\n", (*name)?)));
    let format = format!("--batch={mark}%(rest) %(objecttype) %(objectname)");
    let found = Git::default()
        .text(&["cat-file", &format], &String::from_iter(asked))
        .await?;
    Ok(std::array::from_fn(|index| {
        let commit = found
            .split_once(&format!("{mark}{index} commit "))?
            .1
            .split(&mark)
            .next()?;
        let (headers, message) = commit.split_once("\n\n")?;
        // After the id and the tree. Git ignores a parent that stands anywhere else.
        let parents = headers
            .lines()
            .skip(2)
            .map_while(|it| it.strip_prefix("parent "));
        Some(ReadCommit {
            id: headers.lines().next()?.to_owned(),
            parents: parents.map(str::to_owned).collect(),
            message: message.to_owned(),
        })
    }))
}
