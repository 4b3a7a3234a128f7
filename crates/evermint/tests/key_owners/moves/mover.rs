//! A user who moves the provider `llm` between servers, by commands and by files.
//!
//! Each move names the new server in one way, whatever has named the old one. Some changes are
//! interrupted or stay pending, so the user looks up which route and which kind of source there are.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use evermint_proto::v1;
use evermint_proto::v1::inference_client::InferenceClient;
use evermint_proto::v1::providers_client::ProvidersClient;
use serde_json::{Value, json};

use super::Tally;
use super::account::Account;
use crate::dice::Dice;
use crate::site::{OWNERS, Shell, Site};
use crate::watch::{Pair, Validity, Watch, host_of, owner_of_host, owner_of_value};

const HOME: &str = OWNERS[0];
const SECOND_KEY: &str = "A_SECOND_KEY";

/// Where a new key comes from.
enum Source {
    Static(String),
    Command(String),
    /// A command that fails for now.
    Sealed(String),
}

/// What the provider and its route have now.
struct Stored {
    is_static: bool,
    config: BTreeMap<String, String>,
    /// The URL of the route, which is empty if it has none of its own.
    route: Option<String>,
}

pub(super) struct Mover<'s> {
    pub(super) shell: Shell<'s>,
    site: &'s Site,
    account: &'s Account,
    dice: Dice,
    /// An address of the vendor.
    home_url: String,
    has_profile: bool,
    has_other_provider: bool,
}

impl<'s> Mover<'s> {
    pub(super) fn new(site: &'s Site, seed: u64, account: &'s Account) -> Self {
        Self {
            shell: site.shell(seed),
            site,
            account,
            dice: Dice(seed),
            home_url: String::new(),
            has_profile: false,
            has_other_provider: false,
        }
    }

    pub(super) async fn run(&mut self, steps: usize, tally: &mut Tally) -> Result<(), String> {
        self.create()?;
        self.shell.create_sandbox().await;
        let mut watch = Watch::start(&self.shell, Validity::Own).await;
        let mut pairs = watch.judge(&mut tally.bundles).await?;
        self.home_url = match pairs.iter().find_map(|pair| pair.url.clone()) {
            Some(url) => url,
            None => format!(
                "https://{}",
                pairs[0].host.replace("**", "*").replace('*', "acme")
            ),
        };
        if self.account.base_url.is_some() && self.dice.one_in(4) {
            self.shell.run("inference delete inference.local")?;
        }

        for step in 0..steps {
            match if step == 0 { 0 } else { self.dice.below(12) } {
                0..=6 => self.move_key(&mut watch, tally).await?,
                7 => self.add_second_key()?,
                8 => self.replace_profile(&mut watch, tally).await?,
                9 => self.unseal(),
                _ => self.touch_route(&pairs),
            }
            pairs = watch.judge(&mut tally.bundles).await?;
        }
        watch.count_missed(&mut tally.bundles).await;
        Ok(())
    }

    fn create(&mut self) -> Result<(), String> {
        let Account { kind, key, .. } = self.account;
        let mut line = format!("provider create llm --type {kind}");
        for (name, value) in &self.account.settings {
            line += &format!(" --config {name}={value}");
        }

        let value = self.new_value(HOME);
        if self.account.is_discovered && self.dice.one_in(3) {
            self.shell
                .run_with(&format!("{line} --from-existing"), &[(key, &value)])?;
        } else {
            self.shell
                .run(&format!("{line} --add-credential {key}={value}"))?;
        }
        if self.account.base_url.is_some() {
            self.shell
                .run("inference set --provider llm --model chat")?;
        }
        Ok(())
    }

    fn new_value(&mut self, owner: &str) -> String {
        format!("key-of-{owner}-{}", self.dice.below(1_000_000))
    }

    fn url_of(&self, owner: &str) -> String {
        match owner {
            HOME => self.home_url.clone(),
            _ => format!("https://{}/v1", host_of(owner)),
        }
    }

    async fn stored(&self) -> Stored {
        let (url, workspace) = (self.shell.url(), self.shell.workspace());
        let request = v1::GetProviderRequest {
            workspace: workspace.to_owned(),
            name: "llm".to_owned(),
            ..Default::default()
        };
        let mut client = ProvidersClient::connect(url.to_owned()).await.unwrap();
        let provider = client.get_provider(request).await.unwrap().into_inner();
        let provider = provider.provider.unwrap();
        let mut credentials = provider.credentials.into_iter();
        let own = credentials.find(|credential| credential.key == self.account.key);

        let request = v1::ListRoutesRequest {
            workspace: workspace.to_owned(),
            ..Default::default()
        };
        let mut client = InferenceClient::connect(url.to_owned()).await.unwrap();
        let mut routes = client.list_routes(request).await.unwrap().into_inner();
        Stored {
            is_static: !own.unwrap().refreshed,
            config: provider.config.into_iter().collect(),
            route: routes.routes.pop().map(|route| route.url),
        }
    }

    async fn move_key(&mut self, watch: &mut Watch, tally: &mut Tally) -> Result<(), String> {
        let stored = self.stored().await;
        let owner = self.dice.pick(OWNERS);
        let is_by_file = self.dice.one_in(2);
        let source = match self.dice.below(6) {
            0 => Source::Sealed(format!("sealed-{owner}")),
            _ if !stored.is_static && !is_by_file => Source::Command(format!("of-{owner}")),
            1 => Source::Command(format!("of-{owner}")),
            _ => Source::Static(self.new_value(owner)),
        };

        let outcome = if is_by_file {
            self.move_by_file(&stored, owner, &source, watch, tally)
                .await
        } else {
            self.move_by_command(&stored, owner, &source)
        };
        let pairs = watch.judge(&mut tally.bundles).await?;
        match (outcome, &source) {
            (Ok(false), _) | (_, Source::Sealed(_)) => Ok(()),
            (Err(error), _) => {
                tally.refused_moves += 1;
                Err(format!("a complete move is refused: {error}"))
            }
            (Ok(true), _) => {
                tally.moves += 1;
                self.check_arrival(&stored, owner, &pairs, tally).await
            }
        }
    }

    /// A key that is withheld everywhere would pass all other checks.
    async fn check_arrival(
        &self,
        stored: &Stored,
        owner: &str,
        pairs: &[Pair],
        tally: &mut Tally,
    ) -> Result<(), String> {
        let has_route = stored.route.is_some();
        let has_placeholder = self.account.base_url.is_none()
            && self.account.can_reach(owner, &self.stored().await.config);
        if !has_route && !has_placeholder {
            return Ok(());
        }

        tally.arrivals += 1;
        let mut own = pairs.iter().filter(|pair| pair.key == self.account.key);
        if own.any(|pair| owner_of_host(&pair.host) == owner && pair.url.is_some() == has_route) {
            Ok(())
        } else {
            Err(format!("the new key does not reach {owner}"))
        }
    }

    /// One of the settings that can name `owner`, with its value.
    fn setting_for(&mut self, owner: &str) -> (String, String) {
        let url = self.url_of(owner);
        let mut all = vec![(format!("server.{}", self.account.key), url.clone())];
        all.extend(self.account.base_url.clone().map(|name| (name, url)));
        if let Some((name, vendor)) = self.account.own_host {
            let host = if owner == HOME {
                vendor.to_owned()
            } else {
                host_of(owner)
            };
            all.push((name.to_owned(), host));
        }

        self.dice.pick(all)
    }

    /// Returns whether the move is complete.
    fn move_by_command(
        &mut self,
        stored: &Stored,
        owner: &str,
        source: &Source,
    ) -> Result<bool, String> {
        let key = &self.account.key;
        let url = self.url_of(owner);
        let (name, value) = self.setting_for(owner);
        let mut is_base_url = self.account.base_url.as_ref() == Some(&name);

        let mut line = "provider update llm".to_owned();
        if let (Source::Static(value), Some(variable)) = (source, self.account.server_variable)
            && owner != HOME
            && self.account.is_discovered
            && self.dice.one_in(2)
        {
            let variables = [(key.as_str(), value.as_str()), (variable, &url)];
            self.shell
                .run_with(&format!("{line} --from-existing"), &variables)?;
            is_base_url = true;
        } else {
            line += &format!(" --config {name}={value}");
            line += &match source {
                Source::Static(value) => format!(" --credential {key}={value}"),
                Source::Command(name) | Source::Sealed(name) => {
                    format!(" --command {name} --credential-key {key}")
                }
            };
            self.shell.run(&line)?;
        }

        // The route follows once the new key is there. The state in between is judged too.
        let mut route = stored.route.iter();
        if route.any(|own_url| !own_url.is_empty() || !is_base_url) {
            self.shell.run(&format!(
                "inference set --provider llm --model chat --credential-key {key} --url {url}"
            ))?;
        }
        Ok(true)
    }

    async fn move_by_file(
        &mut self,
        stored: &Stored,
        owner: &str,
        source: &Source,
        watch: &Watch,
        tally: &mut Tally,
    ) -> Result<bool, String> {
        let Account { kind, key, .. } = self.account;
        let is_by_route = stored.route.is_some() && self.dice.one_in(2);
        let setting = (!is_by_route).then(|| self.setting_for(owner));
        let config = self.declared_settings(stored, setting);

        let mut provider = json!({ "name": "llm", "type": kind, "config": config });
        match source {
            Source::Static(value) => {
                self.shell.write("key", value);
                self.shell.note(&format!("echo {value} > key"));
                provider["credentials"] = json!({ key: { "file": "key" } });
            }
            Source::Command(name) | Source::Sealed(name) => {
                let material = json!({ "command": name, "format": "plain" });
                provider["refresh"] =
                    json!({ "credential_key": key, "strategy": "exec", "material": material });
            }
        }
        let mut file = json!({ "providers": [provider] });

        if let Some(old_url) = &stored.route {
            let mut route = json!({ "provider": "llm", "model": "chat", "credential_key": key });
            let follows = self
                .account
                .base_url
                .iter()
                .any(|name| config.contains_key(name));
            if is_by_route || !old_url.is_empty() || !follows {
                route["url"] = self.url_of(owner).into();
            }
            file["routes"] = json!([route]);
        }

        match self.dice.below(5) {
            0 => {
                let other = self.failing_provider()?;
                file["providers"].as_array_mut().unwrap().push(other);
                tally.stopped_applies += 1;
                assert!(self.shell.apply(&file, "").is_err());
                Ok(false)
            }
            1 => {
                tally.stopped_applies += 1;
                self.apply_until_first_commit(&file, watch).await;
                Ok(false)
            }
            _ => self.shell.apply(&file, "--wait=20s").map(|()| true),
        }
    }

    /// The settings of a file that names the new server by `setting`, or else by its route.
    ///
    /// The user leaves a host such as `API_HOST` as it is, because another value would name a second
    /// server. A file that would only repeat two addresses says nothing, so the user removes it there.
    /// Without its stored base URL, the file would make that host the address, so it goes then too.
    fn declared_settings(
        &self,
        stored: &Stored,
        setting: Option<(String, String)>,
    ) -> BTreeMap<String, String> {
        let is_changed = |(name, value): &(String, String)| stored.config.get(name) != Some(value);
        let mut base_url = self.account.base_url.iter();
        let drops_base_url =
            setting.is_none() && base_url.any(|name| stored.config.contains_key(name));
        let shows_server =
            (stored.route.is_some() && !drops_base_url) || setting.as_ref().is_some_and(is_changed);

        let mut config = self.account.settings.clone();
        if let Some((name, _)) = self.account.own_host
            && config.contains_key(name)
        {
            match stored.config.get(name) {
                Some(host) if shows_server => config.insert(name.to_owned(), host.clone()),
                _ => config.remove(name),
            };
        }
        config.extend(setting);
        config
    }

    /// The declaration of another provider, with a secret that its issuer refuses.
    fn failing_provider(&mut self) -> Result<Value, String> {
        let token_url = self.site.issuer.token_url();
        if !self.has_other_provider {
            self.has_other_provider = true;
            self.shell.run(&format!(
                "provider create sales --type generic-oauth2 --credential-key CRM_TOKEN \
                 --token-url {token_url} --config client_id=app --credential client_secret=made-up"
            ))?;
        }

        self.shell.write("mistyped", "mistyped");
        Ok(json!({
            "name": "sales",
            "type": "generic-oauth2",
            "config": { "client_id": "app" },
            "credentials": { "client_secret": { "file": "mistyped" } },
            "refresh": { "credential_key": "CRM_TOKEN", "token_url": token_url },
        }))
    }

    async fn apply_until_first_commit(&mut self, file: &Value, watch: &Watch) {
        self.shell.declare(file);
        self.shell
            .note("apply -f file.yaml  # killed after its first commit");
        let before = watch.count();
        let mut command = self.shell.command("apply -f file.yaml");
        let mut child = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        while watch.count() == before && child.try_wait().unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        child.kill().unwrap();
        child.wait().unwrap();

        // The user's next move depends on whether a command's first key has arrived.
        let _ = self.shell.read("provider rotate llm --wait=20s");
    }

    fn add_second_key(&mut self) -> Result<(), String> {
        let owner = self.dice.pick(OWNERS);
        let value = self.new_value(owner);
        let url = self.url_of(owner);
        self.shell.run(&format!(
            "provider update llm --credential {SECOND_KEY}={value} --config server.{SECOND_KEY}={url}"
        ))
    }

    /// Imports a copy of the profile that lacks some sections, and then the complete one.
    async fn replace_profile(
        &mut self,
        watch: &mut Watch,
        tally: &mut Tally,
    ) -> Result<(), String> {
        let complete = self
            .shell
            .read(&format!("provider profile export {}", self.account.kind))?;
        let left_out =
            self.dice
                .pick([&["servers"][..], &["inference"], &["servers", "inference"]]);

        for left_out in [left_out, &[]] {
            let mut text = String::new();
            let mut field = "";
            for line in complete.lines() {
                if line.starts_with(char::is_alphabetic) {
                    field = line.split(':').next().unwrap();
                }
                if field != "aliases" && !left_out.contains(&field) {
                    text += &format!("{line}\n");
                }
            }

            self.shell.write("profile.yaml", &text);
            self.shell
                .note(&format!("# the profile without {left_out:?}"));
            let verb = if self.has_profile { "update" } else { "import" };
            self.has_profile |= self
                .shell
                .run(&format!("provider profile {verb} profile.yaml"))
                .is_ok();
            watch.judge(&mut tally.bundles).await?;
        }
        Ok(())
    }

    /// Lets the failing commands print their keys for one run.
    fn unseal(&mut self) {
        self.shell.note("# the sealed commands work");
        for owner in OWNERS {
            self.shell.write(
                &format!("sealed-{owner}"),
                &format!("key-of-{owner}-unsealed"),
            );
        }
        let _ = self.shell.run("provider rotate llm --wait=20s");
        for owner in OWNERS {
            std::fs::remove_file(self.site.path(&format!("sealed-{owner}"))).unwrap();
        }
    }

    /// Deletes the route, or sets it for the present key. Without a URL, that may be refused.
    fn touch_route(&mut self, pairs: &[Pair]) {
        let key = &self.account.key;
        let present = pairs.iter().find(|pair| pair.key == *key);
        let Some(present) = present.filter(|_| self.account.base_url.is_some()) else {
            return;
        };

        let set = format!("inference set --provider llm --model other --credential-key {key}");
        let line = match self.dice.below(3) {
            0 => "inference delete inference.local".to_owned(),
            1 => set,
            _ => format!(
                "{set} --url {}",
                self.url_of(owner_of_value(&present.value))
            ),
        };
        let _ = self.shell.run(&line);
    }
}
