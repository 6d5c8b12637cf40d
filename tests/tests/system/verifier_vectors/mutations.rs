//! Scenarios with seeded changes to valid texts. Most changes are made before signing, so that they
//! reach the checks behind the signature.

use epoch_core::TextKind;

use super::scenario::Scenario;
use super::texts::{
    NODES, ROOT, bundle, claims, encode, exception, header, key, part, signed, terms, token,
};

/// What a mutation inserts. The pieces are separated by `|`.
const PIECES: &str = "0|1|9|-|.|e|E9|.0| |\n|\u{a0}|\"|\\|\\u0041|\\u0000|\\ud800|é|A|=|+|,|:|{|}|[|]|\
    null|\"a\":1,|\"iat\":1,";

/// A linear congruential generator. A library's generator could change with its version.
struct Draws(u64);

impl Draws {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap() % bound
    }

    /// Replaces up to two characters of an ASCII text, but neither its first nor its last.
    fn mutated(&mut self, text: &str) -> String {
        let pieces: Vec<_> = PIECES.split('|').chain([""]).collect();
        let start = 1 + self.below(text.len() - 3);
        let end = start + self.below(3);
        let piece = pieces[self.below(pieces.len())];
        format!("{}{piece}{}", &text[..start], &text[end..])
    }
}

pub(super) fn scenarios(count: usize) -> Vec<Scenario> {
    let mut draws = Draws(1);
    let mut tokens = Scenario::pinned("mutated tokens").with_first_bundle();
    let mut others = Scenario::pinned("mutated bundles and statements");
    let valid = token(&[1], claims());
    let usual = header(TextKind::Certificate, key(1).id());
    for sequence in (1..).take(count) {
        tokens.token("text", &draws.mutated(&valid));
        let header = draws.mutated(&usual);
        tokens.token("header", &part(1, &header, &encode(claims())));
        for _ in 0..4 {
            tokens.token("claims", &token(&[1], draws.mutated(&claims())));
        }
        let payload = draws.mutated(&terms(sequence, &NODES[..2]));
        others.chain("bundle", &[&bundle(&[ROOT], payload)]);
        let payload = draws.mutated(&exception());
        others.statement("statement", &signed(TextKind::Statement, &[ROOT], payload));
    }
    vec![tokens, others]
}
