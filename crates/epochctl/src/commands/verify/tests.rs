//! Tests of `verify` that need no cluster.

use epoch_core::{Claims, Epoch, Fence, Position, Validity, compose};

use super::*;
use crate::commands::CtlCommand;
use crate::exit::USAGE;
use crate::testing::{NOW_S, file_with, first_bundle, key, parse, root};

/// Returns a certificate without a holder, signed by the keys made from `secrets`.
fn certificate(secrets: &[u8]) -> String {
    let fence = Fence {
        incarnation: root(100).incarnation(),
        epoch: Epoch::new((NOW_S * 1_000) << 10).unwrap(),
        position: Position {
            group: 0,
            term: 1,
            leader: 1,
            index: 8,
            offset: 0,
        },
        grant: None,
    };
    let validity = Validity {
        issued_at_s: NOW_S,
        expires_at_s: NOW_S + 3_600,
        jti: "c1".to_owned(),
    };
    let scope = "a/b".parse().unwrap();
    let claims = Claims::new(root(100).pin().cluster, scope, fence, validity).unwrap();
    let payload = claims.to_json();
    let sign = |secret: &u8| {
        let key = key(*secret);
        (key.id(), key.signature(TextKind::Certificate, &payload))
    };
    let signatures: Vec<_> = secrets.iter().map(sign).collect();
    compose(TextKind::Certificate, &payload, &signatures).unwrap()
}

async fn verify(arguments: String) -> CliResult {
    let args = parse(format!("verify {arguments}").trim()).unwrap();
    let CtlCommand::Verify(command) = args.command else {
        panic!("not verify")
    };
    command.run(&args.globals).await
}

#[tokio::test]
async fn as_many_nodes_as_are_demanded_must_have_signed_under_the_pin() {
    let (_file, chain) = file_with(&json!({ "bundles": [first_bundle().to_text()] }).to_string());
    let check = |signers, root_secret, days: u64, more| {
        let token = certificate(signers);
        let pin = root(root_secret).pin();
        let now = times::rfc3339((NOW_S + days * 86_400) * 1_000);
        verify(format!(
            "{token} --pin {pin} --bundle {chain} --now {now} {more}"
        ))
    };
    check(&[1], 100, 0, "").await.unwrap();
    for more in ["", "--signatures 2 --scope a/b"] {
        check(&[1, 3], 100, 0, more).await.unwrap();
    }
    for refused in [
        check(&[1], 100, 0, "--signatures 2"),
        check(&[1, 3], 100, 0, "--signatures 3"),
        check(&[1, 3], 100, 0, "--scope a/c"),
        check(&[1, 3], 100, 0, "--audience db"),
        check(&[1, 3], 100, 2, ""),
        check(&[1, 3], 9, 0, ""),
        check(&[1, 4], 100, 0, ""),
    ] {
        assert_eq!(refused.await.unwrap_err().reason, "CERTIFICATE_INVALID");
    }
}

#[test]
fn the_claimed_cluster_is_found_and_garbage_is_invalid() {
    let claimed = claimed_cluster(&certificate(&[1])).unwrap();
    assert_eq!(claimed, root(100).pin().cluster);
    let token = |payload: &str| format!("h.{}.s", URL_SAFE_NO_PAD.encode(payload));
    let no_issuer = token("{}");
    let other_issuer = token(r#"{"iss":"x"}"#);
    let long = "a".repeat(TextKind::Certificate.bytes_max() + 1);
    for bad in ["", "a", "a.b.c", &no_issuer, &other_issuer, &long] {
        let error = claimed_cluster(bad).unwrap_err();
        assert_eq!(error.reason, "CERTIFICATE_INVALID");
    }
}

#[tokio::test]
async fn a_missing_or_malformed_key_set_is_a_usage_error() {
    let (_file, malformed) = file_with("[]");
    for given in ["/nowhere/keys.json", &malformed] {
        let error = verify(format!("a.b.c --jwks {given}")).await.unwrap_err();
        assert_eq!(error.code, USAGE, "{given}");
    }
}
