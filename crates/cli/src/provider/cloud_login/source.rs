//! Asks a cloud's tool for a token once, to learn whether it has a login and whose that is.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use evermint_core::id::CredentialKey;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::profile::{Profile, RefreshSpec};
use evermint_core::strategy::Strategy;
use evermint_minter::{CloudTool, TriedCommand};
use evermint_process::exit::advised;
use evermint_proto::v1;

use super::CloudLogin;
use super::command::{command_line, try_with_shortest_path};
use crate::common::prompt::ProgressLine;
use crate::provider::discover::{LocalHost, aws_profile};

/// The tool whose login can mint a credential of a profile.
pub(in crate::provider) struct LoginSource<'a> {
    pub(in crate::provider) tool: CloudTool,
    profile: &'a Profile,
    spec: &'a RefreshSpec,
    key: &'a CredentialKey,
    /// The API that a token of Microsoft Entra is for.
    resource: Option<String>,
}

impl<'a> LoginSource<'a> {
    /// Recognizes the cloud by the ways in which the profile mints.
    pub(in crate::provider) fn for_profile(
        profile: &'a Profile,
        settings: &BTreeMap<String, String>,
        scopes: &[String],
    ) -> Option<Self> {
        let mut specs = profile.credentials.iter().flat_map(|credential| {
            let specs = credential.refresh.iter();
            specs.filter_map(|spec| Some((credential.env_vars.first()?, spec)))
        });

        specs.find_map(|(key, spec)| {
            let (tool, resource) = if spec.strategy == Strategy::GoogleAuthorizedUser {
                (CloudTool::Gcloud, None)
            } else if spec.strategy == Strategy::AwsStsAssumeRole {
                (CloudTool::Aws, None)
            } else if spec.is_of_entra() {
                let resource = entra_resource(profile, spec, settings, scopes)?;
                (CloudTool::Az, Some(resource))
            } else {
                return None;
            };

            Some(Self {
                tool,
                profile,
                spec,
                key,
                resource,
            })
        })
    }

    pub(in crate::provider) fn program(&self) -> &'static str {
        self.tool.program()
    }

    /// Whether the tool can follow the options of a refresh. Only az takes one: the scope.
    pub(in crate::provider) fn takes(&self, options: &v1::ConfigureRefreshRequest) -> bool {
        let mut others = options.clone();
        if self.tool == CloudTool::Az && others.scopes.len() == 1 {
            others.scopes.clear();
        }
        others == v1::ConfigureRefreshRequest::default()
    }

    /// Whether a setting is material for the profile's own way to mint, such as a role to assume.
    pub(in crate::provider) fn is_material(&self, name: &str) -> bool {
        self.spec
            .material
            .iter()
            .any(|material| material.is_called(name))
            && !self.profile.config.iter().any(|key| key.is_called(name))
    }

    /// The login that the tool uses now.
    pub(in crate::provider) async fn current_login(&self) -> Result<CloudLogin> {
        match self.tool {
            CloudTool::Gcloud => self.gcloud_login().await,
            CloudTool::Az => self.az_login().await,
            CloudTool::Aws => self.aws_login().await,
        }
    }

    /// The login in gcloud's application default credentials.
    pub(in crate::provider) async fn default_credentials(&self) -> Result<CloudLogin> {
        let (login, _) = self
            .try_login(&[
                "auth",
                "application-default",
                "print-access-token",
                "--format=json[private](token,expiry.datetime,id_token)",
            ])
            .await?;
        // This command has no option that selects an account, so only the check of each token
        // notices a switch.
        ensure!(
            login.line.account.is_some(),
            "gcloud does not say whose login it is"
        );
        Ok(login)
    }

    async fn gcloud_login(&self) -> Result<CloudLogin> {
        let (mut login, tried) = self
            .try_login(&[
                "config",
                "config-helper",
                "--force-auth-refresh",
                // Without `private`, gcloud copies the token to its log.
                "--format=json[private]",
            ])
            .await?;

        let account = tried.owner.gcloud_account;
        let account = account.context("gcloud does not say whose login it is")?;
        login.line.command.extend(["--account".to_owned(), account]);
        Ok(login)
    }

    async fn az_login(&self) -> Result<CloudLogin> {
        let resource = self.resource.as_deref().unwrap_or_default();
        let (mut login, tried) = self
            .try_login(&[
                "account",
                "get-access-token",
                "--resource",
                resource,
                "--output",
                "json",
            ])
            .await?;

        let tenant = tried.owner.tenant;
        let tenant = tenant.context("az does not say which tenant its login is for")?;
        login
            .line
            .env
            .insert(CloudTool::TENANT_VARIABLE.to_owned(), tenant.clone());

        // With `--tenant`, az would use whichever user is selected at the time.
        login.line.command.extend(match tried.owner.subscription {
            Some(subscription) => ["--subscription".to_owned(), subscription],
            None => ["--tenant".to_owned(), tenant],
        });
        Ok(login)
    }

    async fn aws_login(&self) -> Result<CloudLogin> {
        let (login, _) = self
            .try_login(&[
                "configure",
                "export-credentials",
                "--format",
                "process",
                "--profile",
                &aws_profile(&LocalHost),
            ])
            .await?;
        Ok(login)
    }

    async fn try_login(&self, arguments: &[&str]) -> Result<(CloudLogin, TriedCommand)> {
        let mut line = command_line(self.tool, arguments)?;

        let mut progress = ProgressLine::default();
        progress.show(&format!("asking {} for a token", self.program()));
        let tried = try_with_shortest_path(self.tool, &mut line).await;
        let tried = tried.map_err(|failure| advised(failure.cause, failure.remedy))?;
        line.account.clone_from(&tried.owner.account);

        let outputs = self.profile.output_keys(self.spec).into_iter();
        let outputs = outputs
            .filter(|(output, _)| tried.outputs.contains(output))
            .map(|(output, key)| (output, key.to_string()));
        let login = CloudLogin {
            tool: self.tool,
            line,
            key: self.key.clone(),
            outputs: outputs.collect(),
            project: tried.owner.project.clone(),
        };
        Ok((login, tried))
    }
}

/// The API in the scope `RESOURCE/.default`, which is the user's or else the profile's.
fn entra_resource(
    profile: &Profile,
    spec: &RefreshSpec,
    settings: &BTreeMap<String, String>,
    scopes: &[String],
) -> Option<String> {
    let request = RefreshRequest {
        scopes: scopes.to_vec(),
        ..RefreshRequest::default()
    };
    let scopes = profile.plan(spec, settings, request).config.scopes;

    let scope = scopes.first()?;
    Some(scope.strip_suffix("/.default").unwrap_or(scope).to_owned())
}
