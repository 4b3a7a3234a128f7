//! `--from-existing`: chooses between the credentials and the cloud logins on this machine.

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::profile::Profile;
use evermint_core::strategy::Strategy;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use serde_json::Value;

use super::cloud_login::{CloudLogin, LoginSource};
use super::discover::{self, Discovered, DiscoveredGrant, LocalHost};
use crate::common::context::ClientContext;

const GIVE_VALUES: &str = "give the values with --credential KEY=@FILE, KEY=- or KEY=env:NAME";

/// What a provider gets from this machine.
#[derive(Default)]
pub(super) struct Existing {
    /// Static credentials and secret material, by name.
    pub(super) credentials: BTreeMap<String, String>,
    /// Plain settings by name.
    pub(super) config: BTreeMap<String, String>,
    /// A refresh that runs a cloud's tool.
    pub(super) refresh: Option<v1::ConfigureRefreshRequest>,
}

impl Existing {
    /// The material in one of Google's credential files.
    pub(super) fn from_grant(grant: DiscoveredGrant) -> Self {
        note(&format!("found {}", grant.origin));
        Self {
            credentials: grant.secret,
            ..Self::default()
        }
    }

    /// Searches this machine for a provider that has these `settings`, and these `options` for its refresh.
    ///
    /// Variables and files come first. Without any, the login of the cloud's tool is used.
    pub(super) async fn find(
        profile: &Profile,
        settings: &BTreeMap<String, String>,
        options: &v1::ConfigureRefreshRequest,
        client: &ClientContext,
    ) -> Result<Self> {
        let mut found = discover::existing(&LocalHost, profile)?;
        let mut known_settings = found.config.clone();
        known_settings.extend(settings.clone());

        let source = LoginSource::for_profile(profile, &known_settings, &options.scopes);
        let replica = client.gateways.personal_replica();
        let login = match (&source, &replica) {
            (Some(source), Some(_)) if found.is_empty() => {
                if !source.takes(options) {
                    return Err(usage(format!(
                        "the options for minting would have no effect with the login of {}",
                        source.program()
                    )));
                }
                let login = source.current_login().await;
                Some(login.inspect_err(|_| note(&nothing_found(profile, &found)))?)
            }
            (Some(source), Some(_)) if source.takes(options) => {
                follow_user_file(source, &found).await
            }
            (Some(source), None) if found.is_empty() => {
                return Err(advised(
                    format!(
                        "{}; only the personal replica of `evermint up` can use the login of {} on this machine",
                        nothing_found(profile, &found),
                        source.program()
                    ),
                    format!(
                        "on another cluster, use --identity as described in docs/guides/keyless.md, or {GIVE_VALUES}"
                    ),
                ));
            }
            (None, _) if found.is_empty() => {
                return Err(advised(nothing_found(profile, &found), GIVE_VALUES));
            }
            _ => None,
        };

        let mut refresh = None;
        if let Some((login, replica)) = login.zip(replica) {
            refresh = Some(login.allow(&replica, &client.workspace)?);
            if let Some((_, file)) = found.refresh.take() {
                found
                    .origins
                    .retain(|origin| !origin.ends_with(&file.origin));
            }
            found.origins.push(login.description());
            found
                .config
                .extend(login.missing_settings(profile, &known_settings));
        }

        for origin in &found.origins {
            note(&format!("found {origin}"));
        }
        let mut credentials = found.values;
        credentials.extend(
            found
                .refresh
                .into_iter()
                .flat_map(|(_, grant)| grant.secret),
        );
        Ok(Self {
            credentials,
            config: found.config,
            refresh,
        })
    }
}

/// Lets gcloud read a person's application default credentials at each refresh, because a stored copy would end with
/// the login. Returns `None` if the file has to be copied after all.
async fn follow_user_file(source: &LoginSource<'_>, found: &Discovered) -> Option<CloudLogin> {
    let (_, grant) = found.refresh.as_ref()?;
    let file: Value = serde_json::from_str(grant.secret.values().next()?).ok()?;
    if grant.strategy != Strategy::GoogleAuthorizedUser || file["type"] != "authorized_user" {
        return None;
    }

    let quota_project = file["quota_project_id"].as_str();
    match source.default_credentials(quota_project).await {
        Ok(login) => Some(login),
        Err(error) => {
            note(&format!(
                "storing a copy of the login, which will not follow a later one: {error:#}"
            ));
            None
        }
    }
}

fn nothing_found(profile: &Profile, found: &Discovered) -> String {
    let places = found.searched.join(", ");
    format!("nothing was found for {}: looked at {places}", profile.id)
}
