//! Roles of operators, and the rules that grant them for claims of a token or names of a
//! certificate.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use evermint_core::client::matches;
use evermint_core::id::Workspace;
use evermint_core::person::Person;
use evermint_core::profile::Scope;
use serde::{Deserialize, Serialize};

/// The role of an operator. Each role includes those before it, but a maintainer is no runner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Role {
    /// Authenticated, without any permission.
    Known,
    /// Reads everything except secrets.
    Reader,
    /// Runs programs with the providers of a workspace: creates sandboxes, and changes and reads
    /// those that it has created.
    Runner,
    /// Changes providers and their refreshes. Never reads live tokens, and does not decide where
    /// they are sent.
    Maintainer,
    /// Changes the objects of a workspace, and reads live tokens through its sandboxes.
    Editor,
    /// Does everything, in every workspace.
    Admin,
}

impl Role {
    /// Whether this role may do everything that `other` may.
    pub fn includes(self, other: Self) -> bool {
        self >= other && (self, other) != (Self::Maintainer, Self::Runner)
    }
}

/// Where a role has to be held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RoleTarget {
    /// In any workspace.
    Anywhere,
    /// In all workspaces.
    Everywhere,
    /// On the platform, which only admins change.
    Platform,
    /// In this workspace.
    In(Workspace),
}

impl From<&Workspace> for RoleTarget {
    fn from(workspace: &Workspace) -> Self {
        Self::In(workspace.clone())
    }
}

impl From<&Scope> for RoleTarget {
    fn from(scope: &Scope) -> Self {
        match scope {
            Scope::Platform => Self::Platform,
            Scope::Workspace(workspace) => Self::In(workspace.clone()),
        }
    }
}

/// The roles of one operator, each with its workspace; `None` stands for all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles(BTreeSet<(Option<Workspace>, Role)>);

impl Roles {
    /// The workspaces in which a role is held by name.
    pub fn workspaces(&self) -> impl Iterator<Item = &Workspace> {
        BTreeSet::from_iter(self.0.iter().flat_map(|(workspace, _)| workspace)).into_iter()
    }

    /// Each role with its workspace. Those in all workspaces come last.
    pub(crate) fn each(&self) -> impl Iterator<Item = (Option<&Workspace>, Role)> {
        let all = self.0.iter().map(|(w, role)| (w.as_ref(), *role));
        let named = all.clone().filter(|(w, _)| w.is_some());
        named.chain(all.filter(|(w, _)| w.is_none()))
    }

    /// The admin role, in every workspace.
    pub fn admin() -> Self {
        Self(BTreeSet::from([(None, Role::Admin)]))
    }

    /// Adds a role in one workspace, or with `None` in all. The admin role always counts for all.
    pub fn add(&mut self, role: Role, workspace: Option<Workspace>) {
        let place = workspace.filter(|_| role != Role::Admin);
        let mut roles = self.0.iter();
        if !roles.any(|(w, held)| *w == place && held.includes(role)) {
            self.0
                .retain(|(w, held)| *w != place || !role.includes(*held));
            self.0.insert((place, role));
        }
    }

    /// Whether these roles include `role` on `target`.
    pub(crate) fn hold(&self, role: Role, target: &RoleTarget) -> bool {
        let applies = |(workspace, held): &(Option<Workspace>, Role)| match target {
            RoleTarget::Platform => *held == Role::Admin,
            RoleTarget::Anywhere => held.includes(role),
            RoleTarget::Everywhere => held.includes(role) && workspace.is_none(),
            RoleTarget::In(wanted) => {
                held.includes(role) && workspace.as_ref().is_none_or(|own| own == wanted)
            }
        };
        (role == Role::Known && *target != RoleTarget::Platform) || self.0.iter().any(applies)
    }
}

/// `VALUE=ROLE@WORKSPACE` grants a role to operators with a claim or certificate name of this
/// value. `@*` means all workspaces, and a value that ends in `*` matches by prefix. `VALUE=admin`
/// needs no workspace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RoleRule {
    value: String,
    grant: RoleGrant,
}

/// One role and where it is held: `admin`, or `ROLE@WORKSPACE` with `*` for all workspaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoleGrant {
    role: Role,
    workspace: Option<Workspace>,
}

/// A malformed [`RoleGrant`].
#[derive(Debug, thiserror::Error)]
#[error(
    "must be admin, or ROLE@WORKSPACE with the role editor, maintainer, runner or reader, and * for all workspaces"
)]
pub(crate) struct NotAGrant;

/// A malformed rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a role rule; write VALUE=admin, or VALUE=ROLE@WORKSPACE with the role editor, maintainer, runner or reader, and * for all workspaces"
)]
pub struct NotARule(String);

impl Roles {
    /// The roles that the rules grant for these values.
    pub(crate) fn granted(rules: &[RoleRule], values: &[String]) -> Self {
        let mut roles = Self::default();
        for rule in rules {
            if values.iter().any(|value| matches(&rule.value, value)) {
                roles.add(rule.grant.role, rule.grant.workspace.clone());
            }
        }
        roles
    }

    /// The roles in the record of a person.
    pub(crate) fn from_person(person: &Person) -> Self {
        let mut roles = Self::default();
        for grant in person
            .roles
            .iter()
            .flat_map(|text| text.parse::<RoleGrant>())
        {
            roles.add(grant.role, grant.workspace);
        }
        roles
    }
}

impl FromStr for RoleGrant {
    type Err = NotAGrant;

    fn from_str(text: &str) -> Result<Self, NotAGrant> {
        let (role, workspace) = match text.split_once('@') {
            None if text == "admin" => (Role::Admin, "*"),
            Some(("reader", workspace)) => (Role::Reader, workspace),
            Some(("runner", workspace)) => (Role::Runner, workspace),
            Some(("maintainer", workspace)) => (Role::Maintainer, workspace),
            Some(("editor", workspace)) => (Role::Editor, workspace),
            _ => return Err(NotAGrant),
        };
        let workspace = match workspace {
            "*" => None,
            name => Some(name.parse().map_err(|_| NotAGrant)?),
        };
        Ok(Self { role, workspace })
    }
}

impl FromStr for RoleRule {
    type Err = NotARule;

    fn from_str(text: &str) -> Result<Self, NotARule> {
        let invalid = || NotARule(text.to_owned());
        // Values may contain '=', for example distinguished names.
        let (value, right) = text.rsplit_once('=').ok_or_else(invalid)?;
        let grant = right.parse().map_err(|NotAGrant| invalid())?;

        // A rule that matches every authenticated operator is most likely a mistake.
        if value.is_empty() || value == "*" {
            return Err(invalid());
        }

        Ok(Self {
            value: value.to_owned(),
            grant,
        })
    }
}

evermint_core::string_conversions!(RoleRule);

impl fmt::Display for RoleRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.value, self.grant)
    }
}

impl fmt::Display for RoleGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.role)?;
        match &self.workspace {
            Some(workspace) => write!(f, "@{workspace}"),
            None if self.role == Role::Admin => Ok(()),
            None => f.write_str("@*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_written_as_it_is_read() {
        for text in [
            "ops=admin",
            "dev=editor@team-a",
            "ci=maintainer@team-a",
            "staff=runner@team-a",
            "all=reader@*",
            "CN=ops,OU=x=editor@*",
            "uri:spiffe://example.org/ns/prod/*=editor@prod",
        ] {
            assert_eq!(text.parse::<RoleRule>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn an_incomplete_role_rule_is_refused() {
        for text in [
            "",
            "ops",
            "ops=",
            "=admin",
            "*=admin",
            "*=reader@*",
            "ops=root",
            "ops=editor",
            "ops=reader@",
            "ops=editor@a b",
            "ops=admin@team-a",
        ] {
            assert!(text.parse::<RoleRule>().is_err(), "{text}");
        }
    }

    #[test]
    fn neither_a_maintainer_nor_a_runner_includes_the_other() {
        let rules = ["m=maintainer@one", "r=runner@one", "e=editor@one"];
        let rules = rules.map(|rule| rule.parse().unwrap());
        let one = RoleTarget::In("one".parse().unwrap());
        for (values, expected) in [
            ("m", [true, false, true, false]),
            ("r", [true, true, false, false]),
            ("m r", [true, true, true, false]),
            ("e", [true, true, true, true]),
        ] {
            let values = Vec::from_iter(values.split(' ').map(str::to_owned));
            let roles = Roles::granted(&rules, &values);
            let asked = [Role::Reader, Role::Runner, Role::Maintainer, Role::Editor];
            assert_eq!(
                asked.map(|role| roles.hold(role, &one)),
                expected,
                "{values:?}"
            );
        }
    }

    #[test]
    fn roles_add_up_and_stay_in_their_workspaces() {
        let rules = ["a=reader@*", "a=editor@one", "b*=editor@two", "c=admin"];
        let rules = rules.map(|rule| rule.parse().unwrap());
        let target = |name: &str| RoleTarget::In(name.parse().unwrap());
        for (values, place, highest) in [
            (vec!["a"], target("one"), Role::Editor),
            (vec!["a"], target("two"), Role::Reader),
            (vec!["a", "bb"], target("two"), Role::Editor),
            (vec!["b"], target("two"), Role::Editor),
            (vec!["b"], target("one"), Role::Known),
            (vec!["A", "ab"], target("one"), Role::Known),
            (vec!["a"], RoleTarget::Everywhere, Role::Reader),
            (vec!["b"], RoleTarget::Everywhere, Role::Known),
            (vec!["b"], RoleTarget::Anywhere, Role::Editor),
            (vec!["c"], target("one"), Role::Admin),
            (vec![], RoleTarget::Anywhere, Role::Known),
        ] {
            let bears: Vec<String> = values.iter().map(|v| (*v).to_owned()).collect();
            let roles = Roles::granted(&rules, &bears);
            for role in [
                Role::Known,
                Role::Reader,
                Role::Maintainer,
                Role::Editor,
                Role::Admin,
            ] {
                let holds = roles.hold(role, &place);
                assert_eq!(holds, role <= highest, "{values:?} {role} {place:?}");
            }
            assert_eq!(
                roles.hold(Role::Reader, &RoleTarget::Platform),
                highest == Role::Admin
            );
        }
    }
}
