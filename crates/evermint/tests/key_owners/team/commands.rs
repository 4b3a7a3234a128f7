//! The team's steps with single commands.

use super::setup::{Kind, Source, VENDOR};
use super::{
    MAIN_ROUTE, Pairs, SUBSCRIPTION_KEY, Subscription, Team, UNRELATED_KEY, UNRELATED_URL,
    UNRELATED_VALUE, expect_same, related,
};
use crate::watch::{Validity, host_of};

impl Team<'_> {
    /// Creates the provider from a file, or with a key and its base URL from the environment.
    pub(super) async fn create(&mut self) -> Result<(), String> {
        if self.kind == Kind::Company || !self.dice.one_in(3) {
            return self.apply_new_file().await;
        }

        self.owner = self.dice.pick(self.kind.owners());
        let value = self.new_value(self.owner);
        let url = self.kind.url_of(self.owner);
        let mut line = format!(
            "provider create llm --type {} --from-existing",
            self.kind.id()
        );
        if self.has_unrelated {
            line += &format!(
                " --credential {UNRELATED_KEY}={UNRELATED_VALUE} \
                 --config server.{UNRELATED_KEY}={UNRELATED_URL}"
            );
        }

        let variables = [(self.kind.key(), &*value), (self.kind.url_variable(), &url)];
        let outcome = self.shell.run_with(&line, &variables);
        self.judge_complete(outcome).await?;
        self.expect_arrival(&value, self.owner, None)?;
        self.source = Source::Static(value);
        Ok(())
    }

    /// Gives a new key and its server in one command, and leaves the routes as they are.
    pub(super) async fn move_by_command(&mut self) -> Result<(), String> {
        let owner = self.dice.pick(self.kind.owners());
        self.move_to(owner).await
    }

    pub(super) async fn move_to(&mut self, owner: &'static str) -> Result<(), String> {
        let key = self.kind.key();
        let url = self.kind.url_of(owner);
        let own_setting = format!(" --config server.{key}={url}");
        let is_by_base_url = self.kind != Kind::Company && !self.dice.one_in(3);

        let mut line = "provider update llm".to_owned();
        if matches!(self.source, Source::Static(_)) {
            self.source = Source::Static(self.new_value(owner));
            line += &format!(" --credential {key}={}", self.source.value());
        } else {
            self.source = Source::command_of(owner);
            line += &format!(" --command of-{owner} --credential-key {key}");
        }
        let value = self.source.value().to_owned();
        self.owner = owner;
        self.is_main_route_current = false;

        // `--command` excludes `--credential`, so only a file can move a subscription key with it.
        let follows = self.subscription.iter().any(|s| s.follows_base_url);
        if !is_by_base_url || (follows && matches!(self.source, Source::Command(..))) {
            self.has_named_server = true;
            self.run_complete(&(line + &own_setting)).await?;
            if self.kind != Kind::Company && !follows && self.dice.one_in(2) {
                self.run_complete(&format!("provider update llm --config base_url={url}"))
                    .await?;
            }
            if owner == VENDOR {
                self.expect_arrival(&value, owner, None)?;
            }
            return Ok(());
        }

        // A subscription key whose route follows the base URL has to be exchanged too.
        line += &format!(" --config base_url={url}");
        if follows {
            let value = self.new_value(owner);
            line += &format!(" --credential {SUBSCRIPTION_KEY}={value}");
            self.subscription = Some(Subscription {
                value,
                follows_base_url: true,
            });
        }

        // The base URL is then that key's address, and would say nothing about one with `server.KEY`.
        if follows && self.has_named_server {
            self.run_complete(&(line.clone() + &own_setting)).await?;
        } else if !follows && matches!(self.source, Source::Static(_)) && self.dice.one_in(3) {
            let variables = [(key, &*value), (self.kind.url_variable(), &url)];
            let outcome = (self.shell).run_with("provider update llm --from-existing", &variables);
            self.judge_complete(outcome).await?;
        } else {
            // The base URL can also be meant for the subscription key.
            let mut outcome = self.shell.run(&line);
            if self.subscription.is_some() && self.is_asked_for_server(&outcome) {
                self.has_named_server = true;
                outcome = self.shell.run(&(line + &own_setting));
            }
            self.judge_complete(outcome).await?;
        }
        self.expect_arrival(&value, owner, None)
    }

    /// Replaces the value alone.
    pub(super) async fn rotate(&mut self) -> Result<(), String> {
        let Source::Static(old) = self.source.clone() else {
            return Ok(());
        };
        let new = self.new_value(self.owner);
        let expected = related(&self.pairs).into_iter().map(|mut pair| {
            if pair.0 == old {
                pair.0.clone_from(&new);
            }
            pair
        });
        let expected = expected.collect();

        let key = self.kind.key();
        self.run_complete(&format!("provider update llm --credential {key}={new}"))
            .await?;
        self.source = Source::Static(new);
        self.tally.rotations += 1;
        expect_same("a rotation", &expected, &related(&self.pairs))
    }

    /// Stores a key of a further server, and removes it again. Its `server.KEY` goes with it.
    pub(super) async fn add_and_remove_key(&mut self) -> Result<(), String> {
        if self.dice.one_in(3) {
            return Ok(());
        }
        let before = related(&self.pairs);
        let url = format!("https://{}", host_of("spare"));
        self.run_complete(&format!(
            "provider update llm --credential SPARE_KEY=key-of-spare-1 --config server.SPARE_KEY={url}"
        ))
        .await?;
        self.run_complete("provider update llm --remove-credential SPARE_KEY")
            .await?;

        self.tally.removed_servers += 1;
        if !self.shell.warnings.contains(&url) {
            return Err("server.SPARE_KEY is forgotten without a warning".to_owned());
        }
        expect_same("a removed key", &before, &related(&self.pairs))
    }

    /// Sets a route to a server of the present key.
    pub(super) async fn set_route(&mut self) -> Result<(), String> {
        if self.dice.one_in(2) {
            self.set_main_route().await
        } else {
            self.route_to("fast", self.server_for(self.owner), "").await
        }
    }

    /// Sets the main route with the URL of the present key, and with the subscription key if that
    /// is valid there.
    pub(super) async fn set_main_route(&mut self) -> Result<(), String> {
        let mut subscription = self.subscription.iter();
        let is_valid = subscription.any(|s| self.validity.allows_owner(&s.value, self.owner));
        if is_valid {
            let header = format!(" --header x-subscription:{{{SUBSCRIPTION_KEY}}}");
            self.route_to(MAIN_ROUTE, self.owner, &header).await?;
            self.subscription.as_mut().unwrap().follows_base_url = false;
        } else {
            self.route_to(MAIN_ROUTE, self.owner, "").await?;
            self.remove_unused_subscription().await?;
        }
        self.is_main_route_current = true;
        Ok(())
    }

    pub(super) async fn route_to(
        &mut self,
        name: &'static str,
        owner: &str,
        options: &str,
    ) -> Result<(), String> {
        let url = self.kind.url_of(owner);
        let mut line = format!("inference set {name} --provider llm --model chat --url {url}");
        if self.has_unrelated || self.subscription.is_some() || self.validity != Validity::Own {
            line += &format!(" --credential-key {}", self.kind.key());
        }
        if options.is_empty() {
            line += " --no-headers";
        }
        self.run_complete(&(line + options)).await?;

        self.routes.insert(name, None);
        let value = self.source.value().to_owned();
        self.expect_arrival(&value, owner, Some(name))
    }

    /// Tries a model with a route that is deleted again.
    pub(super) async fn try_route(&mut self) -> Result<(), String> {
        // With two keys and no route, nothing says which of them the base URL is for. The manual
        // has the first route decide that, so it is no trial then.
        let is_decisive = self.subscription.is_some() && !self.is_main_route_current;
        let owner = if is_decisive {
            self.owner
        } else {
            self.server_for(self.owner)
        };

        let before = related(&self.pairs);
        self.route_to("trial", owner, "").await?;
        self.routes.remove("trial");
        self.run_complete("inference delete trial").await?;
        self.tally.trial_routes += 1;
        self.judge_trial(owner, before)?;

        // What the route has left in the settings shows only elsewhere.
        if self.dice.one_in(2) {
            self.export().await?;
        }
        Ok(())
    }

    /// Compares the pairs with those `before` a deleted route to `owner`. The manual gives two
    /// lasting effects of such a route.
    fn judge_trial(&mut self, owner: &'static str, mut before: Pairs) -> Result<(), String> {
        let mut after = related(&self.pairs);
        let pair = |owner, is_routed| (self.source.value().to_owned(), host_of(owner), is_routed);
        let other = self.server_for(owner);

        // A stopped route to the same host works again.
        let mut routes = self.pairs.iter().filter_map(|new| new.route.as_deref());
        let is_confirmed = routes.all(|name| self.routes.contains_key(name))
            && !before.contains(&pair(owner, true))
            && after.contains(&pair(owner, true));
        if is_confirmed {
            self.tally.confirming_trials += 1;
            after.retain(|new| before.contains(new) || new.1 != host_of(owner));
        }

        // A key whose routes all lead elsewhere has no placeholder at the base URL. The host of a
        // profile counts as the vendor, so it does not get the key back afterwards either.
        let may_withhold = other != owner && (is_confirmed || self.kind == Kind::Company);
        if may_withhold
            && !before.contains(&pair(other, true))
            && !after.contains(&pair(other, false))
        {
            self.tally.withholding_trials += usize::from(before.remove(&pair(other, false)));
        }
        expect_same("a deleted trial route", &before, &after)
    }

    pub(super) async fn delete_route(&mut self) -> Result<(), String> {
        if self.routes.is_empty() {
            return Ok(());
        }
        let name = self.dice.pick(self.routes.keys().copied());
        self.routes.remove(name);
        self.run_complete(&format!("inference delete {name}"))
            .await?;

        if name == MAIN_ROUTE {
            self.is_main_route_current = false;
            self.remove_unused_subscription().await?;
        }
        Ok(())
    }

    /// Removes a subscription key that has lost its route, if only the base URL named its server.
    async fn remove_unused_subscription(&mut self) -> Result<(), String> {
        if self.subscription.take_if(|s| s.follows_base_url).is_none() {
            return Ok(());
        }
        self.run_complete(&format!(
            "provider update llm --remove-credential {SUBSCRIPTION_KEY}"
        ))
        .await
    }
}
