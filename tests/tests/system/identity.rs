//! This file tests login by workload identity, with a local issuer. `packaging/identity.sh` tests
//! it with a Kubernetes API server.

mod cost;
mod discovery;
mod issuer;
mod leases;
mod platforms;
mod rules;
mod shared_keys;
mod signer;
mod tokens;

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::json_client::HttpResponse;
use epoch_tests::{clock, token_hash};
use serde_json::{Value, json};

use self::issuer::LocalIssuer;
use self::signer::JwtSigner;

const OPERATOR_TOKEN: &str = "the-operator";
const SUBJECT: &str = "system:serviceaccount:agents:worker";

/// A cluster that requires permissions. Its identity rule `pods` maps the issuer's tokens to the
/// principal `worker`.
struct IdentityRig {
    cluster: Cluster,
    issuer: LocalIssuer,
    key: JwtSigner,
}

fn now_s() -> u64 {
    clock::unix_ms() / 1_000
}

/// A copy of `object` with some members changed. A null value removes its member.
fn changed(mut object: Value, changes: Value) -> Value {
    if let (Value::Object(members), Value::Object(changes)) = (&mut object, changes) {
        members.extend(changes);
        members.retain(|_, value| !value.is_null());
    }
    object
}

fn says(response: &HttpResponse, status: u16, part: &str) -> Result<()> {
    let is_so = response.status == status && response.text.contains(part);
    ensure!(is_so, "expected {status} with {part:?}: {}", response.text);
    Ok(())
}

impl IdentityRig {
    async fn start(nodes: u16, arguments: &[&str]) -> Result<Self> {
        let mut cluster = Cluster::init_nodes(nodes, arguments)?.started().await?;
        let add = json!({"principal": "ops", "label": "test", "hash": token_hash(OPERATOR_TOKEN)});
        cluster
            .client(1)?
            .post("/v1/tokens/add", &add)
            .await?
            .ok()?;
        cluster.call_as(OPERATOR_TOKEN);
        let (issuer, key) = (
            LocalIssuer::start(false).await?,
            JwtSigner::new("RS256", "first")?,
        );
        issuer.publish(&[&key]);
        let rig = Self {
            cluster,
            issuer,
            key,
        };
        rig.grant("ops", &["operate", "read"]).await?.ok()?;
        rig.grant("worker", &["acquire", "read", "metrics"])
            .await?
            .ok()?;
        rig.put(json!({})).await?.ok()?;
        rig.cluster.agreed().await?;
        Ok(rig)
    }

    async fn post(&self, path: &str, body: Value) -> Result<HttpResponse> {
        self.cluster.client(1)?.post(path, &body).await
    }

    async fn grant(&self, principal: &str, verbs: &[&str]) -> Result<HttpResponse> {
        let grant = json!({"principal": principal, "prefix": "", "verbs": verbs});
        self.post("/v1/permissions/grant", grant).await
    }

    async fn put(&self, changes: Value) -> Result<HttpResponse> {
        let rule = json!({
            "name": "pods", "issuer": self.issuer.url, "audience": "epochd-test", "subject": SUBJECT,
            "principal": "worker",
        });
        self.post("/v1/identity/put", changed(rule, changes)).await
    }

    /// Returns claims like those of a pod's projected token, with `changes` applied.
    fn claims(&self, changes: Value) -> Value {
        let named = |name| json!({"name": name, "uid": uuid::Uuid::new_v4()});
        let claims = json!({
            "iss": self.issuer.url, "aud": ["other", "epochd-test"], "sub": SUBJECT,
            "iat": now_s(), "nbf": now_s(), "exp": now_s() + 3_600, "jti": uuid::Uuid::new_v4(),
            "kubernetes.io": {
                "namespace": "agents", "node": named("node-1"), "pod": named("worker-0"),
                "serviceaccount": named("worker"),
            },
        });
        changed(claims, changes)
    }

    fn token(&self, changes: Value) -> Result<String> {
        self.key.sign(json!({}), &self.claims(changes))
    }

    async fn whoami(&self, token: &str) -> Result<HttpResponse> {
        let client = self.cluster.client(1)?.with_token(Some(token));
        client.get("/v1/whoami", &[]).await
    }

    async fn principal(&self, token: &str) -> Result<String> {
        Ok(text(&self.whoami(token).await?.ok()?, "principal")?.to_owned())
    }

    /// Replaces the token file in one step, and returns its path.
    fn store(&self, token: &str) -> Result<String> {
        let [new, file] = ["new.token", "token"].map(|name| self.cluster.path().join(name));
        std::fs::write(&new, token)?;
        std::fs::rename(new, &file)?;
        Ok(file.display().to_string())
    }
}
