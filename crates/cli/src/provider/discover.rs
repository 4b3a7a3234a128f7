//! Finds credentials on an operator's machine: gcloud's application default credentials, key files
//! of service accounts, and variables and files that a provider's profile names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use evermint_core::id::CredentialKey;
use evermint_core::profile::google_file::{self, GoogleFileType};
use evermint_core::profile::{Auth, DiscoveryFile, Profile, ProfileCredential};
use evermint_core::strategy::Strategy;
use evermint_environment::aws::ini_section;
use evermint_process::exit::{advised, usage};
use evermint_process::stdio::note;
use serde_json::Value;

/// Maximum length of a credential file, in bytes.
const FILE_MAX: usize = 64 << 10;

/// The kind of file in which gcloud keeps application default credentials.
const GCLOUD_ADC: &str = "gcloud-adc";

/// The scope for all of Google Cloud, which Google's own tools request.
const CLOUD_PLATFORM: &str = "https://www.googleapis.com/auth/cloud-platform";

/// Options that read Google's credentials from this machine.
#[derive(clap::Args, Debug)]
#[group(id = "google", multiple = false)]
pub struct GoogleArgs {
    /// Mint with gcloud's application default credentials, which determine strategy and material.
    #[arg(long)]
    from_gcloud_adc: bool,
    /// Mint with the key file of a Google service account, which determines strategy and material.
    #[arg(long, value_name = "FILE")]
    from_service_account: Option<PathBuf>,
}

impl GoogleArgs {
    /// Reads the credentials; `None` if no option is given.
    pub fn find(&self) -> Result<Option<DiscoveredGrant>> {
        let grant = match &self.from_service_account {
            Some(path) => service_account(&LocalHost, path)?,
            None if self.from_gcloud_adc => gcloud_adc(&LocalHost)?,
            None => return Ok(None),
        };
        note(&format!("found {}", grant.origin));
        Ok(Some(grant))
    }
}

/// The machine on which credentials are searched.
pub trait SearchedHost {
    /// An environment variable; empty ones count as not set.
    fn variable(&self, name: &str) -> Option<String>;
    /// The content of a file; `None` if there is none.
    fn file(&self, path: &Path) -> Result<Option<String>>;
}

/// This machine.
#[derive(Clone, Copy, Debug)]
pub struct LocalHost;

impl SearchedHost for LocalHost {
    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok().filter(|v| !v.trim().is_empty())
    }

    fn file(&self, path: &Path) -> Result<Option<String>> {
        let origin = evermint_files::shown(path);
        match evermint_files::read_text(path, FILE_MAX) {
            Ok(text) => Ok(Some(text.to_string())),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).context(format!("cannot read {origin}")),
        }
    }
}

/// A way to mint a credential with the found data.
#[derive(Clone, PartialEq, Eq)]
pub struct DiscoveredGrant {
    /// The strategy that accepts the data.
    pub strategy: Strategy,
    /// Secret material.
    pub secret: BTreeMap<String, String>,
    /// Scopes, if the operator gives no others.
    pub scopes: Vec<String>,
    /// The place where it was found, for messages.
    pub origin: String,
}

impl std::fmt::Debug for DiscoveredGrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DiscoveredGrant({} from {})", self.strategy, self.origin)
    }
}

/// The credentials that were found for a provider.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Discovered {
    /// Values of static credentials by key.
    pub values: BTreeMap<String, String>,
    /// Whether any of those comes from an environment variable.
    pub has_variables: bool,
    /// Plain settings by name.
    pub config: BTreeMap<String, String>,
    /// A refresh, and the key of the credential that it mints.
    pub refresh: Option<(String, DiscoveredGrant)>,
    /// The places where the credentials were found, for messages.
    pub origins: Vec<String>,
    /// The places where the settings were found.
    pub config_origins: Vec<String>,
    /// The places that were searched, for messages.
    pub searched: Vec<String>,
}

impl std::fmt::Debug for Discovered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Discovered({:?})", self.origins)
    }
}

/// Returns gcloud's application default credentials, from the place that Google's libraries use.
fn gcloud_adc(machine: &dyn SearchedHost) -> Result<DiscoveredGrant> {
    let file = DiscoveryFile {
        env_var: "GOOGLE_APPLICATION_CREDENTIALS".to_owned(),
        path: "~/.config/gcloud/application_default_credentials.json".to_owned(),
        kind: GCLOUD_ADC.to_owned(),
    };
    match find_file(machine, &file)? {
        Some((path, text)) => parse_google_file(&path, &text),
        None => Err(advised(
            "there are no application default credentials: GOOGLE_APPLICATION_CREDENTIALS names no file, and gcloud has written none",
            "`gcloud auth application-default login`, or name a key file with --from-service-account",
        )),
    }
}

/// Returns the key file of a service account.
fn service_account(machine: &dyn SearchedHost, path: &Path) -> Result<DiscoveredGrant> {
    let text = machine
        .file(path)?
        .ok_or_else(|| usage(format!("there is no file {}", path.display())))?;
    let grant = parse_google_file(path, &text)?;
    let (origin, strategy) = (&grant.origin, grant.strategy);
    if strategy != Strategy::GoogleServiceAccountJwt {
        return Err(advised(
            format!("{origin} is not a key file of a service account: it is for {strategy}"),
            "--from-gcloud-adc takes application default credentials of every kind",
        ));
    }
    Ok(grant)
}

/// Returns every credential on the machine that `profile` describes.
pub fn existing(machine: &dyn SearchedHost, profile: &Profile) -> Result<Discovered> {
    let mut found = Discovered::default();

    let credentials = profile.discovery.credentials.iter();
    for credential in credentials.filter_map(|name| profile.credential(name)) {
        found.take_variable(machine, credential);
    }

    for key in &profile.config {
        let set = key.env_vars.iter().find_map(|variable| {
            let value = machine.variable(variable.as_str())?;
            Some((variable, value))
        });
        if let Some((variable, value)) = set {
            found
                .config_origins
                .push(format!("{} from ${variable}", key.name));
            found.config.insert(key.name.clone(), value);
        }
    }

    for file in &profile.discovery.files {
        found
            .searched
            .push(format!("{} ({})", file.path, file.kind));
        let Some((path, text)) = find_file(machine, file)? else {
            continue;
        };
        match file.kind.as_str() {
            GCLOUD_ADC | "google-service-account" => {
                found.take_grant(profile, parse_google_file(&path, &text)?);
            }
            // A session token from the file would not belong to a key from the environment.
            "aws-credentials"
                if found.values.contains_key("AWS_ACCESS_KEY_ID")
                    && found.values.contains_key("AWS_SECRET_ACCESS_KEY") => {}
            "aws-credentials" => {
                found.take_values(profile, &path, ini_section(&text, &aws_profile(machine)));
            }
            // Skip unknown fields of a newer profile version.
            _ => {}
        }
    }

    if found.is_empty() {
        find_exchanged_key(machine, profile, &mut found);
    }

    // A type can take another kind of key in place of its usual one, such as `ANTHROPIC_AUTH_TOKEN`.
    let listed = &profile.discovery.credentials;
    for credential in &profile.credentials {
        let is_other = !listed.contains(&credential.name) && credential.auth != Auth::Unspecified;
        if is_other && !listed.is_empty() && found.is_empty() {
            found.take_variable(machine, credential);
        }
    }
    Ok(found)
}

/// Looks for an API key that the cluster exchanges for tokens, such as `WATSONX_APIKEY`.
///
/// Only the service's own variables count. A key for the vendor's whole cloud allows more than the
/// user would expect to copy.
fn find_exchanged_key(machine: &dyn SearchedHost, profile: &Profile, found: &mut Discovered) {
    let credentials = profile.discovery.credentials.iter();
    for credential in credentials.filter_map(|name| profile.credential(name)) {
        let [refresh] = credential.refresh.as_slice() else {
            continue;
        };
        let [key] = refresh.material.as_slice() else {
            continue;
        };

        let first_variable = credential.env_vars.first().map(|name| name.as_str());
        let service = first_variable.and_then(|name| name.split('_').next());
        let names = key.aliases.iter();
        for name in names.filter(|name| key.secret && name.split('_').next() == service) {
            found.searched.push(format!("${name}"));
            if let Some(value) = machine.variable(name) {
                found.origins.push(format!("{name} from the environment"));
                found.values.insert(name.clone(), value);
                found.has_variables = true;
                return;
            }
        }
    }
}

/// The profile that version 2 of `aws` selects.
pub(super) fn aws_profile(machine: &dyn SearchedHost) -> String {
    let name = machine
        .variable("AWS_PROFILE")
        .or_else(|| machine.variable("AWS_DEFAULT_PROFILE"));
    name.unwrap_or_else(|| "default".to_owned())
}

/// Whether `aws` would assume a role for the profile `name`, instead of using its keys directly.
pub(super) fn aws_profile_has_role(machine: &dyn SearchedHost, name: &str) -> Result<bool> {
    for (env_var, path) in [
        ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        ("AWS_CONFIG_FILE", "~/.aws/config"),
    ] {
        let named = machine.variable(env_var).map(PathBuf::from);
        let Some(path) = named.or_else(|| usual_path(machine, path)) else {
            continue;
        };
        let text = machine.file(&path)?.unwrap_or_default();
        let mut sections = [name.to_owned(), format!("profile {name}")].into_iter();
        if sections.any(|section| ini_section(&text, &section).contains_key("role_arn")) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Discovered {
    /// Whether no credential was found. Settings do not count.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty() && self.refresh.is_none()
    }

    /// Uses the first variable of a credential that is set.
    fn take_variable(&mut self, machine: &dyn SearchedHost, credential: &ProfileCredential) {
        for key in &credential.env_vars {
            self.searched.push(format!("${key}"));
            if let Some(value) = machine.variable(key.as_str()) {
                self.origins.push(format!("{key} from the environment"));
                self.values.insert(key.to_string(), value);
                self.has_variables = true;
                return;
            }
        }
    }

    /// Uses a grant for the first credential that the profile mints in this way. Environment
    /// variables have priority.
    fn take_grant(&mut self, profile: &Profile, grant: DiscoveredGrant) {
        let is_given = |key: &CredentialKey| self.values.contains_key(key.as_str());
        let all = profile.credentials.iter();
        let minted = all.filter(|c| c.refresh_by(grant.strategy).is_some());
        let mut missing = minted.filter(|c| !c.env_vars.iter().any(is_given));
        let key = missing.find_map(|c| c.env_vars.first());
        if let (Some(key), None) = (key, &self.refresh) {
            self.origins.push(format!("{key} from {}", grant.origin));
            self.refresh = Some((key.to_string(), grant));
        }
    }

    /// Uses the values whose names, in upper case, are keys of the profile.
    fn take_values(&mut self, profile: &Profile, path: &Path, values: BTreeMap<String, String>) {
        for (name, value) in values {
            let key = name.to_ascii_uppercase();
            let known = profile.credentials.iter().flat_map(|c| &c.env_vars);
            if known.into_iter().any(|k| k.as_str() == key) && !self.values.contains_key(&key) {
                self.origins.push(format!("{key} from {}", path.display()));
                self.values.insert(key, value);
            }
        }
    }
}

/// Returns the file from the path in its variable, or from its usual path.
fn find_file(
    machine: &dyn SearchedHost,
    file: &DiscoveryFile,
) -> Result<Option<(PathBuf, String)>> {
    let named = Some(&file.env_var).filter(|name| !name.is_empty());
    if let Some(path) = named.and_then(|name| machine.variable(name)) {
        let shown = evermint_files::shown(path.as_ref());
        let missing = || {
            usage(format!(
                "{} names {shown}, which does not exist",
                file.env_var
            ))
        };
        let text = machine.file(path.as_ref())?.ok_or_else(missing)?;
        return Ok(Some((path.into(), text)));
    }

    let Some(path) = usual_path(machine, &file.path) else {
        return Ok(None);
    };
    let text = machine.file(&path)?;
    Ok(text.map(|text| (path, text)))
}

fn usual_path(machine: &dyn SearchedHost, path: &str) -> Option<PathBuf> {
    if let Some(name) = path.strip_prefix("~/.config/gcloud/")
        && let Some(directory) = machine.variable("CLOUDSDK_CONFIG")
    {
        return Some(Path::new(&directory).join(name));
    }

    match path.strip_prefix("~/") {
        Some(rest) => Some(Path::new(&machine.variable("HOME")?).join(rest)),
        None => Some(PathBuf::from(path)),
    }
}

/// Returns the grant in one of Google's credential files.
fn parse_google_file(path: &Path, text: &str) -> Result<DiscoveredGrant> {
    let origin = path.display().to_string();
    // The parser's error could quote the file.
    let json: Value = serde_json::from_str(text).map_err(|e| {
        anyhow!(
            "{origin} is not JSON (line {}, column {})",
            e.line(),
            e.column()
        )
    })?;

    // With an impersonated service account, gcloud nests the credentials.
    let is_impersonating = json["type"] == google_file::IMPERSONATED;
    let json = if is_impersonating {
        &json["source_credentials"]
    } else {
        &json
    };
    let field = |name: &str| {
        json[name]
            .as_str()
            .ok_or_else(|| anyhow!("{origin} has no {name}"))
    };

    let kind = field("type")?;
    let Some(known) = GoogleFileType::named(kind) else {
        return Err(advised(
            format!("{origin} holds credentials of type {kind:?}, which Evermint does not support"),
            "use a service account key, gcloud's user credentials or an external account",
        ));
    };
    let (strategy, material) = (known.strategy, known.material);
    for name in known.fields {
        field(name)?;
    }

    Ok(DiscoveredGrant {
        strategy,
        secret: BTreeMap::from([(material.to_owned(), text.trim().to_owned())]),
        // The grant of a user has its own scopes.
        scopes: match strategy {
            Strategy::GoogleAuthorizedUser if !is_impersonating => Vec::new(),
            _ => vec![CLOUD_PLATFORM.to_owned()],
        },
        origin,
    })
}

#[cfg(test)]
mod tests {
    use evermint_core::profile::{ConfigKey, Discovery, ProfileCredential, RefreshSpec, TokenUrl};

    use super::*;

    /// A simulated machine.
    #[derive(Default)]
    struct Fake {
        variables: BTreeMap<&'static str, &'static str>,
        files: BTreeMap<&'static str, &'static str>,
    }

    impl SearchedHost for Fake {
        fn variable(&self, name: &str) -> Option<String> {
            self.variables.get(name).map(|v| (*v).to_owned())
        }

        fn file(&self, path: &Path) -> Result<Option<String>> {
            let path = path.to_str().unwrap();
            Ok(self.files.get(path).map(|v| (*v).to_owned()))
        }
    }

    const USER: &str = r#"{"type":"authorized_user","client_id":"id","client_secret":"cs","refresh_token":"rt","quota_project_id":"q"}"#;
    const SERVICE: &str = r#"{"type":"service_account","client_email":"a@b","private_key":"pk"}"#;
    const ADC: &str = "/home/op/.config/gcloud/application_default_credentials.json";

    fn machine(
        variables: &[(&'static str, &'static str)],
        files: &[(&'static str, &'static str)],
    ) -> Fake {
        let mut fake = Fake {
            variables: variables.iter().copied().collect(),
            files: files.iter().copied().collect(),
        };
        fake.variables.insert("HOME", "/home/op");
        fake
    }

    #[test]
    fn a_key_that_is_exchanged_for_tokens_is_found_under_the_services_own_names() {
        let catalog = evermint_profiles::catalog();
        let mut profiles = catalog.builtin();
        let watsonx = profiles.find(|p| p.id.as_str() == "ibm-watsonx").unwrap();

        for (variables, expected) in [
            (&[("WATSONX_APIKEY", "k")][..], &["WATSONX_APIKEY"][..]),
            (&[("WATSONX_API_KEY", "k")], &["WATSONX_API_KEY"]),
            (
                &[("WATSONX_APIKEY", "k"), ("WATSONX_TOKEN", "t")],
                &["WATSONX_TOKEN"],
            ),
            (&[("IBMCLOUD_API_KEY", "k")], &[]),
        ] {
            let found = existing(&machine(variables, &[]), watsonx).unwrap();
            assert_eq!(
                Vec::from_iter(found.values.keys()),
                expected,
                "{variables:?}"
            );
        }
    }

    #[test]
    fn application_default_credentials_are_looked_for_where_gcloud_puts_them() {
        for (variables, path) in [
            (&[][..], ADC),
            (
                &[("CLOUDSDK_CONFIG", "/g")],
                "/g/application_default_credentials.json",
            ),
            (&[("GOOGLE_APPLICATION_CREDENTIALS", "/k.json")], "/k.json"),
        ] {
            let grant = gcloud_adc(&machine(variables, &[(path, SERVICE)])).unwrap();
            assert_eq!(grant.strategy, Strategy::GoogleServiceAccountJwt);
            assert_eq!(grant.secret["service_account_json"], SERVICE);
            assert_eq!(grant.origin, path);
        }
    }

    #[test]
    fn each_kind_of_credentials_has_its_strategy() {
        let external = r#"{"type":"external_account","audience":"a","subject_token_type":"t"}"#;
        for (file, strategy, material, scopes) in [
            (
                SERVICE,
                Strategy::GoogleServiceAccountJwt,
                "service_account_json",
                1,
            ),
            (
                USER,
                Strategy::GoogleAuthorizedUser,
                "authorized_user_json",
                0,
            ),
            (
                external,
                Strategy::GoogleExternalAccount,
                "external_account_json",
                1,
            ),
        ] {
            let grant = gcloud_adc(&machine(&[], &[(ADC, file)])).unwrap();
            assert_eq!(grant.strategy, strategy);
            assert_eq!(
                grant.secret,
                BTreeMap::from([(material.to_owned(), file.to_owned())])
            );
            assert_eq!(grant.scopes.len(), scopes);
        }
    }

    #[test]
    fn credentials_that_cannot_be_used_are_told_without_showing_them() {
        for (variables, files, told) in [
            (
                &[][..],
                &[][..],
                "there are no application default credentials",
            ),
            (
                &[("GOOGLE_APPLICATION_CREDENTIALS", "/no")],
                &[],
                "names /no, which does not exist",
            ),
            (&[], &[(ADC, "{\"type\": hunter2")], "is not JSON (line 1"),
            (
                &[],
                &[(ADC, r#"{"type":"authorized_user","client_id":"hunter2"}"#)],
                "has no client_secret",
            ),
            (
                &[],
                &[(ADC, r#"{"type":"gdch_service_account","x":"hunter2"}"#)],
                "gdch_service_account",
            ),
            (&[], &[(ADC, r#"{"x":"hunter2"}"#)], "has no type"),
        ] {
            let error = format!("{:#}", gcloud_adc(&machine(variables, files)).unwrap_err());
            assert!(error.contains(told), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
        let wrong = service_account(&machine(&[], &[("/k", USER)]), Path::new("/k"));
        assert!(
            wrong
                .unwrap_err()
                .to_string()
                .contains("not a key file of a service account")
        );
    }

    #[test]
    fn nothing_that_was_found_shows_in_debug() {
        let grant = gcloud_adc(&machine(&[], &[(ADC, USER)])).unwrap();
        let found = Discovered {
            values: BTreeMap::from([("K".to_owned(), "hunter2".to_owned())]),
            refresh: Some(("T".to_owned(), grant.clone())),
            origins: vec!["K from the environment".to_owned()],
            ..Discovered::default()
        };
        let shown = format!("{grant:?} {found:?}");
        assert!(
            !shown.contains("hunter2") && !shown.contains("rt"),
            "{shown}"
        );
    }

    fn credential(name: &str, env_vars: &[&str], strategy: Option<Strategy>) -> ProfileCredential {
        let spec = |strategy| RefreshSpec {
            strategy,
            token_url: TokenUrl::None,
            scopes: Vec::new(),
            material: Vec::new(),
            outputs: BTreeMap::new(),
            refresh_before_secs: None,
            not_before_secs: None,
            max_lifetime_secs: None,
            replay: Default::default(),
            behavior: Default::default(),
            revoke_url: String::new(),
            authorization_endpoint: String::new(),
            device_authorization_endpoint: String::new(),
            authorization_scopes: Vec::new(),
            scopes_required: false,
            login: Default::default(),
            login_idle_days: None,
            login_lifetime_days: None,
            narrow: Default::default(),
        };
        ProfileCredential {
            name: name.to_owned(),
            description: String::new(),
            env_vars: env_vars.iter().map(|k| k.parse().unwrap()).collect(),
            required: true,
            auth: Default::default(),
            refresh: strategy.into_iter().map(spec).collect(),
            token_grant: None,
        }
    }

    fn profile(credentials: Vec<ProfileCredential>, files: &[(&str, &str, &str)]) -> Profile {
        Profile {
            id: "test".parse().unwrap(),
            aliases: Vec::new(),
            display_name: String::new(),
            description: String::new(),
            category: Default::default(),
            discovery: Discovery {
                credentials: credentials.iter().map(|c| c.name.clone()).collect(),
                files: files
                    .iter()
                    .map(|(env_var, path, kind)| DiscoveryFile {
                        env_var: (*env_var).to_owned(),
                        path: (*path).to_owned(),
                        kind: (*kind).to_owned(),
                    })
                    .collect(),
            },
            credentials,
            config: Vec::new(),
            endpoints: Vec::new(),
            inference: Vec::new(),
            annotations: BTreeMap::new(),
            carried: BTreeMap::new(),
            refusals: Vec::new(),
            token_fields: Vec::new(),
            servers: Vec::new(),
        }
    }

    #[test]
    fn a_profile_says_which_variables_are_taken() {
        let mut profile = profile(
            vec![credential("api_key", &["FIRST_KEY", "OTHER_KEY"], None)],
            &[],
        );
        profile.config.push(ConfigKey {
            name: "REGION".to_owned(),
            aliases: Vec::new(),
            description: String::new(),
            required: false,
            format: Default::default(),
            default: None,
            env_vars: vec!["CLOUD_REGION".parse().unwrap()],
        });
        let here = machine(&[("OTHER_KEY", "v"), ("CLOUD_REGION", "r")], &[]);
        let found = existing(&here, &profile).unwrap();
        assert_eq!(found.config["REGION"], "r");
        assert_eq!(
            found.values,
            BTreeMap::from([("OTHER_KEY".to_owned(), "v".to_owned())])
        );
        let nothing = existing(&machine(&[], &[]), &profile).unwrap();
        assert!(nothing.is_empty());
        assert_eq!(nothing.searched, ["$FIRST_KEY", "$OTHER_KEY"]);
    }

    #[test]
    fn a_profile_says_which_files_are_taken_and_a_variable_wins() {
        let token = || credential("token", &["TOKEN"], Some(Strategy::GoogleServiceAccountJwt));
        let files = [("GOOGLE_APPLICATION_CREDENTIALS", "~/adc.json", "gcloud-adc")];
        let profile = profile(vec![token()], &files);
        let here = [("/home/op/adc.json", SERVICE)];
        let found = existing(&machine(&[], &here), &profile).unwrap();
        let (key, grant) = found.refresh.unwrap();
        assert_eq!(
            (key.as_str(), grant.strategy),
            ("TOKEN", Strategy::GoogleServiceAccountJwt)
        );
        let found = existing(&machine(&[("TOKEN", "v")], &here), &profile).unwrap();
        assert_eq!(found.values["TOKEN"], "v");
        assert_eq!(found.refresh, None);
    }

    #[test]
    fn aws_credentials_are_read_from_the_section_that_is_in_use() {
        let profile = profile(
            vec![
                credential("id", &["AWS_ACCESS_KEY_ID"], None),
                credential("key", &["AWS_SECRET_ACCESS_KEY"], None),
            ],
            &[(
                "AWS_SHARED_CREDENTIALS_FILE",
                "~/.aws/credentials",
                "aws-credentials",
            )],
        );
        let file = "[default]\n# x = y\naws_access_key_id = A\naws_secret_access_key=B=\nregion = r\n\n[other]\naws_access_key_id = C\n";
        let files = [("/home/op/.aws/credentials", file)];
        let found = existing(&machine(&[], &files), &profile).unwrap();
        assert_eq!(found.values["AWS_ACCESS_KEY_ID"], "A");
        assert_eq!(found.values["AWS_SECRET_ACCESS_KEY"], "B=");
        assert_eq!(found.values.len(), 2);
        let found = existing(&machine(&[("AWS_PROFILE", "other")], &files), &profile).unwrap();
        assert_eq!(found.values["AWS_ACCESS_KEY_ID"], "C");
    }
}
