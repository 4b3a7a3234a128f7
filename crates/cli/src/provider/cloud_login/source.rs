//! Asks a cloud's tool for a token once, to learn whether it has a login and whose that is.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use evermint_core::id::CredentialKey;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::profile::{Profile, RefreshSpec};
use evermint_core::strategy::Strategy;
use evermint_minter::{CloudTool, CommandLine, TriedCommand, try_command};
use evermint_process::exit::advised;
use evermint_proto::v1;

use super::CloudLogin;
use super::command::command_line;
use crate::common::prompt::ProgressLine;
use crate::provider::discover::{LocalHost, SearchedHost as _};

/// How long a tool may take. Its first start after an installation is slow.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The tool whose login can mint a credential of a profile.
pub(in crate::provider) struct LoginSource<'a> {
    tool: CloudTool,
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

    /// The login that the tool uses now.
    pub(in crate::provider) async fn current_login(&self) -> Result<CloudLogin> {
        match self.tool {
            CloudTool::Gcloud => self.gcloud_login().await,
            CloudTool::Az => self.az_login().await,
            CloudTool::Aws => self.aws_login().await,
        }
    }

    /// The login in gcloud's application default credentials.
    pub(in crate::provider) async fn default_credentials(
        &self,
        quota_project: Option<&str>,
    ) -> Result<CloudLogin> {
        let (mut login, _) = self
            .try_login(&[
                "auth",
                "application-default",
                "print-access-token",
                "--format=json(token,expiry.datetime,id_token)",
            ])
            .await?;
        // This command has no option that selects an account, so only the check of each token notices a switch.
        ensure!(
            login.line.account.is_some(),
            "gcloud does not say whose login it is"
        );

        for name in ["project_id", "quota_project_id"] {
            let setting = quota_project.map(|project| (name, project.to_owned()));
            login.settings.extend(setting);
        }
        Ok(login)
    }

    async fn gcloud_login(&self) -> Result<CloudLogin> {
        let (mut login, tried) = self
            .try_login(&[
                "config",
                "config-helper",
                "--force-auth-refresh",
                "--format=json",
            ])
            .await?;

        let account = tried.owner.gcloud_account;
        let account = account.context("gcloud does not say whose login it is")?;
        login.line.command.extend(["--account".to_owned(), account]);
        let project = tried.owner.project;
        login.settings.extend(project.map(|id| ("project_id", id)));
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
        login.line.command.extend(["--tenant".to_owned(), tenant]);
        Ok(login)
    }

    async fn aws_login(&self) -> Result<CloudLogin> {
        let name = ["AWS_DEFAULT_PROFILE", "AWS_PROFILE"]
            .into_iter()
            .find_map(|variable| LocalHost.variable(variable));
        let name = name.as_deref().unwrap_or("default");

        let (mut login, _) = self
            .try_login(&[
                "configure",
                "export-credentials",
                "--format",
                "process",
                "--profile",
                name,
            ])
            .await?;

        let region = command_line(
            self.tool,
            &["configure", "get", "region", "--profile", name],
        )?;
        let region = first_line(&region).await;
        login.settings.extend(region.map(|name| ("region", name)));
        Ok(login)
    }

    async fn try_login(&self, arguments: &[&str]) -> Result<(CloudLogin, TriedCommand)> {
        let mut line = command_line(self.tool, arguments)?;

        let mut progress = ProgressLine::default();
        progress.show(&format!("asking {} for a token", self.program()));
        let tried = try_command(self.program(), &line, TIMEOUT).await;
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
            settings: Vec::new(),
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

/// The first line that a command prints; `None` if it fails.
async fn first_line(line: &CommandLine) -> Option<String> {
    let (program, arguments) = line.command.split_first()?;
    let mut command = tokio::process::Command::new(program);
    command
        .args(arguments)
        .envs(&line.env)
        .stdin(Stdio::null())
        .kill_on_drop(true);

    let output = tokio::time::timeout(TIMEOUT, command.output()).await;
    let output = output.ok()?.ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.lines().next()?.trim().to_owned())
}
