//! `--from-existing`: chooses between the credentials and the cloud logins on this machine.

use std::collections::BTreeMap;

use anyhow::Result;
use evermint_core::destinations::SERVER_PREFIX;
use evermint_core::profile::Profile;
use evermint_core::strategy::Strategy;
use evermint_minter::CloudTool;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use evermint_proto::v1;
use serde_json::Value;

use super::cloud_login::{CloudLogin, LoginSource, ToolSettings};
use super::discover::{self, Discovered, GoogleArgs, LocalHost, SearchedHost as _};
use super::own_server::{self, OwnServer};
use super::restrictions::Restrictions;
use crate::common::context::ClientContext;
use crate::common::hints::{hint, note_detail};

/// The settings that say where in a cloud calls go, under a name that each profile has for them.
const PLACES: [&str; 3] = ["project_id", "quota_project_id", "region"];

/// What a provider gets from this machine.
#[derive(Default)]
pub(super) struct Existing {
    /// Static credentials and secret material, by name.
    pub(super) credentials: BTreeMap<String, String>,
    /// Plain settings by name.
    pub(super) config: BTreeMap<String, String>,
    /// A refresh that runs a cloud's tool.
    pub(super) refresh: Option<v1::ConfigureRefreshRequest>,
    /// The server that a variable has named, if `config` has it as a base URL.
    pub(super) base_url: Option<OwnServer>,
}

impl Existing {
    /// The material in the credential file that `google` asks for, if any.
    pub(super) fn from_google(google: &GoogleArgs) -> Result<Self> {
        let credentials = google.find()?.map(|grant| grant.secret);
        Ok(Self {
            credentials: credentials.unwrap_or_default(),
            ..Self::default()
        })
    }
}

/// The provider for which this machine is searched.
pub(super) struct Search<'a> {
    pub(super) name: &'a str,
    pub(super) profile: &'a Profile,
    /// Its stored settings, or those from the command line.
    pub(super) settings: &'a BTreeMap<String, String>,
    /// Its stored credentials.
    pub(super) credentials: &'a [v1::Credential],
    /// The options for its refresh.
    pub(super) options: v1::ConfigureRefreshRequest,
    /// A provider that exists keeps its settings.
    pub(super) is_new: bool,
    /// The saved command that mints for it now.
    pub(super) command: Option<&'a str>,
    /// Whether it needs the keys in AWS's credentials file themselves, as for assuming a role.
    pub(super) needs_keys: bool,
    pub(super) restrictions: Restrictions,
}

impl Search<'_> {
    /// Variables and permanent keys are copied. On the personal replica, a person's login stays
    /// with the cloud's tool, because a copy would end with that login.
    pub(super) async fn run(&self, client: &ClientContext) -> Result<Existing> {
        let mut found = discover::existing(&LocalHost, self.profile)?;
        for key in &self.profile.config {
            if self.settings.keys().any(|name| key.is_called(name)) {
                found.config.remove(&key.name);
            }
        }

        let mut server =
            own_server::take_enterprise_token(&LocalHost, self.profile, self.settings, &mut found);
        if server.is_none() {
            let given = self.is_new.then_some(self.settings);
            server = own_server::of_variables(&LocalHost, self.profile, &found, given)?;
        }
        let mut base_url = None;
        if let Some(server) = server {
            // A stored `server.KEY` leads no calls anywhere, so it does not replace a base URL.
            let mut settings = self.settings.clone();
            if !self.is_new && self.profile.is_base_url(&server.setting) {
                settings.remove(&format!("{SERVER_PREFIX}{}", server.key));
            }
            if let Some((setting, value)) =
                setting_for(server.clone(), self.profile, &settings, self.is_new)?
            {
                if self.profile.is_base_url(&setting) {
                    let setting = setting.clone();
                    base_url = Some(OwnServer { setting, ..server });
                }
                found.config.insert(setting, value);
            }
        } else if !self.is_new {
            self.check_stored_server(&found)?;
        }

        let mut existing = self.choose_source(&found, client).await?;

        // A place that is only copied from this machine gives way to a program's own choice.
        for key in &self.profile.config {
            if PLACES.iter().any(|name| key.is_called(name))
                && let Some(value) = existing.config.get(&key.name).cloned()
            {
                existing.config.insert(key.default_mark(), value);
            }
        }
        Ok(Existing {
            base_url,
            ..existing
        })
    }

    /// Takes what was `found`, or else the login of a cloud's tool.
    async fn choose_source(&self, found: &Discovered, client: &ClientContext) -> Result<Existing> {
        let source = LoginSource::for_profile(
            self.profile,
            &self.known_settings(found),
            &self.options.scopes,
        );

        match (source, client.gateways.personal_replica()) {
            (Some(source), Some(replica)) => {
                let login = self.choose_login(&source, found).await?;
                let mut existing = match &login {
                    Some(login) => {
                        self.report_login(login, found);
                        if let Some(previous) = self.command {
                            login.warn_of_switch(previous, &replica);
                        }
                        Existing {
                            config: found.config.clone(),
                            refresh: Some(login.allow(&replica, &client.workspace)?),
                            ..Existing::default()
                        }
                    }
                    None => self.copy(found)?,
                };

                if let Some(settings) = tool_settings(source.tool, login.as_ref(), found).await {
                    existing.config.extend(self.adopt(&settings, found));
                }
                Ok(existing)
            }
            (_, None) if google_login_file(found).is_some() => Err(advised(
                "this machine has only a person's login of gcloud, and everybody who can use the \
                 provider in this cluster would act as that person",
                "use --from-service-account FILE or --identity; to share the login, replace \
                 --from-existing with --from-gcloud-adc",
            )),
            _ if !found.is_empty() => self.copy(found),
            (Some(source), None) => Err(advised(
                format!(
                    "{}; only the personal replica of `evermint up` can use the login of {} on this machine",
                    nothing_found(self.profile, found),
                    source.program()
                ),
                format!(
                    "on another cluster, use --identity as described in docs/guides/keyless.md, or {}",
                    give_values(self.profile)
                ),
            )),
            (None, _) => Err(advised(
                nothing_found(self.profile, found),
                give_values(self.profile),
            )),
        }
    }

    /// The provider's settings before the tool is asked, including those that a base URL implies.
    fn known_settings(&self, found: &Discovered) -> BTreeMap<String, String> {
        let mut known = self.settings.clone();
        if self.is_new {
            known.extend(found.config.clone());
        }
        self.profile.unfold_base_url(&mut known);
        known
    }

    /// The tool's login, or `None` if the provider gets a copy of what was `found`.
    async fn choose_login(
        &self,
        source: &LoginSource<'_>,
        found: &Discovered,
    ) -> Result<Option<CloudLogin>> {
        if found.is_empty() {
            self.check_login(source)?;
            if !source.takes(&self.options) {
                return Err(usage(format!(
                    "the options for minting would have no effect with the login of {}",
                    source.program()
                )));
            }
            let login = source.current_login().await;
            return login
                .map(Some)
                .inspect_err(|_| note(&nothing_found(self.profile, found)));
        }
        if found.has_variables || !source.takes(&self.options) {
            return Ok(None);
        }

        let needs_keys =
            self.needs_keys || self.settings.keys().any(|name| source.is_material(name));
        // A copy can apply the restrictions that the tool would drop.
        if self.check_login(source).is_err() {
            return Ok(None);
        }
        let is_user_file =
            google_login_file(found).is_some_and(|file| file["type"] == "authorized_user");
        let login = match source.tool {
            CloudTool::Gcloud if is_user_file => source.default_credentials().await,
            CloudTool::Aws if !needs_keys => source.current_login().await,
            CloudTool::Gcloud | CloudTool::Aws | CloudTool::Az => return Ok(None),
        };

        match login {
            // A permanent key is copied, so that the check for long-lived secrets sees it.
            Ok(login) if source.tool == CloudTool::Aws && !login.is_aws_session() => Ok(None),
            Ok(login) => Ok(Some(login)),
            Err(error) => {
                note(&format!(
                    "storing a copy of the login, which will not follow a later one: {error:#}"
                ));
                Ok(None)
            }
        }
    }

    /// Refuses a key without a variable for the provider's own server, because it may be the vendor's.
    fn check_stored_server(&self, found: &Discovered) -> Result<()> {
        let Some((server, variable)) =
            own_server::unconfirmed(self.profile, self.settings, self.credentials, found)
        else {
            return Ok(());
        };
        let problem = format!(
            "the provider sends its key to {server}, but ${variable} is not set, so \
             the key in the environment may be the vendor's"
        );
        Err(advised(
            problem,
            format!("set {variable} to the key's server, or give the key with --credential"),
        ))
    }

    /// Refuses the login of a tool if it would lift a restriction.
    fn check_login(&self, source: &LoginSource<'_>) -> Result<()> {
        let login = format!("the login of {}", source.program());
        let keeps_scopes = source.tool == CloudTool::Az;
        self.restrictions
            .check(&login, Strategy::Exec, keeps_scopes)
    }

    fn report_login(&self, login: &CloudLogin, found: &Discovered) {
        for origin in found.config_origins.iter().chain([&login.description()]) {
            note(&format!("found {origin}"));
        }
        note_detail(&format!(
            "the provider follows your next login by itself, or immediately after {}",
            hint!("provider rotate {}", self.name)
        ));
    }

    fn copy(&self, found: &Discovered) -> Result<Existing> {
        if let Some((_, grant)) = &found.refresh {
            self.restrictions
                .check(&grant.origin, grant.strategy, false)?;
        }
        for origin in found.origins.iter().chain(&found.config_origins) {
            note(&format!("found {origin}"));
        }

        let is_from_aws_file =
            !found.has_variables && found.values.contains_key("AWS_ACCESS_KEY_ID");
        let profile = is_from_aws_file.then(|| discover::aws_profile(&LocalHost));
        if let Some(profile) = &profile {
            if !self.restrictions.has_role() && discover::aws_profile_has_role(&LocalHost, profile)?
            {
                return Err(advised(
                    format!(
                        "the profile {profile} of aws assumes a role, and a copy of its keys would not"
                    ),
                    "give that role with --config AWS_ROLE_ARN=ARN",
                ));
            }
            note(&format!("these are the keys of the profile {profile}"));
        }
        if found.values.contains_key("AWS_SESSION_TOKEN") {
            let command = hint!("provider update {} --from-existing", self.name)
                .with_aws_profile(profile.as_deref());
            note(&format!(
                "this session expires at a time that Evermint does not know; after your next \
                 login, run {command}"
            ));
        }

        let mut credentials = found.values.clone();
        if let Some((_, grant)) = &found.refresh {
            credentials.extend(grant.secret.clone());
        }
        Ok(Existing {
            credentials,
            config: found.config.clone(),
            ..Existing::default()
        })
    }

    /// Returns the tool's settings that the provider gets, and prints where its calls will go.
    fn adopt(&self, settings: &ToolSettings, found: &Discovered) -> BTreeMap<String, String> {
        let mut used = self.known_settings(found);
        let added = if self.is_new {
            settings.missing_from(self.profile, &used)
        } else {
            BTreeMap::new()
        };

        used.extend(added.clone());
        settings.report(self.profile, &used);
        added
    }
}

/// The setting with which a provider gets the `server` of a key that was found. The settings on the
/// command line of a new provider take precedence, but stored ones belong to the previous key.
pub(super) fn setting_for(
    server: OwnServer,
    profile: &Profile,
    settings: &BTreeMap<String, String>,
    is_new: bool,
) -> Result<Option<(String, String)>> {
    let OwnServer {
        setting, origin, ..
    } = &server;
    match server.rival(profile, settings) {
        // An update repeats a base URL, because the previous key may have had another server.
        Some((name, value)) if *value == server.value || *value == server.exact_value() => {
            let is_repeated = !is_new && profile.is_base_url(name);
            Ok(is_repeated.then(|| (name.clone(), value.clone())))
        }
        Some((name, _)) if is_new => {
            note(&format!(
                "the key goes to the server in {name}, although {origin} names one too"
            ));
            Ok(None)
        }
        // That setting would go on to decide.
        Some((name, url))
            if name != setting
                && name.starts_with(SERVER_PREFIX)
                && !profile.is_base_url(setting) =>
        {
            if own_server::host_of(url) == own_server::host_of(&server.value) {
                return Ok(None);
            }
            Err(advised(
                format!("{origin} names another server for the key than the setting {name}"),
                "give the key and its server with --credential and --config",
            ))
        }
        Some(_) | None => {
            note(&format!("found {setting} from {origin}"));
            Ok(Some((setting.clone(), server.exact_value())))
        }
    }
}

/// The project and the region that belong to the credentials, if the tool decides them.
async fn tool_settings(
    tool: CloudTool,
    login: Option<&CloudLogin>,
    found: &Discovered,
) -> Option<ToolSettings> {
    // Google's key files name their own project.
    let file = google_login_file(found);
    if tool == CloudTool::Gcloud && login.is_none() && file.is_none() {
        return None;
    }

    let mut settings = ToolSettings::ask(tool, login.map(CloudLogin::path)).await;
    if let Some(project) = login.and_then(|login| login.project.as_ref()) {
        settings.set_project(project);
    }
    if let Some(project) = file
        .as_ref()
        .and_then(|file| file["quota_project_id"].as_str())
    {
        settings.set_quota_project(project);

        // Google's libraries ask gcloud for the project only if the file is gcloud's own.
        let named = LocalHost.variable("GOOGLE_APPLICATION_CREDENTIALS");
        if named.is_some_and(|path| !path.ends_with("/application_default_credentials.json")) {
            settings.set_project(project);
        }
    }
    Some(settings)
}

/// The application default credentials, if they come from a person's login.
fn google_login_file(found: &Discovered) -> Option<Value> {
    let (_, grant) = found.refresh.as_ref()?;
    if grant.strategy != Strategy::GoogleAuthorizedUser {
        return None;
    }
    serde_json::from_str(grant.secret.values().next()?).ok()
}

/// The remedy if nothing was found. It has the variable of a type that takes one static key.
fn give_values(profile: &Profile) -> String {
    let variable = match profile.credentials.as_slice() {
        [only] if only.refresh.is_empty() => only.env_vars.first().map(ToString::to_string),
        _ => None,
    };
    let name = variable.as_deref().unwrap_or("NAME");
    format!("replace --from-existing with --credential {name}=@FILE")
}

fn nothing_found(profile: &Profile, found: &Discovered) -> String {
    let places = found.searched.join(", ");
    format!("nothing was found for {}: looked at {places}", profile.id)
}
