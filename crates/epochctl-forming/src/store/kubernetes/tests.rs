//! This file tests races and failures against a mock API server. The package test uses a real API
//! server.

use std::sync::Arc;

use axum::http::Method;
use axum::{Json, Router};
use reqwest::Client;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use super::*;

/// An API server that gives its answers in order, and records the writes.
struct Mock {
    secrets: Secrets,
    writes: Arc<Mutex<Vec<(Method, Value)>>>,
    _token: NamedTempFile,
}

async fn answering(answers: Vec<(StatusCode, Value)>) -> Mock {
    let answers = Arc::new(Mutex::new(answers.into_iter()));
    let writes = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&writes);
    let router = Router::new().fallback(move |method: Method, body: String| async move {
        if let Ok(body) = serde_json::from_str(&body) {
            recorded.lock().await.push((method, body));
        }
        let (status, answer) = answers.lock().await.next().unwrap();
        (status, Json(answer))
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let token = NamedTempFile::new().unwrap();
    let secrets = Secrets {
        name: "e".to_owned(),
        collection: format!("http://{}/secrets", listener.local_addr().unwrap()),
        api: ApiServer {
            origin: String::new(),
            namespace: String::new(),
            token_file: token.path().to_owned(),
            client: Client::builder()
                .no_proxy()
                .tls_certs_only([])
                .build()
                .unwrap(),
        },
    };
    tokio::spawn(axum::serve(listener, router).into_future());
    Mock {
        secrets,
        writes,
        _token: token,
    }
}

fn missing() -> (StatusCode, Value) {
    (
        StatusCode::NOT_FOUND,
        json!({ "details": { "name": "e-keys" } }),
    )
}

fn holding(entry: &str, bytes: &[u8]) -> (StatusCode, Value) {
    let data = json!({ entry: STANDARD.encode(bytes) });
    let secret = json!({ "kind": "Secret", "metadata": { "resourceVersion": "7" }, "data": data });
    (StatusCode::OK, secret)
}

#[tokio::test]
async fn the_loser_of_a_race_gets_the_winners_text() {
    let conflict = || (StatusCode::CONFLICT, Value::Null);
    let answers = vec![
        missing(),
        conflict(),
        holding("other", b""),
        conflict(),
        holding("a", b"theirs"),
    ];
    let mock = answering(answers).await;
    assert_eq!(
        mock.secrets.swap("a", None, "ours").await.unwrap(),
        "theirs"
    );
    let writes = mock.writes.lock().await;
    let patch = json!({ "metadata": { "resourceVersion": "7" }, "data": { "a": "b3Vycw==" } });
    assert_eq!(writes[0].0, Method::POST);
    assert_eq!(writes[1..], [(Method::PATCH, patch)]);
}

#[tokio::test]
async fn an_entry_is_replaced_only_while_it_has_the_known_text() {
    let answers = vec![
        holding("a", b"old"),
        (StatusCode::OK, Value::Null),
        holding("a", b"old"),
        (StatusCode::CONFLICT, Value::Null),
        holding("a", b"theirs"),
    ];
    let mock = answering(answers).await;
    for stored in ["ours", "theirs"] {
        let swapped = mock.secrets.swap("a", Some("old"), "ours").await;
        assert_eq!(swapped.unwrap(), stored);
    }
}

#[tokio::test]
async fn no_failure_passes_for_a_missing_entry() {
    for (answer, cause) in [
        ((StatusCode::FORBIDDEN, Value::Null), "service account"),
        ((StatusCode::NOT_FOUND, json!("a proxy's page")), "404"),
        ((StatusCode::OK, json!("a proxy's page")), "no reason given"),
        (holding("a", b"\xff"), "not UTF-8"),
    ] {
        let mock = answering(vec![missing(), answer]).await;
        assert_eq!(mock.secrets.read("a").await.unwrap(), None);
        let error = mock.secrets.read("a").await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn a_secret_that_pods_mount_has_one_entry() {
    let mock = answering(Vec::new()).await;
    for (entry, secret) in [
        ("client-ca.pem", "e-ca"),
        ("client-ca-key.pem", "e-keys"),
        ("root-key.json", "e-root-key"),
        ("worker-team-a.token", "e-worker-team-a"),
        ("worker-Team-a.token", "e-keys"),
        ("worker-team_2Fa.token", "e-keys"),
    ] {
        assert_eq!(mock.secrets.secret_of(entry), secret);
    }
}

#[test]
fn a_name_that_would_change_the_url_is_refused() {
    for name in ["", "../pods", "a?b", "Epochd", "a-"] {
        assert!(matches!(Secrets::in_pod(name), Err(SecretsError::Name(_))));
    }
}
