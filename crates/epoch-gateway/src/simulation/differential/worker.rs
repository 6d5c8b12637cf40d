//! Runs the workers of one job. Each worker begins at the job's first action, and every worker but
//! the last is replaced partway.

use epoch_core::Task;
use fastrand::Rng;

use super::gateway::{Call, Gateway, Told};
use super::job::{Action, Behaviour, Naming};
use super::upstream::{Request, Served, Upstream};
use crate::simulation::issuer;

/// The most tries of one action. An API that has kept an error under the caller's own key returns
/// it forever.
const TRIES_MAX: usize = 40;

#[derive(Debug)]
pub(super) enum Event {
    Call(Made),
    /// An operator has resolved the doubt of the action at this place.
    Resolved(usize),
    Reopened(usize),
    Handover,
}

/// One call, made through the gateway and directly.
#[derive(Debug)]
pub(super) struct Made {
    /// The action's place in the job.
    pub(super) place: usize,
    pub(super) has_mistake: bool,
    pub(super) told: Told,
    /// What has reached the upstream behind the gateway.
    pub(super) served: Vec<Served>,
    pub(super) served_directly: Served,
}

struct Worker<'a> {
    gateway: &'a Gateway,
    name: &'a str,
    job: &'a [Action],
    rng: &'a mut Rng,
    direct: Upstream,
    history: Vec<Event>,
    epoch: u64,
    /// How many calls remain until the next handover.
    calls_left: usize,
}

pub(super) async fn run(
    gateway: &Gateway,
    name: &str,
    job: &[Action],
    handovers: usize,
    rng: &mut Rng,
) -> Vec<Event> {
    let mut worker = Worker {
        gateway,
        name,
        job,
        rng,
        direct: Upstream::default(),
        history: Vec::new(),
        epoch: 1,
        calls_left: 0,
    };
    for _ in 0..handovers {
        worker.calls_left = worker.rng.usize(1..3 * job.len());
        worker.work().await;
        worker.history.push(Event::Handover);
        worker.epoch += 1;
    }
    worker.calls_left = usize::MAX;
    worker.work().await;
    worker.history
}

impl Worker<'_> {
    async fn work(&mut self) {
        for (place, action) in self.job.iter().enumerate() {
            if action.mistake.is_some() {
                for _ in 0..self.rng.usize(1..3) {
                    self.call(place, true).await;
                }
            }
            if !action.is_given_up {
                self.repeat_until_done(place).await;
            }
        }
    }

    async fn repeat_until_done(&mut self, place: usize) {
        for _ in 0..TRIES_MAX {
            match self.call(place, false).await {
                // The answer may be lost on its way to the worker.
                Some(Told::Success | Told::Replay) if self.rng.usize(..5) == 0 => {}
                Some(Told::Success | Told::Replay | Told::Reused) | None => return,
                Some(Told::Error) => {}
                Some(Told::FailedBefore) => self.reopen(place).await,
                Some(Told::InDoubt) => self.resolve(place).await,
            }
            if self.is_stuck(place) {
                return;
            }
        }
    }

    /// Whether an API has replayed an answer that it stored under the caller's own idempotency key.
    fn is_stuck(&self, place: usize) -> bool {
        let action = self.job[place];
        let Some(Event::Call(Made { served, .. })) = self.history.last() else {
            return false;
        };
        let is_kept_error = |served: &Served| matches!(served.behaviour, Behaviour::Fails { code, .. } if code != 429);
        action.can_be_stuck() && served.iter().any(is_kept_error)
    }

    async fn reopen(&mut self, place: usize) {
        let named = format!("step {}", self.job[place].step);
        let intent = self.intent(place).unwrap_or(named);
        if self.gateway.reopen(&self.scope(place), &intent).await {
            self.history.push(Event::Reopened(place));
        }
    }

    /// Resolves a doubt as an operator would. The worker may try once more before that.
    async fn resolve(&mut self, place: usize) {
        let lost = Behaviour::IsLost { has_acted: true };
        let has_acted = matches!(self.history.last(),
            Some(Event::Call(made)) if made.served.iter().any(|served| served.behaviour == lost));
        if self.rng.bool() {
            self.call(place, false).await;
        }
        self.gateway.resolve(has_acted).await;
        self.history.push(Event::Resolved(place));
    }

    fn scope(&self, place: usize) -> String {
        format!("jobs/{}/{}", self.name, self.job[place].scope)
    }

    fn content(&self, place: usize, has_mistake: bool) -> String {
        match has_mistake {
            true => format!("wrong-{place}"),
            false => self.job[place].value.to_string(),
        }
    }

    /// The intent id that the worker or its library sends.
    fn intent(&self, place: usize) -> Option<String> {
        let action = self.job[place];
        let (task, step) = match action.naming {
            Naming::Route => return None,
            Naming::Key => return Some(format!("{}-{place}", self.name)),
            Naming::TaskIntent => (self.name.to_owned(), format!("step-{}", action.step)),
            Naming::Step => (format!("{}/{}", self.name, action.step), String::new()),
        };
        Some(Task::parse(&task).unwrap().intent(&step).unwrap().into())
    }

    /// Makes one call. Returns `None` once the worker is replaced.
    async fn call(&mut self, place: usize, has_mistake: bool) -> Option<Told> {
        self.calls_left = self.calls_left.checked_sub(1)?;
        let action = &self.job[place];
        let mistake = action.mistake.filter(|_| has_mistake);
        let request = Request {
            api: action.api,
            content: self.content(place, has_mistake),
            behaviour: mistake.unwrap_or_else(|| Behaviour::draw(self.rng, action.api)),
        };
        let intent = self.intent(place);
        let call = Call {
            action,
            request: &request,
            intent: intent.as_deref(),
            certificate: &issuer::certificate(&self.scope(place), self.epoch),
        };
        let told = self.gateway.call(&call).await;

        // Without epochd, the only idempotency keys are those that the job chooses itself.
        let own_key = intent.as_deref().filter(|_| action.naming == Naming::Key);
        let served = std::mem::take(&mut self.gateway.upstream.lock().served);
        // If the gateway has withheld the call, its upstream has not seen the call's key. So make
        // the direct call on a copy of the second upstream, which then does not remember the key
        // either. The judge decides whether withholding the call was right.
        let mut forgetful = served.is_empty().then(|| self.direct.clone());
        let direct = forgetful.as_mut().unwrap_or(&mut self.direct);
        direct.serve(&request, own_key);
        let served_directly = direct.served.pop().unwrap();
        self.history.push(Event::Call(Made {
            place,
            has_mistake,
            told,
            served,
            served_directly,
        }));
        Some(told)
    }
}
