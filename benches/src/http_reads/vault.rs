//! Three nodes of Vault on Raft, with one secret in a KV engine.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::connection::{Connection, request};
use super::{Target, retry};
use crate::cluster::{MEMBERS, Member, addresses};
use crate::sandbox::TOKEN_BYTES;

const PATH: &str = "/v1/kv/bench";

/// How long a node may take to start and to get its vote.
const FORM: Duration = Duration::from_secs(90);

pub(super) struct Vault {
    pub(super) members: Vec<Member>,
    unseal_key: String,
    root_token: String,
    /// A token that may only read the secret.
    reader_token: String,
    _dir: TempDir,
}

impl Vault {
    /// `None` if Vault is not installed.
    pub(super) async fn start() -> anyhow::Result<Option<Self>> {
        if Command::new("vault").arg("version").output().is_err() {
            return Ok(None);
        }
        let dir = tempfile::tempdir()?;
        let (apis, peers) = (addresses()?, addresses()?);
        let mut members = Vec::new();
        for (n, (api, peer)) in apis.into_iter().zip(peers).enumerate() {
            let data = dir.path().join(format!("vault-{n}"));
            std::fs::create_dir(&data)?;
            let config = json!({
                "api_addr": format!("http://{api}"),
                "cluster_addr": format!("https://{peer}"),
                "disable_mlock": true,
                "listener": [{"tcp": {"address": api, "cluster_address": peer, "tls_disable": true}}],
                // The fastest elections that Vault offers.
                "storage": [{"raft": {"path": data, "node_id": n.to_string(), "performance_multiplier": "1"}}],
            });
            let file = data.with_extension("json");
            std::fs::write(&file, config.to_string())?;
            let mut command = Command::new("vault");
            command.args(["server", "-config"]).arg(file);
            let mut member = Member::new(api, command, data.with_extension("log"));
            member.start();
            members.push(member);
        }
        let mut vault = Self {
            members,
            unseal_key: String::new(),
            root_token: "none".to_owned(),
            reader_token: String::new(),
            _dir: dir,
        };
        vault.form().await?;
        Ok(Some(vault))
    }

    async fn form(&mut self) -> anyhow::Result<()> {
        let shares = json!({"secret_shares": 1, "secret_threshold": 1});
        let init = self.put(0, "/v1/sys/init", shares).await?;
        self.unseal_key = text(&init["keys"][0])?;
        self.root_token = text(&init["root_token"])?;
        self.unseal(0).await?;
        self.put(0, "/v1/sys/mounts/kv", json!({"type": "kv"}))
            .await?;
        for n in 1..MEMBERS {
            let leader = json!({"leader_api_addr": self.members[0].url});
            self.put(n, "/v1/sys/storage/raft/join", leader).await?;
            self.unseal(n).await?;
        }
        self.change().await?;
        let policy = json!({"policy": r#"path "kv/bench" { capabilities = ["read"] }"#});
        self.put(0, "/v1/sys/policies/acl/reader", policy).await?;
        let reader = json!({"policies": ["reader"]});
        let created = self.put(0, "/v1/auth/token/create", reader).await?;
        self.reader_token = text(&created["auth"]["client_token"])?;
        Ok(())
    }

    pub(super) async fn unseal(&self, n: usize) -> anyhow::Result<()> {
        let key = json!({"key": self.unseal_key});
        self.put(n, "/v1/sys/unseal", key).await.map(drop)
    }

    /// Replaces the secret.
    pub(super) async fn change(&self) -> anyhow::Result<()> {
        let value = json!({"value": "x".repeat(TOKEN_BYTES)});
        self.put(0, PATH, value).await.map(drop)
    }

    /// Waits until all nodes vote and are healthy, and returns the active one.
    pub(super) async fn settle(&self) -> anyhow::Result<usize> {
        retry(FORM, async || {
            let path = "/v1/sys/storage/raft/autopilot/state";
            let state = self.call("GET", 0, path, "").await?;
            let state = &state["data"];
            ensure!(state["failure_tolerance"] == 1, "{state}");
            for n in 0..MEMBERS {
                self.call("GET", n, PATH, "").await?;
            }
            Ok(text(&state["leader"])?.parse()?)
        })
        .await
    }

    /// Reads of the secret at one node. A standby forwards them to the active node.
    pub(super) fn target(&self, n: usize) -> Target {
        let header = format!("x-vault-token: {}", self.reader_token);
        Target::new(&self.members[n].url, PATH, &header)
    }

    /// The same reads with the root token, for which Vault checks no policy.
    pub(super) fn root_target(&self, n: usize) -> Target {
        let header = format!("x-vault-token: {}", self.root_token);
        Target::new(&self.members[n].url, PATH, &header)
    }

    /// Repeats a request until the node is ready for it.
    async fn put(&self, n: usize, path: &str, body: Value) -> anyhow::Result<Value> {
        let body = body.to_string();
        let put = retry(FORM, async || self.call("PUT", n, path, &body).await);
        put.await.with_context(|| format!("Vault: {path}"))
    }

    async fn call(&self, method: &str, n: usize, path: &str, body: &str) -> anyhow::Result<Value> {
        let (url, header) = (
            &self.members[n].url,
            format!("x-vault-token: {}", self.root_token),
        );
        let mut connection = Connection::open(url).await?;
        match connection
            .send(&request(method, url, path, &header, body))
            .await?
        {
            [] => Ok(Value::Null),
            answer => Ok(serde_json::from_slice(answer)?),
        }
    }
}

fn text(value: &Value) -> anyhow::Result<String> {
    Ok(value
        .as_str()
        .context("Vault's answer lacks a field")?
        .to_owned())
}
