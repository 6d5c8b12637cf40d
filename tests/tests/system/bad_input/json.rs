//! Bad input over JSON.

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::{HeldScope, UNKNOWN_SESSION};

const PATHS: [&str; 5] = [
    "/v1/sessions",
    "/v1/acquire",
    "/v1/release",
    "/v1/certify",
    "/v1/revoke",
];
const UUID: &str = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11";
/// Texts that are not a valid epoch or request id. Some are JSON, and some only look like it.
const BAD_NUMBERS: &str = r#"0 -1 1.5 "4.2" 9007199254740992 18446744073709551615
    18446744073709551616 1e400 1.0 true [] {} 01 0x10 NaN"#;

/// Returns names that break one rule each. `longest` is the limit in bytes.
fn bad_names(longest: usize) -> Vec<String> {
    let malformed = ["", "a\0b", "a\nb", "a\u{7f}b", "a\u{85}b", "\t"].map(str::to_owned);
    let too_long = ["x".repeat(longest + 1), "é".repeat(longest / 2 + 1)];
    [&malformed[..], &too_long].concat()
}

/// Texts that are not a session id, or not its canonical spelling.
fn bad_sessions() -> Vec<String> {
    let endings = ["", ".1", ".1.0.0", ".01.0", ".-1.0", ".1.4294967296"];
    let mut ids = endings.map(|ending| format!("{UUID}{ending}")).to_vec();
    ids.extend([
        format!("{UUID}.18446744073709551616.0"),
        format!(" {UNKNOWN_SESSION}"),
        UNKNOWN_SESSION.to_uppercase(),
        UNKNOWN_SESSION.replace('-', ""),
        "x".repeat(10_000),
    ]);
    ids
}

/// For each path, its fields and the values that each field must refuse.
fn bad_fields() -> Value {
    json!({
        "/v1/sessions": {
            "holder": bad_names(256),
            "ttl": [
                "0s", "999ms", "24h1ms", "25h", "-1s", "10", 10, "", "5M", "s", [], null,
                "18446744073709551615s 1000ms", "99999999999999999999s",
            ],
            "open_id": [
                "", "x", UUID.replace('-', ""), format!("{{{UUID}}}"), format!("urn:uuid:{UUID}"),
                "00000000-0000-0000-0000-000000000000", UNKNOWN_SESSION,
            ],
        },
        "/v1/acquire": {
            "scope": bad_names(512),
            "session_id": bad_sessions(),
            "request_id": [null],
            "audience": ["one", [1], [""], ["x".repeat(257)], vec!["a"; 17]],
            "wait": [5, "soon", "25h"],
            "lock_delay": ["25h"],
            "metadata": ["m".repeat(1_025)],
            "reissue": ["yes"],
            // Unknown fields, and a second spelling of a field that the body already has.
            "extra": [1], "Scope": ["s"], "epoch": [1], "requestId": [3],
        },
        "/v1/release": { "scope": ["", "a\nb", 7, ["s"]], "session_id": ["", 7], "epoch": [null] },
        "/v1/certify": { "scope": ["", "a\nb"], "session_id": ["x"], "epoch": [null] },
        "/v1/revoke": { "scope": ["", "a\nb"] },
    })
}

impl HeldScope {
    /// A body that `path` accepts.
    fn good_body(&self, path: &str) -> Value {
        match path {
            "/v1/sessions" => json!({"holder": "h", "ttl": "10s"}),
            "/v1/acquire" => json!({"scope": "s", "session_id": self.session, "request_id": 2}),
            "/v1/revoke" => json!({"scope": "held"}),
            _ => json!({"scope": "held", "session_id": self.session, "epoch": self.epoch}),
        }
    }

    async fn rejects(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Result<()> {
        let response = self.client.raw(method, path, &body).await?;
        let body = String::from_utf8_lossy(body.as_ref());
        let checked = response.is_problem(400, "INVALID_ARGUMENT");
        checked.with_context(|| format!("{method} {path:.200} {body:.200}"))
    }

    async fn rejects_malformed_bodies(&self) -> Result<()> {
        let deep = "[".repeat(20_000);
        let deep_field = format!(r#"{{"scope":{deep}"#);
        let no_objects = [
            "", "{", "[]", "null", "1", r#""""#, "{}{}", "{'a':1}", &deep,
        ];
        let bad_members = [r#"{"a":NaN}"#, r#"{"scope":"\ud800"}"#, &deep_field];
        for path in PATHS {
            for body in no_objects.iter().chain(&bad_members) {
                self.rejects("POST", path, body).await?;
            }
            self.rejects("POST", path, b"{\"scope\":\"\xff\"}").await?;
            let large = self.client.raw("POST", path, vec![b' '; 1 << 20]).await?;
            large.is_problem(413, "TOO_LARGE")?;

            let good = self.good_body(path);
            for (name, value) in good.as_object().context("no object")? {
                let twice = format!(r#"{{"{name}":{value},"#);
                self.rejects("POST", path, good.to_string().replacen('{', &twice, 1))
                    .await?;
                let mut missing = good.clone();
                missing.as_object_mut().context("no object")?.remove(name);
                self.rejects("POST", path, missing.to_string()).await?;
            }
        }
        // By default, serde would accept a list of values in field order in place of an object.
        let list = json!(["s", self.session, 2, [], null, false, null]);
        self.rejects("POST", "/v1/acquire", list.to_string())
            .await?;
        let keepalive = format!("/v1/sessions/{}/keepalive", self.session);
        for body in ["[]", "nullx", "null{}", r#"{"ttl":"10s"}"#] {
            self.rejects("POST", &keepalive, body).await?;
        }
        Ok(())
    }

    async fn rejects_bad_values(&self) -> Result<()> {
        let bad_fields = bad_fields();
        for path in PATHS {
            for (name, values) in bad_fields[path].as_object().context("no fields")? {
                for value in values.as_array().context("no values")? {
                    let mut body = self.good_body(path);
                    body[name] = value.clone();
                    self.rejects("POST", path, body.to_string()).await?;
                }
            }
        }
        for (path, name) in [
            ("/v1/acquire", "request_id"),
            ("/v1/release", "epoch"),
            ("/v1/certify", "epoch"),
            ("/v1/revoke", "epoch"),
        ] {
            let mut body = self.good_body(path);
            body[name] = json!("NUMBER");
            for number in BAD_NUMBERS.split_whitespace() {
                let body = body.to_string().replace(r#""NUMBER""#, number);
                self.rejects("POST", path, body).await?;
            }
        }
        Ok(())
    }

    async fn rejects_bad_targets(&self) -> Result<()> {
        let of_scope = "name=a scope= scope=a%00b scope=%ff scope=a&scope=b scope=a&more=1";
        let of_list = "limit=1001 limit=-1 limit=1.5 limit=99999999999 page=%00 prefix=%0A sort=up";
        self.rejects("GET", "/v1/scope", "").await?;
        for (path, queries) in [("/v1/scope", of_scope), ("/v1/scopes", of_list)] {
            for query in queries.split(' ') {
                self.rejects("GET", &format!("{path}?{query}"), "").await?;
            }
        }
        for id in bad_sessions()
            .iter()
            .map(String::as_str)
            .chain(["%00", "%ff"])
        {
            self.rejects("POST", &format!("/v1/sessions/{id}/keepalive"), "{}")
                .await?;
        }
        for path in ["/v1/nothing", "/v2/acquire", "/v1/acquire/", "//v1/acquire"] {
            let response = self.client.raw("POST", path, "{}").await?;
            response.is_problem(404, "NOT_FOUND")?;
        }
        for method in ["GET", "PUT", "BREW"] {
            let response = self.client.raw(method, "/v1/acquire", "").await?;
            response.is_problem(405, "NOT_FOUND")?;
        }
        // A session id is a secret: a near miss must look like any unknown id.
        for id in [UNKNOWN_SESSION, &self.session.replacen('.', ".9", 1)] {
            let response = self.client.acquire("s", id, 1).await?;
            response.is_problem(404, "SESSION_EXPIRED")?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn bad_bodies_values_paths_and_queries_are_refused() -> Result<()> {
    let node = HeldScope::start().await?;
    node.rejects_malformed_bodies().await?;
    node.rejects_bad_values().await?;
    node.rejects_bad_targets().await?;
    node.finish().await
}
