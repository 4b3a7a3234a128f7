//! A user who never pairs a key with a wrong server, but omits options as people do.
//!
//! A complete command has to succeed. One with an omission may be refused.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::dice::Dice;
use crate::site::{Shell, Site};
use crate::truth::{CLOUDS, GATEWAYS, Key, Route, Server, Truth};

const ROUTES: [&str; 3] = ["inference.local", "corp", "fast"];
const KEYS_MAX: usize = 3;

pub(crate) struct User<'s> {
    pub(crate) shell: Shell<'s>,
    pub(crate) truth: Truth,
    seed: u64,
    dice: Dice,
    /// The built-in type, and the name that its vendor's SDK has for a key.
    built_in: (&'static str, &'static str),
    /// The provider's type, which may be a copy of the built-in one.
    kind: &'static str,
    settings: BTreeMap<&'static str, String>,
    has_imported: bool,
}

impl<'s> User<'s> {
    pub(crate) fn new(site: &'s Site, seed: u64) -> Self {
        let built_in = match seed % 6 {
            0 | 1 => ("openai", "OPENAI_API_KEY"),
            2 => ("anthropic", "ANTHROPIC_API_KEY"),
            _ => ("azure-openai", "AZURE_OPENAI_API_KEY"),
        };
        Self {
            shell: site.shell(seed),
            truth: Truth::default(),
            seed,
            dice: Dice(seed),
            built_in,
            kind: built_in.0,
            settings: BTreeMap::new(),
            has_imported: false,
        }
    }

    pub(crate) fn some_key(&mut self) -> String {
        self.dice.pick(self.truth.keys.clone().into_keys())
    }

    pub(crate) fn create_provider(&mut self) -> Result<(), String> {
        let cloud = self
            .dice
            .pick([CLOUDS[0], CLOUDS[0], CLOUDS[1], CLOUDS[1], CLOUDS[2]]);
        self.truth.servers = match self.kind {
            "openai" => vec![Server::Vendor("api.openai.com"), GATEWAYS[0], GATEWAYS[1]],
            "anthropic" => vec![
                Server::Vendor("api.anthropic.com"),
                GATEWAYS[0],
                GATEWAYS[1],
            ],
            _ => vec![
                Server::Resource("acme", cloud),
                GATEWAYS[0],
                Server::Resource("acme-eu", cloud),
            ],
        };
        if self.dice.one_in(8) {
            self.import_profile("copy")?;
        }

        let is_token = self.seed % 6 == 5;
        let index = usize::from(!is_token && self.dice.one_in(3));
        let server = self.truth.servers[index];
        let mut line = format!("provider create llm --type {}", self.kind);
        let name = if is_token {
            line += &format!(
                " --config authority_host={} --config tenant_id=acme --config client_id=app \
                 --credential client_secret=made-up",
                cloud.authority
            );
            "AZURE_OPENAI_AD_TOKEN".to_owned()
        } else {
            let name = if self.dice.one_in(3) {
                self.new_name()
            } else {
                self.built_in.1.to_owned()
            };
            line += &format!(" --add-credential {name}=made-up");
            name
        };
        self.truth.keys.insert(
            name.clone(),
            Key {
                server,
                is_token,
                is_introduced: true,
                former_home: None,
                first_resources: Vec::new(),
            },
        );
        if matches!(server, Server::Vendor(_)) || is_token || !self.dice.one_in(3) {
            line += &self.name_home(server);
        }

        self.shell.run(&line)?;
        self.shell
            .run("provider create other --type openai --add-credential OTHER_KEY=made-up")?;
        self.shell.run("sandbox create box --provider llm")?;
        if self.truth.home.is_none() {
            self.set_route(ROUTES[0], server, Some(server.url()), Some(name))
        } else if self.dice.one_in(4) {
            Ok(())
        } else {
            self.set_route(ROUTES[0], server, None, None)
        }
    }

    /// Returns the option that makes `server` the provider's own.
    fn name_home(&mut self, server: Server) -> String {
        self.truth.home = Some(server);
        let (name, value) = match server {
            Server::Vendor(_) => return String::new(),
            Server::Resource(name, cloud) if cloud == CLOUDS[0] || self.has_token() => {
                ("resource", name.to_owned())
            }
            _ => ("base_url", server.url()),
        };
        self.settings.insert(name, value.clone());
        format!(" --config {name}={value}")
    }

    fn has_token(&self) -> bool {
        self.truth.keys.values().any(|key| key.is_token)
    }

    /// A name that says nothing about the server, anywhere in the alphabet.
    fn new_name(&mut self) -> String {
        format!(
            "{}_{}",
            self.dice.pick(["ACCESS", "KEY", "TEAM"]),
            self.dice.below(1_000_000)
        )
    }

    pub(crate) fn step(&mut self) -> Result<(), String> {
        let route = self.dice.pick(ROUTES);
        match self.dice.below(20) {
            0..=3 if self.truth.keys.len() < KEYS_MAX => self.add_key(route),
            4..=7 if !self.truth.routes.is_empty() => self.edit_route(),
            8..=10 if self.truth.routes.contains_key(route) => self.drop_route(route),
            11 | 12 => self.replace_key(),
            13 => {
                let name = self.some_key();
                self.remove_key(&name);
                Ok(())
            }
            14 if !self.has_imported => self.import_profile(self.kind),
            15 if !self.has_token() => self.declare_provider(),
            16 if self.truth.home.is_none() && self.truth.keys.len() == 1 => self.add_address(),
            _ => self.new_route(route),
        }
    }

    /// Stores a further key, and usually sets a route for it.
    fn add_key(&mut self, route: &str) -> Result<(), String> {
        let server = self.dice.pick(self.truth.servers.clone());
        let usual = self.built_in.1.to_owned();
        let name = if server == self.truth.servers[0] && !self.truth.keys.contains_key(&usual) {
            usual
        } else {
            self.new_name()
        };
        self.store_key(&name, server)?;
        if self.dice.one_in(4) {
            return Ok(());
        }
        self.set_route(route, server, Some(server.url()), Some(name))
    }

    fn store_key(&mut self, name: &str, server: Server) -> Result<(), String> {
        let is_introduced = self.truth.home == Some(server);
        let routed = self.truth.routes.values().map(|route| route.server);
        let resources = Vec::from_iter(routed.filter(|at| matches!(at, Server::Resource(..))));
        self.truth.keys.insert(
            name.to_owned(),
            Key {
                server,
                is_token: false,
                is_introduced,
                former_home: None,
                first_resources: resources,
            },
        );
        self.shell.run(&format!(
            "provider update llm --add-credential {name}=made-up"
        ))
    }

    /// Sets a route again, with another model and version, and without repeating its key.
    fn edit_route(&mut self) -> Result<(), String> {
        let (name, route) = self.dice.pick(self.truth.routes.clone());
        let url = format!(
            "{}?api-version={}",
            route.server.url(),
            2020 + self.dice.below(10)
        );
        self.set_route(&name, route.server, route.has_url.then_some(url), None)
    }

    fn new_route(&mut self, route: &str) -> Result<(), String> {
        let name = self.some_key();
        let server = self.truth.keys[&name].server;

        // To omit something, the user has to have said it before.
        let may_omit = self.truth.keys.values().all(|key| key.is_introduced);
        let url = (!may_omit || self.dice.one_in(2)).then(|| server.url());
        let key = (!may_omit || self.dice.one_in(2)).then_some(name);
        let is_complete = url.is_some() && key.is_some();

        let outcome = self.set_route(route, server, url, key);
        if is_complete { outcome } else { Ok(()) }
    }

    fn set_route(
        &mut self,
        name: &str,
        server: Server,
        url: Option<String>,
        key: Option<String>,
    ) -> Result<(), String> {
        let model = format!("chat-{}", self.dice.below(100));
        let mut line = format!("inference set {name} --provider llm --model {model}");
        let mut declared = json!({ "name": name, "provider": "llm", "model": model });
        for (field, value) in [("url", &url), ("credential_key", &key)] {
            if let Some(value) = value {
                line += &format!(" --{} {value}", field.replace('_', "-"));
                declared[field] = json!(value);
            }
        }
        if self.dice.one_in(3) {
            self.shell
                .apply(&json!({ "routes": [declared] }), "--set team")?;
        } else {
            self.shell.run(&line)?;
        }

        // A route without a URL leads to the provider's own server.
        let old = self.truth.routes.remove(name);
        let vendor =
            Some(self.truth.servers[0]).filter(|server| matches!(server, Server::Vendor(_)));
        let Some(server) = url
            .as_ref()
            .map(|_| server)
            .or(self.truth.home)
            .or(vendor)
            .or(old.as_ref().map(|old| old.server))
        else {
            return Ok(());
        };
        let route = Route {
            server,
            has_url: url.is_some(),
            is_plain: url.is_none()
                && key.is_none()
                && old
                    .as_ref()
                    .map_or(self.truth.keys.len() == 1, |old| old.is_plain),
            key: key.or(old
                .filter(|old| old.server == server)
                .and_then(|old| old.key)),
        };
        self.truth.routes.insert(name.to_owned(), route);
        Ok(())
    }

    /// Deletes a route, or gives it to another provider.
    fn drop_route(&mut self, name: &str) -> Result<(), String> {
        self.truth.routes.remove(name);
        if self.dice.one_in(3) {
            self.shell.run(&format!(
                "inference set {name} --provider other --model chat"
            ))
        } else {
            self.shell.run(&format!("inference delete {name}"))
        }
    }

    /// Adds a new key for the same server, and then removes the old one.
    fn replace_key(&mut self) -> Result<(), String> {
        let old = self.some_key();
        let server = self.truth.keys[&old].server;
        let new = self.new_name();
        let has_to_follow = self.truth.keys.len() == 1
            && !self.has_token()
            && !self.settings.is_empty()
            && self.truth.routes.values().all(|route| route.is_plain);
        self.store_key(&new, server)?;
        if !has_to_follow {
            self.remove_key(&old);
            return Ok(());
        }

        self.shell
            .run(&format!("provider update llm --remove-credential {old}"))?;
        self.truth.keys.remove(&old);
        for route in self.truth.routes.values_mut() {
            route.key = Some(new.clone());
        }
        Ok(())
    }

    /// Removes a key unless that is refused. Its routes may stop working.
    fn remove_key(&mut self, name: &str) {
        // A provider's address would be a false statement without a key for it.
        let mut others = self.truth.keys.iter().filter(|(other, _)| *other != name);
        let is_unused =
            others.any(|(_, key)| self.truth.home.is_none_or(|home| home == key.server));
        if is_unused
            && self
                .shell
                .run(&format!("provider update llm --remove-credential {name}"))
                .is_ok()
        {
            self.truth.keys.remove(name);
            self.truth
                .routes
                .retain(|_, route| route.key.as_deref() != Some(name));
        }
    }

    /// Names in the provider the server that only routes have named, and relies on that.
    fn add_address(&mut self) -> Result<(), String> {
        let name = self.some_key();
        let server = self.truth.keys[&name].server;
        if matches!(server, Server::Vendor(_)) {
            return Ok(());
        }
        let option = self.name_home(server);
        self.shell.run(&format!("provider update llm{option}"))?;
        self.set_route(ROUTES[0], server, None, Some(name))
    }

    /// Imports the built-in profile under `id`. With the same id, it may be an older copy.
    fn import_profile(&mut self, id: &'static str) -> Result<(), String> {
        let exported = self
            .shell
            .read(&format!("provider profile export {}", self.built_in.0))?;
        let is_older = id == self.built_in.0 && self.dice.one_in(2);

        let mut text = format!("id: {id}\n");
        let mut field = "";
        for line in exported.lines() {
            if line.starts_with(char::is_alphabetic) {
                field = line.split(':').next().unwrap();
            }
            if !(["id", "aliases"].contains(&field) || (is_older && field == "servers")) {
                text += &format!("{line}\n");
            }
        }

        self.shell.write("profile.yaml", &text);
        self.kind = id;
        self.has_imported = true;
        self.shell.run("provider profile import profile.yaml")
    }

    /// Applies a file with the provider, which lacks the settings that Evermint has added, and
    /// sometimes the user's too.
    fn declare_provider(&mut self) -> Result<(), String> {
        self.shell.write("key", "made-up");
        let credentials = self
            .truth
            .keys
            .keys()
            .map(|name| (name.clone(), json!({ "file": "key" })));
        let mut provider = json!({ "name": "llm", "type": self.kind, "credentials": Value::from_iter(credentials) });
        if self.settings.is_empty() || self.dice.one_in(2) {
            provider["config"] = json!(self.settings);
            return self
                .shell
                .apply(&json!({ "providers": [provider] }), "--set team");
        }

        if self
            .shell
            .apply(&json!({ "providers": [provider] }), "--set team")
            .is_ok()
        {
            // The file has taken back what the address said about routes and keys.
            let home = self.truth.home.take();
            self.settings.clear();
            self.truth.routes.retain(|_, route| route.has_url);
            for key in self.truth.keys.values_mut() {
                key.is_introduced &= Some(key.server) != home;
                key.former_home = home;
            }
        }
        Ok(())
    }
}
