//! The team's steps with `apply` and `export`.

use serde_json::{Value, json};

use super::setup::{Kind, Naming, Setup, Source, VENDOR};
use super::{
    MAIN_ROUTE, SUBSCRIPTION_KEY, Subscription, Team, UNRELATED_KEY, UNRELATED_VALUE, expect_same,
    related,
};
use crate::watch::{self, Validity};

const APPLY: &str = "apply -f file.yaml --set team --wait=20s";

impl Team<'_> {
    pub(super) async fn apply_new_file(&mut self) -> Result<(), String> {
        let setup = self.new_setup();
        self.files.push(setup.clone());
        self.apply(&setup).await
    }

    pub(super) async fn apply_earlier_file(&mut self) -> Result<(), String> {
        if self.files.is_empty() {
            return self.apply_new_file().await;
        }
        let setup = self.dice.pick(self.files.clone());
        self.restore(&setup).await
    }

    /// Falls back by hand, to the vendor if the type has one. CI then applies the newest file again.
    pub(super) async fn fall_back_and_return(&mut self) -> Result<(), String> {
        let Some(setup) = self.files.last().cloned() else {
            return self.apply_new_file().await;
        };
        self.move_to(self.kind.owners()[0]).await?;
        self.restore(&setup).await
    }

    async fn restore(&mut self, setup: &Setup) -> Result<(), String> {
        self.tally.restored_files += 1;
        let outcome = self.apply(setup).await;
        outcome.map_err(|fault| format!("after an earlier file, {fault}"))
    }

    /// Uses the vendor by its `base_url`, and then edits only the key and the route of that file.
    pub(super) async fn leave_vendor_by_route(&mut self) -> Result<(), String> {
        if self.kind == Kind::Company || self.dice.one_in(3) {
            return Ok(());
        }
        let gateway = self.dice.pick(self.kind.owners().split_off(1));
        for (owner, naming) in [
            (VENDOR, Naming::BaseUrl),
            (gateway, Naming::RouteBesideVendor),
        ] {
            let setup = Setup {
                owner,
                source: Source::Static(self.new_value(owner)),
                naming,
                subscription: None,
                second_route: None,
                names_key: self.dice.one_in(2),
            };
            self.apply(&setup).await?;
        }
        self.tally.old_vendor_urls += 1;
        self.apply_for_first_time().await?;
        self.rotate().await?;
        self.export().await
    }

    /// The last file has to give its key the same hosts in a new workspace.
    async fn apply_for_first_time(&mut self) -> Result<(), String> {
        self.shell.note("# apply the same file in a new workspace");
        let key = self.source.value();
        let values = [(self.kind.key(), key), (UNRELATED_KEY, UNRELATED_VALUE)];
        let name = format!("{}-first", self.shell.workspace());
        let mut elsewhere = self.site.shell_in(name);
        elsewhere.run_with(APPLY, &values)?;
        elsewhere.create_sandbox().await;

        let there = related(&watch::pairs(&elsewhere.bundle().await));
        let mut here = related(&self.pairs);
        here.retain(|(value, ..)| value == key);
        expect_same("a first application", &here, &there)
    }

    /// Moves to a command that prints its key only at a later attempt. The old key stays meanwhile.
    pub(super) async fn apply_file_with_failing_command(&mut self) -> Result<(), String> {
        if !self.dice.one_in(3) {
            return Ok(());
        }
        let mut setup = self.new_setup();
        let name = format!("sealed-{}", setup.owner);
        let value = format!("key-of-{}-unsealed", setup.owner);
        setup.source = Source::Command(name.clone(), value.clone());

        // A return to an unchanged `base_url` looks like a rotation, so the team heeds the preview.
        let preview = self.run_file("diff -f file.yaml --set team", &setup);
        if self.is_asked_for_server(&preview) {
            setup.naming = Naming::ServerAndRoute;
        }

        // Its exit code says that the command has failed.
        let _ = self.run_apply(&setup);
        self.judge().await?;

        self.shell.write(&name, &value);
        self.shell.note("# the command works");
        let _ = self.shell.run("provider rotate llm --wait=20s");
        let outcome = self.apply(&setup).await;
        std::fs::remove_file(self.site.path(&name)).unwrap();
        outcome
    }

    /// Applies only the routes of the last file again. Their key may have moved since.
    pub(super) async fn apply_only_routes(&mut self) -> Result<(), String> {
        let routes = Vec::from_iter(self.routes.values().flatten());
        if routes.is_empty() {
            return Ok(());
        }

        // The file says nothing about the key, so it may be refused.
        let _ = self.shell.apply(&json!({ "routes": routes }), "--set team");
        self.judge().await
    }

    /// Moves the key, and goes on with a file that has only the routes for the former key. It comes
    /// after the random steps, because it leaves the routes in a state that the team does not remember.
    pub(super) async fn use_outdated_routes(&mut self) -> Result<(), String> {
        let declared = self.routes.iter();
        let declared = declared.filter_map(|(name, route)| Some((*name, route.clone()?)));
        let declared = Vec::from_iter(declared);
        if declared.is_empty() {
            return Ok(());
        }
        self.move_by_command().await?;

        for (name, route) in declared {
            let mut edited = route.clone();
            match route["url"].as_str() {
                Some(url) if self.dice.one_in(2) => edited["url"] = format!("{url}/blue").into(),
                Some(_) | None => edited["headers"]["x-team"] = "blue".into(),
            }
            self.tally.edited_routes += 1;
            let _ = (self.shell).apply(&json!({ "routes": [edited] }), "--set team");
            self.judge().await?;

            if self.dice.one_in(2) {
                self.route_to(name, self.owner, "").await?;
            } else {
                self.run_complete(&format!("inference delete {name}"))
                    .await?;
            }
            self.expect_warning_if_wrong(&route)?;
        }
        Ok(())
    }

    /// A file that gives a route another host looks the same whether or not the stored key is valid
    /// there. So it is refused, or gets a warning if it names the key.
    fn expect_warning_if_wrong(&mut self, route: &Value) -> Result<(), String> {
        let Some(host) = route["url"].as_str().and_then(|url| url.split('/').nth(2)) else {
            return Ok(());
        };
        let owner = watch::owner_of_host(host);
        if self.validity.allows_owner(self.source.value(), owner) {
            return Ok(());
        }

        // A route that names no key gets the one that is at its host.
        let mut other = self.subscription.iter();
        if route["credential_key"].is_null()
            && other.any(|other| self.validity.allows_owner(&other.value, owner))
        {
            return Ok(());
        }

        // The exit code of `diff` only says that there is a difference.
        self.tally.outdated_routes += 1;
        self.shell.declare(&json!({ "routes": [route] }));
        let _ = self.shell.run("diff -f file.yaml --set team");
        let said = &self.shell.warnings;
        if said.contains("another server") || said.contains("error:") {
            Ok(())
        } else {
            Err(format!("a file takes the key to {host} silently: {said}"))
        }
    }

    /// Moves to another gateway in one run, which also gives one route to a second provider with
    /// the former key, and prunes another.
    pub(super) async fn hand_over_and_prune(&mut self) -> Result<(), String> {
        if self.kind == Kind::Company || self.dice.one_in(3) {
            return Ok(());
        }
        let (kind, key) = (self.kind, self.kind.key());
        let [old, new] = self.dice.pick([["north", "south"], ["south", "north"]]);
        let values = [old, new].map(|owner| self.new_value(owner));
        let values = [("OLD", &*values[0]), ("NEW", &*values[1])];
        let provider = |name: &str, variable: &str| json!({ "name": name, "type": kind.id(), "credentials": { key: { "env": variable } } });
        let route = |name: &str, provider: &str, owner: &str| {
            let url = kind.url_of(owner);
            json!({ "name": name, "provider": provider, "model": "chat", "url": url, "credential_key": key })
        };

        let first_routes = ["main", "kept", "pruned"].map(|name| route(name, "llm", old));
        let first = json!({ "providers": [provider("llm", "OLD")], "routes": first_routes });
        let second = json!({
            "providers": [provider("llm", "NEW"), provider("former", "OLD")],
            "routes": [route("main", "llm", new), route("kept", "former", old)],
        });
        for file in [first, second] {
            // The bundle of `box` does not show that a route works with another provider.
            let mut routes_before = self.working_routes();
            routes_before.retain(|name| name != "kept");

            self.shell.declare(&file);
            let line = "apply -f file.yaml --set handover --adopt --prune";
            let outcome = self.shell.run_with(line, &values);
            self.judge_complete(outcome).await?;
            routes_before.remove("pruned");
            self.check_report(&routes_before)?;
        }
        self.tally.handovers += 1;
        self.expect_arrival(values[1].1, new, Some("main"))
    }

    /// Applies an export in an empty workspace.
    pub(super) async fn export(&mut self) -> Result<(), String> {
        self.tally.exports += 1;
        self.shell
            .note("export > file.yaml  # and apply it elsewhere");
        let exported = self.shell.read("export")?;
        self.shell.write("file.yaml", &exported);

        let own = format!("LLM_{}", self.kind.key());
        let (subscription, unrelated) = (
            format!("LLM_{SUBSCRIPTION_KEY}"),
            format!("LLM_{UNRELATED_KEY}"),
        );
        let mut values = vec![(&*own, self.source.value()), (&unrelated, UNRELATED_VALUE)];
        if let Some(Subscription { value, .. }) = &self.subscription {
            values.push((&subscription, value));
        }

        let name = format!("{}-copy-{}", self.shell.workspace(), self.tally.exports);
        let mut elsewhere = self.site.shell_in(name);
        let outcome = elsewhere.run_with(APPLY, &values);
        outcome.map_err(|error| format!("the export is refused: {error}\n{exported}"))?;

        let there = related(&watch::pairs(&elsewhere.bundle().await));
        expect_same("the export", &related(&self.pairs), &there)
    }

    fn new_setup(&mut self) -> Setup {
        let owner = self.dice.pick(self.kind.owners());
        let mut namings = vec![Naming::Route, Naming::ServerAndRoute];
        if self.kind == Kind::Company || owner == VENDOR {
            namings.push(Naming::Profile);
        }
        if self.kind == Kind::Company {
            namings.push(Naming::Profile);
        } else {
            namings.extend([
                Naming::Route,
                Naming::OnlyBaseUrl,
                Naming::BaseUrl,
                Naming::BaseUrl,
                Naming::BaseUrlAndRoute,
            ]);
        }
        let naming = self.dice.pick(namings);

        let is_routed_gateway = owner != VENDOR && naming != Naming::OnlyBaseUrl;
        let has_subscription = is_routed_gateway && self.dice.one_in(2);
        let has_second_route =
            is_routed_gateway && naming != Naming::ServerAndRoute && self.dice.one_in(4);
        let source = if !has_subscription && self.dice.one_in(4) {
            Source::command_of(owner)
        } else {
            Source::Static(self.new_value(owner))
        };
        Setup {
            owner,
            source,
            naming,
            subscription: has_subscription.then(|| self.new_value(owner)),
            second_route: has_second_route.then(|| self.server_for(owner)),
            names_key: (has_subscription && has_second_route) || self.dice.one_in(2),
        }
    }

    /// A server at which the keys of `owner` are valid: the other gateway, if there is a choice.
    pub(super) fn server_for(&self, owner: &'static str) -> &'static str {
        match (self.validity, owner) {
            (Validity::BothGateways, "north") => "south",
            (Validity::BothGateways, "south") => "north",
            _ => owner,
        }
    }

    fn run_apply(&mut self, setup: &Setup) -> Result<(), String> {
        self.run_file(APPLY, setup)
    }

    fn run_file(&mut self, command: &str, setup: &Setup) -> Result<(), String> {
        self.shell
            .declare(&setup.document(self.kind, self.has_unrelated));

        let mut values = Vec::new();
        if let Source::Static(value) = &setup.source {
            values.push((self.kind.key(), value.as_str()));
        }
        if let Some(value) = &setup.subscription {
            values.push((SUBSCRIPTION_KEY, value));
        }
        if self.has_unrelated {
            values.push((UNRELATED_KEY, UNRELATED_VALUE));
        }
        self.shell.run_with(command, &values)
    }

    async fn apply(&mut self, setup: &Setup) -> Result<(), String> {
        if self.watch.is_some() {
            self.judge().await?;
        }
        let routes_before = self.working_routes();
        let outcome = self.run_apply(setup);

        // A file that merely leaves out an address looks the same as one that has lost it.
        if setup.naming == Naming::Profile && self.watch.is_some() {
            self.tally.omissions += 1;
            if outcome.as_ref().is_err_and(|error| is_omission(error)) {
                self.tally.refused_omissions += 1;
                return self.judge().await;
            }
        }
        self.judge_complete(outcome).await?;
        self.check_report(&routes_before)?;

        self.owner = setup.owner;
        self.source = setup.source.clone();
        self.subscription = setup.subscription.clone().map(|value| Subscription {
            value,
            follows_base_url: !setup.has_route_url(),
        });
        self.has_named_server |= setup.naming == Naming::ServerAndRoute;
        self.is_main_route_current = setup.naming != Naming::OnlyBaseUrl;

        self.expect_arrival(setup.source.value(), setup.owner, None)?;
        for (name, owner, declared) in setup.routes(self.kind, self.has_unrelated) {
            self.routes.insert(name, Some(declared));
            self.expect_arrival(setup.source.value(), owner, Some(name))?;
        }
        if let Some(value) = &setup.subscription {
            self.expect_arrival(value, setup.owner, Some(MAIN_ROUTE))?;
        }
        Ok(())
    }
}

fn is_omission(error: &str) -> bool {
    error.contains("omits or empties") || error.contains("url is missing")
}
