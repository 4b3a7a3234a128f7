//! Starts everything that runs on top of the Raft node: the key tasks, the actors that mint,
//! background work and the API.
//!
//! Each of them is spawned as a part of the replica (see `parts`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use evermint_actors::Responses;
use evermint_client::Snapshot;
use evermint_core::port::StateView;
use evermint_environment::RemoteAgent;
use evermint_gateway::{AuditExport, LocalApi, Ports, ProgramSetting, RaftStatus};
use evermint_replica::{Node, SystemClock};
use evermint_runtime::{catch_panic, supervise};
use evermint_seal::Keyring;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::admin_token::AdminTokenFile;
use super::cluster_keys::StoredKeys;
use super::keys::{self, KeyRotator};
use super::parts::Parts;
use super::port::{ActorResponses, Control, Outbound, Policy};
use super::{JOURNAL, config};
use crate::backups::BackupSchedule;
use crate::monitor::{Monitor, identities, shared_settings};
use crate::probes::Admin;
use crate::settings::Settings;
use crate::telemetry::audit_export::{Exported, Exporter};
use crate::telemetry::metered::{Metered, Metrics};
use crate::telemetry::traces::Traces;
use crate::webhooks::Courier;

/// What the services share.
pub(super) struct Services<'a> {
    pub(super) settings: &'a Settings,
    pub(super) node: &'a Node,
    pub(super) keyring: &'a Arc<Keyring>,
    pub(super) raft: &'a watch::Receiver<RaftStatus>,
    pub(super) outbound: Outbound,
    pub(super) responses: Arc<Responses>,
    pub(super) local: LocalApi,
}

impl Services<'_> {
    pub(super) fn start(
        self,
        parts: &mut Parts,
        probes: &Admin,
        listener: TcpListener,
        admin: Option<AdminTokenFile>,
    ) -> Result<()> {
        let has_key = self.keys(parts);
        self.outbound
            .minter
            .sign_with(Box::new(StoredKeys(self.port(), Arc::clone(self.keyring))));
        let mint_metrics = self.mints(parts, has_key)?;

        let export = self.background(parts);
        let admin_token = admin.as_ref().map(AdminTokenFile::token);
        let monitor = Arc::new(Monitor {
            node: self.node.clone(),
            raft: self.raft.clone(),
            settings: self.settings.clone(),
            keyring: Arc::clone(self.keyring),
            minter: Arc::clone(&self.outbound.minter),
            admin_token: admin_token.clone(),
            mints: mint_metrics,
            api: Default::default(),
            connections_max: config::connections_max(self.settings),
            export,
            stop: parts.stop.child_token(),
            samples: Default::default(),
            hosts: Arc::default(),
            shared_settings: Arc::default(),
            foreign_backups: watch::Sender::new(None),
        });
        self.observe(parts, probes, &monitor);
        self.backups(parts, &monitor)?;

        let config = config::gateway(self.settings, admin_token, self.local.clone());
        if let Some(admin) = admin {
            parts.until_stop("the admin token", admin, AdminTokenFile::follow);
        }
        serve_api(parts, listener, self.ports(monitor), config)
    }

    /// A shared handle to the node, for use as a `Proposer` or a `StateView`.
    fn port(&self) -> Arc<Node> {
        Arc::new(self.node.clone())
    }

    /// Starts the tasks that load and rotate data keys. The returned value is true once a data key
    /// is loaded.
    fn keys(&self, parts: &mut Parts) -> watch::Receiver<bool> {
        let (loaded, has_key) = watch::channel(self.keyring.active().is_some());
        let view = self.port();
        let keyring = Arc::clone(self.keyring);
        let keys = supervise("the keyring", move || {
            keys::follow_data_keys(view.clone(), keyring.clone(), loaded.clone())
        });
        parts.until_stop_or_error("the keyring", keys);

        let rotation = KeyRotator {
            proposer: self.port(),
            view: self.port(),
            keyring: Arc::clone(self.keyring),
            raft: self.raft.clone(),
            resealed: None,
        };
        parts.until_stop("the rotation of keys", rotation, KeyRotator::run);
        has_key
    }

    /// Starts the actors, and returns the metrics of their mints.
    fn mints(&self, parts: &mut Parts, has_key: watch::Receiver<bool>) -> Result<Metrics> {
        let endpoint = self.settings.trace_endpoint.as_ref();
        let traces = endpoint
            .map(|to| Traces::start(to, self.node.identity().0))
            .transpose()?;
        if let Some(traces) = traces.clone() {
            parts.until_stop("the traces", self.port(), move |view| {
                traces.clone().follow(view)
            });
        }

        let metrics = Metrics::default();
        let config = evermint_actors::Config {
            proposer: Arc::new(Metered::new(self.port(), &metrics, &traces)),
            view: self.port(),
            minter: Arc::new(Metered::new(
                Arc::clone(&self.outbound.minter),
                &metrics,
                &traces,
            )),
            keyring: Arc::clone(self.keyring),
            clock: Arc::new(SystemClock),
            journal_dir: self.settings.data_dir.join(JOURNAL),
            responses: Arc::clone(&self.responses),
        };

        // Thousands of actors can wake at once, which must not delay Raft's heartbeats.
        let actors = run_actors(config, has_key, parts.stop.clone(), parts.kill.clone());
        parts.spawn_on_own_threads("the actors", "evermint-actors", actors)?;
        Ok(metrics)
    }

    fn backups(&self, parts: &mut Parts, monitor: &Monitor) -> Result<()> {
        let Some(schedule) = BackupSchedule::new(self.settings, self.node, self.keyring)? else {
            return Ok(());
        };
        let finding = monitor.foreign_backups.clone();
        parts.until_stop(
            "the search for other clusters' backups",
            schedule.clone(),
            move |schedule| schedule.report_foreign(finding.clone()),
        );
        let stop = parts.stop.clone();
        let name = "the scheduled backups";
        let backups = supervise(name, move || schedule.clone().run(stop.clone()));
        let backups = parts.kill.clone().run_until_cancelled_owned(backups);
        parts.spawn(name, async {
            backups.await;
            Ok(true)
        });
        Ok(())
    }

    /// Starts the delivery of webhooks and the export of audit records. Returns the progress of the
    /// export, if one is configured.
    fn background(&self, parts: &mut Parts) -> Option<Exported> {
        let courier = Courier {
            proposer: self.port(),
            view: self.port(),
            keyring: Arc::clone(self.keyring),
            client: Arc::clone(&self.outbound.receivers),
        };
        parts.until_stop("the webhooks", self.raft.clone(), move |raft| {
            courier.clone().run(raft)
        });

        let mut export = Exporter::new(
            self.settings.audit_export.clone()?,
            self.port(),
            &self.settings.data_dir,
        );
        let progress = export.progress();
        let name = "the export of audit records";
        parts.until_stop_or_error(name, async move {
            loop {
                catch_panic(name, export.run()).await;
            }
        });
        Some(progress)
    }

    /// Starts the monitor, and connects the replica to the probes, the metrics and the console.
    fn observe(&self, parts: &mut Parts, probes: &Admin, monitor: &Arc<Monitor>) {
        parts.until_stop("the monitor", Arc::clone(monitor), Monitor::run);
        parts.until_stop(
            "the check of the hosts' identities",
            Arc::clone(monitor),
            identities::compare,
        );
        parts.until_stop(
            "the check of the replicas' settings",
            Arc::clone(monitor),
            shared_settings::compare,
        );

        let console = evermint_console::Replica {
            view: self.port(),
            api: self.local.clone(),
            minter: Arc::clone(&self.outbound.minter),
            openid: config::openid(self.settings, &self.outbound.web),
        };
        probes.observe(Arc::clone(monitor), console);
    }

    fn ports(self, monitor: Arc<Monitor>) -> Ports {
        let required = monitor
            .export
            .clone()
            .filter(|_| self.settings.audit_required);
        Ports {
            audit_export: required.map(|export| Arc::new(export) as Arc<dyn AuditExport>),
            proposer: self.port(),
            view: self.port(),
            keyring: Arc::clone(self.keyring),
            catalog: Arc::new(evermint_profiles::catalog()),
            policy: Arc::new(Policy(Arc::clone(&self.outbound.minter))),
            prober: self.outbound.minter.clone(),
            metrics: monitor.api.clone(),
            control: Arc::new(Control(monitor)),
            responses: Arc::new(ActorResponses(self.responses)),
            web: Arc::new(self.outbound),
            http_networks: self.settings.routes_allow_http_networks.clone(),
            program_environment,
        }
    }
}

/// The agent's own code decides the variables, so that the API and `evermint agent env` cannot
/// differ.
fn program_environment(program: ProgramSetting<'_>) -> BTreeMap<String, String> {
    let agent = RemoteAgent {
        url: program.url,
        secret: Some(program.secret),
        files: program.files,
    };
    agent.environment(&Snapshot::without_tokens(program.bundle))
}

fn serve_api(
    parts: &mut Parts,
    listener: TcpListener,
    ports: Ports,
    config: evermint_gateway::Config,
) -> Result<()> {
    let (stop, kill) = (parts.stop.clone(), parts.kill.clone());

    // Reads must not wait behind the work of Raft or of the actors.
    parts.spawn_on_own_threads("the API", "evermint-api", async move {
        // Moves the socket to the runtime of this task.
        let listener = TcpListener::from_std(listener.into_std()?)?;
        let server = evermint_gateway::serve(listener, ports, config, stop);
        kill.run_until_cancelled(server).await.transpose()?;
        Ok(true)
    })
}

/// Runs the actors from the arrival of the first data key until the replica stops. Returns whether
/// all running mints ended.
async fn run_actors(
    config: evermint_actors::Config,
    mut ready: watch::Receiver<bool>,
    stop: CancellationToken,
    kill: CancellationToken,
) -> Result<bool> {
    let has_key = async { ready.wait_for(|ready| *ready).await.is_ok() };
    if stop.run_until_cancelled(has_key).await != Some(true) {
        // A keyring that has failed reports that itself.
        stop.cancelled().await;
        return Ok(true);
    }
    let view = Arc::clone(&config.view);
    let tree = evermint_actors::Tree::start(config).await?;
    stop.cancelled().await;
    let grace = if kill.is_cancelled() {
        Duration::ZERO
    } else {
        // No mint waits longer for its response. The files in `deploy` allow for the defaults.
        let settings = view.state().settings();
        Duration::from_millis(settings.ticket_ttl_ms + settings.doubt_wait_ms)
    };
    Ok(tree.shutdown(grace).await)
}
