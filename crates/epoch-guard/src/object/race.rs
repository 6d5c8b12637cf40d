//! The probe's race: a write stalls before its last byte, and a rival with the same condition
//! overtakes it. A store that checks the condition only when the headers arrive accepts both.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{Extensions, StatusCode};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::bucket::Bucket;
use super::error::{ObjectError, ObjectResult};
use super::store::Versioned;
use super::transport::{Racer, Stall};

/// The bounds of the stalled write's head start. A store does not signal when it has checked the
/// condition, so the head start is as long as a whole write took.
const HEAD_START_MIN: Duration = Duration::from_millis(25);
const HEAD_START_MAX: Duration = Duration::from_secs(1);
/// A store may lock the key while it reads a body. So the stalled write waits for the rival's
/// answer only for a limited time: this factor times its head start.
const RIVAL_PATIENCE: u32 = 4;
/// The most rounds of a race that are run to get a result.
const ROUNDS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) enum RaceOutcome {
    BothAccepted,
    OneRefused,
    /// The store made the rival wait, or told a write to come back later.
    Queued,
    /// A request failed, so the round proves nothing. The request's retry comes after the race, and
    /// even a faulty store refuses it then.
    Disturbed(String),
}

/// Repeats `round` until it shows whether the store accepts both writes.
pub(super) async fn has_two_winners<F>(round: impl Fn() -> F) -> ObjectResult<bool>
where
    F: Future<Output = ObjectResult<RaceOutcome>>,
{
    let mut was_queued = false;
    let mut cause = String::new();
    for _ in 0..ROUNDS_MAX {
        match round().await? {
            RaceOutcome::BothAccepted => return Ok(true),
            RaceOutcome::OneRefused => return Ok(false),
            RaceOutcome::Queued if was_queued => return Ok(false),
            // Run another round, because the store may only have been slow for a moment.
            RaceOutcome::Queued => was_queued = true,
            RaceOutcome::Disturbed(failure) => cause = failure,
        }
    }
    Err(ObjectError::Unavailable(cause))
}

/// Races two writes that both replace `old`. `write_time` is how long an ordinary one took.
pub(super) async fn round(
    bucket: &Bucket,
    path: &str,
    old: Option<&Versioned>,
    write_time: Duration,
) -> ObjectResult<RaceOutcome> {
    let head_start = write_time.clamp(HEAD_START_MIN, HEAD_START_MAX);
    let stall = Arc::new(Stall::default());
    let late = Arc::new(Racer {
        stall: Some(Arc::clone(&stall)),
        first_answer: OnceLock::new(),
    });
    let rival = Arc::new(Racer::default());
    let write = |racer: &Arc<Racer>| {
        let mut extensions = Extensions::new();
        extensions.insert(Arc::clone(racer));
        // Use random content, because rewriting the same bytes would not change the object's ETag.
        let content = Uuid::new_v4().to_string();
        Box::pin(bucket.swap_with(path, old, content.into(), extensions))
    };
    let stalling = async {
        let won = write(&late).await;
        // Wake the rival, in case the write failed before it reached the stall.
        stall.reached.notify_one();
        won
    };
    let overtaking = async {
        if bucket.can_stall {
            stall.reached.notified().await;
            sleep(head_start).await;
        }
        let mut writing = write(&rival);
        let in_time = timeout(head_start * RIVAL_PATIENCE, &mut writing).await;
        stall.released.notify_one();
        match in_time {
            Ok(won) => won,
            Err(_elapsed) => writing.await,
        }
    };
    let (late_won, rival_won) = tokio::try_join!(stalling, overtaking)?;
    if late_won && rival_won {
        return Ok(RaceOutcome::BothAccepted);
    }
    for racer in [late, rival] {
        let failure = match racer.first_answer.get() {
            Some(Ok(StatusCode::TOO_MANY_REQUESTS)) => return Ok(RaceOutcome::Queued),
            Some(Ok(status))
                if status.is_server_error() || *status == StatusCode::REQUEST_TIMEOUT =>
            {
                status.to_string()
            }
            Some(Err(failure)) => failure.clone(),
            Some(Ok(_)) | None => continue,
        };
        let cause = format!(
            "{} keeps failing the probe's writes: {failure}",
            bucket.name
        );
        return Ok(RaceOutcome::Disturbed(cause));
    }
    Ok(match rival_won {
        true => RaceOutcome::OneRefused,
        false => RaceOutcome::Queued,
    })
}
