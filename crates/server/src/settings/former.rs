//! Options and settings of earlier releases. They are accepted as flags, in the environment and in
//! the file, and no help shows them. docs/guides/migration.md lists them for people.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use evermint_gateway::Bounds;
use evermint_minter::EndpointOverride;
use evermint_process::duration::Time;
use evermint_process::exit::usage;
use evermint_replica::RaftTiming;
use serde::Deserialize;

use super::{KEK_FORMER_VARIABLE, KEK_VARIABLE, Layer, PeerTls, Settings};

macro_rules! former {
    (
        acting { $($(#[$acting_meta:meta])* $acting:ident: $acting_type:ty;)* }
        fixed { $($(#[$fixed_meta:meta])* $fixed:ident: $fixed_type:ty => $instead:literal;)* }
        removed { $($removed:ident;)* }
    ) => {
        #[allow(missing_docs, reason = "clap would show it as the description of a command")]
        #[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args, Deserialize)]
        pub struct Former {
            $(#[arg(long, hide = true)] $(#[$acting_meta])* pub(super) $acting: Option<$acting_type>,)*
            $(#[arg(long, hide = true)] $(#[$fixed_meta])* $fixed: Option<$fixed_type>,)*
            $(#[arg(long, hide = true)] $removed: Option<String>,)*
        }

        /// The names of all of them.
        pub const NAMES: &[&str] = &[$(stringify!($acting),)* $(stringify!($fixed),)* $(stringify!($removed),)*];

        impl Former {
            /// Returns these settings, completed with those of `below`.
            pub(super) fn over(self, below: Self) -> Self {
                Self {
                    $($acting: self.$acting.or(below.$acting),)*
                    $($fixed: self.$fixed.or(below.$fixed),)*
                    $($removed: self.$removed.or(below.$removed),)*
                }
            }

            /// One warning for each setting that has no effect.
            pub fn warnings(&self) -> Vec<String> {
                let fixed = [$((self.$fixed.is_some(), stringify!($fixed), $instead),)*];
                let given = fixed.into_iter().filter(|(is_given, ..)| *is_given);
                given.map(|(_, name, instead)| format!("the setting {name} has no effect: {instead}")).collect()
            }

            /// The first setting that cannot be followed.
            fn removed(&self) -> Option<&'static str> {
                let removed = [$(self.$removed.as_ref().map(|_| stringify!($removed)),)*];
                removed.into_iter().flatten().next()
            }
        }
    };
}

former! {
    acting {
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        init: bool;
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        single_replica: bool;
        #[arg(value_enum)]
        peer_tls: PeerTls;
        kek_env: String;
        kek_former_env: String;
        raft_election_min: Time;
        raft_heartbeat: Time;
        raft_propose: Time;
        cluster_shards: u16;
        cluster_ticket_ttl: Time;
        cluster_ticket_margin: Time;
        cluster_doubt_wait: Time;
        cluster_backoff_base: Time;
        cluster_backoff_cap: Time;
        cluster_default_lifetime: Time;
        cluster_audit_retention: u32;
        cluster_audit_max_age: Time;
        #[arg(value_delimiter = ',', action = clap::ArgAction::Append)]
        issuers_stand_ins: Vec<EndpointOverride>;
        limit_connections_per_peer: usize;
        limit_providers: usize;
        limit_sandboxes: usize;
    }
    fixed {
        shutdown_grace: Time => "a replica that stops waits for its running mints";
        oidc_leeway: Time => "the value is 30s";
        oidc_keys_ttl: Time => "the value is 1h";
        // The example file of the release has this line; `complete` refuses other values.
        upstream_id: String => "there is no upstream gateway";
        kek_command_timeout: Time => "the value is 30s";
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        memory_core_dumps: bool => "a replica never writes core dumps";
        raft_election_max: Time => "the value is twice raft_election";
        raft_beat: Time => "the value is two heartbeats";
        raft_snapshot: Time => "the value is 10m";
        store_snapshot_after: u64 => "store_log_kib limits the log";
        store_snapshot_keep: u64 => "store_log_kib limits the log";
        store_cache_mib: u64 => "the cache has 8 MiB";
        issuers_connect_timeout: Time => "the value is 5s";
        issuers_breaker_failures: u32 => "the value is 5";
        issuers_breaker_pause: Time => "the value is 2s";
        issuers_breaker_pause_max: Time => "the value is 30s";
        limit_streams: u32 => "see docs/reference/limits.md";
        limit_greeting: Time => "see docs/reference/limits.md";
        limit_keepalive: Time => "see docs/reference/limits.md";
        limit_keepalive_timeout: Time => "see docs/reference/limits.md";
        limit_header_bytes: u32 => "see docs/reference/limits.md";
        limit_request_bytes: usize => "see docs/reference/limits.md";
        limit_request_time: Time => "see docs/reference/limits.md";
        limit_resets: usize => "see docs/reference/limits.md";
        limit_errors: usize => "see docs/reference/limits.md";
        limit_calls_burst: u32 => "the value is twice limit_calls_per_second";
        limit_failed_logins_per_minute: u32 => "see docs/reference/limits.md";
        limit_failed_logins_burst: u32 => "see docs/reference/limits.md";
        limit_routes: usize => "see docs/reference/limits.md";
        limit_profiles: usize => "see docs/reference/limits.md";
    }
    removed {
        upstream_gateway;
        upstream_ca;
        upstream_token_key;
        upstream_token_kid;
    }
}

// The options of `evermint dev`. A doc comment would replace the command's description.
#[derive(clap::Args, Debug)]
#[allow(missing_docs, reason = "clap would show it as help")]
pub struct FormerDev {
    #[arg(long, hide = true, env = "EVERMINT_DEV_DATA")]
    pub data: Option<PathBuf>,
    #[arg(long, hide = true, env = "EVERMINT_DEV_PORT_BASE")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_500))]
    port_base: Option<u16>,
    #[arg(long, hide = true, env = "EVERMINT_DEV_TOKEN_TTL")]
    token_ttl: Option<Time>,
    #[arg(long, hide = true, env = "EVERMINT_DEV_KILL_LEADER_EVERY")]
    pub kill_leader_every: Option<Time>,
    #[arg(long, hide = true, env = "EVERMINT_DEV_ONCE")]
    pub once: bool,
    #[arg(long, hide = true, env = "EVERMINT_DEV_LOG_FILTER")]
    pub log_filter: Option<String>,
}

#[allow(missing_docs, reason = "the fields say it")]
impl FormerDev {
    /// The first port. Data that are kept have the same ports in each run.
    pub fn port_base(&self) -> Option<u16> {
        self.port_base.or(self.data.as_ref().map(|_| 7443))
    }

    pub fn warning(&self) -> Option<&'static str> {
        self.token_ttl
            .map(|_| "--token-ttl has no effect: tokens last 15s")
    }
}

impl Former {
    /// With `init`, a replica starts a cluster without waiting for a number of others, unless a
    /// peer is in one.
    pub(crate) fn expect(&self) -> Option<usize> {
        [self.init, self.single_replica]
            .contains(&Some(true))
            .then_some(1)
    }

    /// The environment variable with the key-encryption key.
    pub(crate) fn kek_variable(&self) -> &str {
        self.kek_env.as_deref().unwrap_or(KEK_VARIABLE)
    }

    /// The environment variable with the previous key-encryption key.
    pub(crate) fn former_kek_variable(&self) -> &str {
        let given = self.kek_former_env.as_deref();
        given.unwrap_or(KEK_FORMER_VARIABLE)
    }

    /// Replaces the times that follow from other settings with those that were given.
    pub(crate) fn timing(&self, mut timing: RaftTiming) -> RaftTiming {
        if let Some(heartbeat) = self.raft_heartbeat {
            timing.heartbeat = heartbeat.get();
            timing.status_interval = timing.status_interval.min(heartbeat.get() * 2);
        }
        if let Some(propose) = self.raft_propose {
            timing.propose = propose.get().max(timing.election_timeout_max);
        }
        timing
    }

    /// Replaces the limits that follow from other settings with those that were given.
    pub(crate) fn bounds(&self, bounds: Bounds) -> Bounds {
        let per_peer = self.limit_connections_per_peer;
        Bounds {
            connections_per_peer: per_peer.unwrap_or(bounds.connections_per_peer),
            providers: self.limit_providers.unwrap_or(bounds.providers),
            sandboxes: self.limit_sandboxes.unwrap_or(bounds.sandboxes),
            ..bounds
        }
    }
}

impl Layer {
    /// Moves settings to their current names. Within one source, the current name counts.
    pub(super) fn renamed(mut self) -> Self {
        self.raft_election = self.raft_election.or(self.former.raft_election_min.take());
        let stand_ins = self.former.issuers_stand_ins.take();
        self.issuers_endpoint_overrides = self.issuers_endpoint_overrides.or(stand_ins);
        self
    }
}

impl Settings {
    /// Checks that the settings of earlier releases fit the others.
    pub(super) fn check_former(&self) -> Result<()> {
        let former = &self.former;
        let has_files = self.peer_tls_ca.is_some();
        if former
            .peer_tls
            .is_some_and(|way| (way == PeerTls::Files) != has_files)
        {
            return Err(usage(
                "peer_tls = \"files\" and peer_tls_ca, peer_tls_cert and peer_tls_key belong together: give all or none",
            ));
        }
        let has_kek = self.kek_file.is_some() || !self.kek_command.is_empty();
        let has_former = self.kek_former_file.is_some() || !self.kek_former_command.is_empty();
        for (name, variable, has_other) in [
            ("kek", &former.kek_env, has_kek),
            ("kek_former", &former.kek_former_env, has_former),
        ] {
            let problem = match variable {
                Some(_) if has_other => {
                    format!(
                        "{name}_file, {name}_env and {name}_command exclude each other: give one"
                    )
                }
                // Its value is not repeated: it may be the key, given by mistake.
                Some(variable) if std::env::var_os(variable).is_none() => {
                    format!("the environment variable that {name}_env names is not set")
                }
                Some(_) | None => continue,
            };
            return Err(usage(problem));
        }
        Ok(())
    }
}

/// Removes the settings of earlier releases from a file, and returns them by their whole names.
pub(super) fn take(file: &mut toml::Table) -> toml::Table {
    let mut taken = toml::Table::new();
    for name in NAMES {
        // `[cluster]` has these names today.
        let within = name.split_once('_');
        let within = within.filter(|(section, _)| *section != "cluster");
        let within = within.and_then(|(section, key)| {
            let section = file.get_mut(section)?.as_table_mut()?;
            section.remove(key)
        });
        if let Some(value) = file.remove(*name).or(within) {
            taken.insert((*name).to_owned(), value);
        }
    }
    let is_empty = |section: &toml::Value| section.as_table().is_some_and(toml::Table::is_empty);
    if file.get("upstream").is_some_and(is_empty) {
        file.remove("upstream");
    }
    taken
}

/// Refuses the settings that cannot be followed, and applies those of the cluster.
pub(super) fn complete(mut settings: Settings) -> Result<Settings> {
    let former = &settings.former;
    let other_id = former.upstream_id.as_ref().filter(|id| *id != "openshell");
    if let Some(name) = former.removed().or(other_id.map(|_| "upstream_id")) {
        return Err(usage(format!(
            "{name}: Evermint does not serve or pass on OpenShell's API; delete the setting, and \
             let OpenShell get its tokens from the token endpoint /oauth2/token: `evermint \
             integrate openshell --provider PROVIDER --client-id ID --workspace WORKSPACE` \
             prints the configuration"
        )));
    }
    let times = [
        ("ticket_ttl_ms", former.cluster_ticket_ttl),
        ("ticket_margin_ms", former.cluster_ticket_margin),
        ("doubt_wait_ms", former.cluster_doubt_wait),
        ("backoff_base_ms", former.cluster_backoff_base),
        ("backoff_cap_ms", former.cluster_backoff_cap),
        ("default_lifetime_ms", former.cluster_default_lifetime),
        ("audit_max_age_ms", former.cluster_audit_max_age),
    ];
    let times = times.map(|(name, time)| (name, time.map(Time::as_millis)));
    let retention = former.cluster_audit_retention.map(u64::from);
    let changes = times.into_iter().chain([("audit_retention", retention)]);
    let changes: BTreeMap<_, _> = changes
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect();
    settings.cluster.shards = former.cluster_shards.unwrap_or(settings.cluster.shards);
    let changed = settings.cluster.changed(&changes);
    settings.cluster = changed.map_err(|error| usage(format!("cluster settings: {error}")))?;
    Ok(settings)
}
