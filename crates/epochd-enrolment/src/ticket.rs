//! The forming secret, and the ticket that is derived from it.
//!
//! A waiting node has no certificate that `epochctl cluster form` could verify, so each message
//! carries its own proof. The command signs each request (Ed25519). The ticket has only the public
//! key, so one host cannot send requests to another. A node's answer has an HMAC over the answer
//! and the request, under a key that is also in the ticket. So a stranger cannot pose as a node, or
//! replay an answer.
//!
//! On the wire, a message is its proof in base64url, a newline, and JSON.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use aws_lc_rs::{digest, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::messages::{Answer, Request};
use crate::secrets::{NoRandomness, random_text};

const SECRET_PREFIX: &str = "epochd-forming-secret-";
const TICKET_PREFIX: &str = "epochd-ticket-";
const KEY_BYTES: usize = 32;

/// Why a text is not a valid ticket or secret. The error never quotes the text, because it may be a
/// real secret with a small mistake.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum TicketError {
    #[error("the ticket is incomplete: copy the whole line that `epochctl cluster ticket` prints")]
    Ticket,
    #[error(
        "that is the forming secret, which no host may have: give the line that `epochctl cluster \
         ticket` prints"
    )]
    SecretAsTicket,
    #[error("it is no forming secret")]
    Secret,
}

/// Why a message cannot be made, or is not accepted.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message says what its variant means")]
pub enum MessageError {
    #[error("the command's forming secret and the node's ticket do not belong together")]
    Unproven,
    #[error("epochctl and epochd are of different versions: {0}")]
    Form(#[from] serde_json::Error),
    #[error(transparent)]
    Randomness(#[from] NoRandomness),
}

/// A request with a nonce. The nonce makes each request unique. An answer's proof covers the request,
/// so each proof is unique too.
#[derive(Serialize, Deserialize)]
struct UniqueRequest {
    nonce: String,
    request: Request,
}

/// The secret that `epochctl cluster form` needs to enrol nodes. No host has it.
#[derive(Debug)]
pub struct FormingSecret {
    signer: Ed25519KeyPair,
    ticket: Ticket,
}

impl FormingSecret {
    /// The text of a new secret.
    pub fn generate() -> Result<String, NoRandomness> {
        Ok(format!("{SECRET_PREFIX}{}\n", random_text()?))
    }

    /// Returns the ticket that is derived from the secret, and given to the hosts.
    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// Signs a request, and returns the text to send.
    pub fn seal_request(&self, request: Request) -> Result<String, MessageError> {
        let nonce = random_text()?;
        let json = serde_json::to_string(&UniqueRequest { nonce, request })?;
        Ok(join(self.signer.sign(json.as_bytes()), &json))
    }

    /// Reads the answer to the sealed `request`, if a holder of the ticket has made it.
    pub fn open_answer(&self, request: &[u8], answer: &[u8]) -> Result<Answer, MessageError> {
        let (proof, json) = split(answer).ok_or(MessageError::Unproven)?;
        hmac::verify(&self.ticket.answer_key(), &exchange(request, json), &proof)
            .map_err(|_unspecified| MessageError::Unproven)?;
        Ok(serde_json::from_str(json)?)
    }
}

impl FromStr for FormingSecret {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let secret: [u8; KEY_BYTES] = decode(text, SECRET_PREFIX).ok_or(TicketError::Secret)?;
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        let seed = hmac::sign(&secret, b"requests");
        let signer = Ed25519KeyPair::from_seed_unchecked(seed.as_ref())
            .map_err(|_rejected| TicketError::Secret)?;
        let mut ticket = [0; 2 * KEY_BYTES];
        ticket[..KEY_BYTES].copy_from_slice(signer.public_key().as_ref());
        ticket[KEY_BYTES..].copy_from_slice(hmac::sign(&secret, b"answers").as_ref());
        Ok(Self {
            signer,
            ticket: Ticket(ticket),
        })
    }
}

/// What every host is given: the public key that verifies requests, followed by the key that
/// authenticates answers.
#[derive(Clone, PartialEq, Eq)]
pub struct Ticket([u8; 2 * KEY_BYTES]);

impl Ticket {
    /// The ticket as text without spaces.
    pub fn to_text(&self) -> String {
        format!("{TICKET_PREFIX}{}", URL_SAFE_NO_PAD.encode(self.0))
    }

    /// Reads a request, if the holder of the secret has made it.
    pub fn open_request(&self, request: &[u8]) -> Result<Request, MessageError> {
        let (proof, json) = split(request).ok_or(MessageError::Unproven)?;
        UnparsedPublicKey::new(&ED25519, &self.0[..KEY_BYTES])
            .verify(json.as_bytes(), &proof)
            .map_err(|_unspecified| MessageError::Unproven)?;
        Ok(serde_json::from_str::<UniqueRequest>(json)?.request)
    }

    /// Authenticates the answer to the sealed `request`, and returns the text to send.
    pub fn seal_answer(&self, request: &[u8], answer: &Answer) -> Result<String, MessageError> {
        let json = serde_json::to_string(answer)?;
        let proof = hmac::sign(&self.answer_key(), &exchange(request, &json));
        Ok(join(proof, &json))
    }

    fn answer_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0[KEY_BYTES..])
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        if text.contains(SECRET_PREFIX) {
            return Err(TicketError::SecretAsTicket);
        }
        decode(text, TICKET_PREFIX)
            .map(Self)
            .ok_or(TicketError::Ticket)
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").finish_non_exhaustive()
    }
}

fn decode<const N: usize>(text: &str, prefix: &str) -> Option<[u8; N]> {
    let encoded = epoch_core::trimmed(text).strip_prefix(prefix)?;
    URL_SAFE_NO_PAD.decode(encoded).ok()?.try_into().ok()
}

/// Returns the bytes that an answer's proof covers.
fn exchange(request: &[u8], answer: &str) -> Vec<u8> {
    [
        digest::digest(&digest::SHA256, request).as_ref(),
        answer.as_bytes(),
    ]
    .concat()
}

fn join(proof: impl AsRef<[u8]>, json: &str) -> String {
    format!("{}\n{json}", URL_SAFE_NO_PAD.encode(proof))
}

fn split(message: &[u8]) -> Option<(Vec<u8>, &str)> {
    let (proof, json) = str::from_utf8(message).ok()?.split_once('\n')?;
    Some((URL_SAFE_NO_PAD.decode(proof).ok()?, json))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> FormingSecret {
        FormingSecret::generate().unwrap().parse().unwrap()
    }

    fn request(secret: &FormingSecret) -> String {
        let request = Request::Describe("node-a".parse().unwrap());
        secret.seal_request(request).unwrap()
    }

    #[test]
    fn a_request_opens_only_unchanged_and_under_its_own_ticket() {
        let own = secret();
        let opens = |request: &str| own.ticket().open_request(request.as_bytes()).is_ok();
        assert!(opens(&request(&own)));
        assert!(!opens(&request(&own).replace("node-a", "node-b")));
        assert!(!opens(&request(&secret())));
    }

    #[test]
    fn an_answer_opens_only_for_its_own_request_and_ticket() {
        let own = secret();
        let [first, second] = [(); 2].map(|()| request(&own).into_bytes());
        let answer = |by: &FormingSecret| by.ticket().seal_answer(&first, &Answer::Done).unwrap();
        assert!(own.open_answer(&first, answer(&own).as_bytes()).is_ok());
        assert!(own.open_answer(&second, answer(&own).as_bytes()).is_err());
        assert!(
            own.open_answer(&first, answer(&secret()).as_bytes())
                .is_err()
        );
    }

    #[test]
    fn a_ticket_is_read_as_editors_save_it_and_the_secret_is_not_taken_for_one() {
        let ticket = secret().ticket().clone();
        let text = ticket.to_text();
        assert_eq!(format!("\u{feff}{text} \r\n").parse(), Ok(ticket));
        assert_eq!(text[..80].parse::<Ticket>(), Err(TicketError::Ticket));
        let secret = FormingSecret::generate().unwrap();
        assert_eq!(secret.parse::<Ticket>(), Err(TicketError::SecretAsTicket));
    }
}
