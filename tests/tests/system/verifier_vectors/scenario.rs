//! Gives input to one verifier, and records each answer.

use std::fmt::Debug;

use epoch_core::{Pins, Reason, SignedBundle, Trust, Verifier};
use serde_json::{Value, json};

use super::texts::{self, NOW_MS, ROOT, SCOPE};

pub(super) struct Scenario {
    head: Value,
    steps: Vec<Value>,
    /// `None` if the pins were refused.
    verifier: Option<Verifier>,
}

impl Scenario {
    pub(super) fn new(name: &str, pins: &str, audience: Option<&str>, signatures: usize) -> Self {
        let mut head =
            json!({"name": name, "pins": pins, "audience": audience, "signatures": signatures});
        let parsed = pins.parse::<Pins>();
        if let Err(error) = &parsed {
            head["error"] = variants(error).into();
        }
        let verifier = parsed.ok().map(|pins| {
            let verifier = Verifier::pinned(Trust::new(pins)).with_signatures(signatures);
            match audience {
                Some(audience) => verifier.with_audience(audience),
                None => verifier,
            }
        });
        Self {
            head,
            steps: Vec::new(),
            verifier,
        }
    }

    /// A verifier with the usual pin and settings, and no bundle.
    pub(super) fn pinned(name: &str) -> Self {
        Self::new(name, &texts::pin(ROOT), None, 1)
    }

    /// Adopts the first bundle, in which nodes 1 to 3 have keys 1 to 3.
    pub(super) fn with_first_bundle(mut self) -> Self {
        self.chain("the first bundle", &[&texts::first_bundle()]);
        self
    }

    pub(super) fn chain(&mut self, name: &str, chain: &[&str]) {
        let parsed: Result<Vec<_>, _> = chain.iter().copied().map(SignedBundle::parse).collect();
        let outcome = match parsed {
            Ok(bundles) => adoption(self.verifier().adopt(&bundles)),
            Err(error) => adoption(Err(error)),
        };
        self.record(json!({"name": name, "chain": chain}), outcome);
    }

    pub(super) fn statement(&mut self, name: &str, text: &str) {
        let outcome = adoption(self.verifier().adopt_statement(text, NOW_MS));
        self.record(json!({"name": name, "statement": text}), outcome);
    }

    pub(super) fn token(&mut self, name: &str, token: &str) {
        self.token_for(name, token, SCOPE, NOW_MS);
    }

    pub(super) fn token_for(&mut self, name: &str, token: &str, scope: &str, now_ms: u64) {
        let outcome = match self.verifier().verify(token, now_ms) {
            Ok(certificate) if certificate.scope().as_str() == scope => json!({"accepted": {
                "scope": scope,
                "holder": certificate.claims().holder(),
                "incarnation": certificate.incarnation(),
                "epoch": certificate.epoch(),
            }}),
            Ok(_) => refusal("ScopeDiffers", Reason::CertificateInvalid),
            Err(error) if error.is_undecided() => refusal(&variants(&error), Reason::NotForwarded),
            Err(error) => refusal(&variants(&error), error.reason()),
        };
        let mut step = json!({"name": name, "token": token});
        if scope != SCOPE {
            step["scope"] = scope.into();
        }
        if now_ms != NOW_MS {
            step["now_ms"] = now_ms.into();
        }
        self.record(step, outcome);
    }

    pub(super) fn errors(&self) -> impl Iterator<Item = &str> {
        let records = self.steps.iter().chain([&self.head]);
        records.filter_map(|record| record["error"].as_str())
    }

    /// The scenario as JSON, with one line for each step.
    pub(super) fn to_json(&self) -> String {
        let head = self.head.to_string();
        let steps: Vec<_> = self.steps.iter().map(|step| format!("\n {step}")).collect();
        let head = head.strip_suffix('}').unwrap();
        format!("{head},\"steps\":[{}]}}", steps.join(","))
    }

    fn verifier(&mut self) -> &mut Verifier {
        self.verifier.as_mut().unwrap()
    }

    fn record(&mut self, mut step: Value, mut outcome: Value) {
        let members = step.as_object_mut().unwrap();
        members.append(outcome.as_object_mut().unwrap());
        self.steps.push(step);
    }
}

fn adoption(result: Result<bool, impl Debug>) -> Value {
    match result {
        Ok(adopted) => json!({"adopted": adopted}),
        Err(error) => json!({"error": variants(&error)}),
    }
}

fn refusal(error: &str, reason: Reason) -> Value {
    json!({"error": error, "reason": reason.as_str()})
}

/// Returns the names of an error's nested variants, such as `Jws.Signature`.
fn variants(error: &impl Debug) -> String {
    let text = format!("{error:?}");
    let names = text.split([' ', ')']).next().unwrap().split('(');
    let is_name = |name: &&str| name.chars().all(char::is_alphabetic);
    names.take_while(is_name).collect::<Vec<_>>().join(".")
}
