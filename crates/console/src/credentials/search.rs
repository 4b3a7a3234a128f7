//! Filters, sorts and pages the credentials on the console's start page, the most urgent first.
//!
//! It reads the replica's state directly, so it checks the user's role for each workspace itself.

use evermint_core::credential::Credential;
use evermint_core::id::Workspace;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::time::{UnixMs, millis};
use evermint_gateway::Caller;
use evermint_proto::v1;
use evermint_report::page::{Cell, Tone};

use crate::html::field::Field;
use crate::html::table::{Group, Row, Table};
use crate::objects::{history_link, login_button, state_of, urgency};
use crate::visit::{Visit, Workspaces};

/// The groups of credentials, in the order of [`urgency`].
const GROUPS: [(&str, Tone); 5] = [
    ("Problems", Tone::Bad),
    ("Recovering", Tone::Warn),
    ("New", Tone::Plain),
    ("Fresh", Tone::Good),
    ("Static", Tone::Plain),
];

struct Match<'a> {
    provider: &'a Provider,
    credential: &'a Credential,
    state: Cell,
    end: Option<UnixMs>,
    cause: &'a str,
}

/// One page of the credentials that match the search. Takes longer with more credentials.
pub(super) fn table(visit: &Visit) -> Table {
    let (state, show) = (visit.view.state(), visit.param("show"));
    let mut found = readable(&state, visit.view.now(), &visit.caller);
    found.retain(|found| visit.finds(|| found.text()));

    let mut groups = vec![Group::new(
        visit,
        "All",
        "",
        found.len() as u64,
        Tone::Plain,
    )];
    for (n, (name, tone)) in GROUPS.into_iter().enumerate() {
        let count = found.iter().filter(|m| urgency(&m.state) == n).count();
        groups.push(Group::new(visit, name, name, count as u64, tone));
    }
    found.retain(|found| show.is_empty() || show == GROUPS[urgency(&found.state)].0);

    Table {
        filters: vec![
            Field::search(visit.param("q"), "Search name, state or cause"),
            Field::hidden("show", show),
        ],
        groups,
        empty: match (visit.param("q"), show) {
            ("", "") => "No credentials yet. They appear when you add a provider.",
            _ => "No credential matches.",
        },
        ..Table::paged(visit, &found, |found| found.row(visit, &state))
    }
}

/// The credentials that the caller may see, in the order of the list.
fn readable<'a>(state: &'a State, now: UnixMs, caller: &Caller) -> Vec<Match<'a>> {
    let workspaces = Workspaces::for_method::<v1::GetRefreshStatusRequest>(caller);
    let mut all = Vec::new();
    for credential in state.credentials_of_named_providers() {
        if workspaces.contains(&credential.workspace)
            && let Some(provider) = state.providers.get(&credential.id.provider)
            && provider.is_plain()
        {
            all.push(Match {
                provider,
                credential,
                state: state_of(credential, now),
                end: credential.value.as_ref().and_then(|value| value.expires_at),
                cause: credential
                    .refresh
                    .as_ref()
                    .map_or("", |r| &r.health().cause),
            });
        }
    }

    all.sort_by_cached_key(|m| {
        let end = m.end.unwrap_or(UnixMs(u64::MAX));
        (
            urgency(&m.state),
            end,
            &m.provider.name,
            &m.credential.id.key,
        )
    });
    all
}

impl Match<'_> {
    /// What a search is matched against.
    fn text(&self) -> String {
        let (
            Provider {
                workspace, name, ..
            },
            key,
        ) = (self.provider, &self.credential.id.key);
        format!(
            "{workspace}/{name}/{key} {} {}",
            self.state.text(),
            self.cause
        )
    }

    fn row(&self, visit: &Visit, state: &State) -> Row {
        let (provider, credential) = (self.provider, self.credential);
        let (workspace, key) = (&provider.workspace, credential.id.key.as_str());
        let mut name = format!("{}/{key}", provider.name);
        if *workspace != Workspace::default_workspace() {
            name = format!("{workspace}/{name}");
        }

        let (now, dates) = (visit.view.now(), visit.calendar());
        let when = |at: Option<UnixMs>| dates.when_any(at.map(|at| state.date(at).0));
        let refresh = credential.refresh.as_ref();
        let owner = refresh.and_then(|_| state.shards.get(&credential.shard));
        let next_mint = match credential.ticket() {
            Some(_) => "running".into(),
            None => when(credential.due().map(|(at, _)| at.max(now))),
        };
        let cells = vec![
            ("CREDENTIAL", name.into()),
            ("STATE", self.state.clone()),
            ("EXPIRES", when(self.end)),
            ("LAST MINT", when(refresh.and_then(|r| r.last_mint_at))),
            ("NEXT MINT", next_mint),
            ("REPLICA", owner.map(|owner| owner.replica.0).into()),
        ];

        let link = history_link(workspace.as_str(), provider.name.as_str(), key);
        let login = login_button(visit, provider, credential).filter(|b| b.class == "main");
        Row {
            buttons: Vec::from_iter(login),
            lifetime: lifetime(credential, now),
            ..Row::new(cells, link).detail(self.cause)
        }
    }
}

/// See [`Row::lifetime`]. Only a minted token that expires has one.
fn lifetime(credential: &Credential, now: UnixMs) -> Option<(u64, Option<u64>)> {
    credential.refresh.as_ref()?;
    let value = credential.value.as_ref()?;
    let end = value.expires_at?;
    let lifetime = millis(end.since(value.issued_at)).max(1);
    let left = |at: UnixMs| (millis(end.since(at)) * 100 / lifetime).min(100);
    Some((left(now), credential.due().map(|(due, _)| left(due))))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use evermint_core::credential::{Phase, Value};
    use evermint_core::id::{Attempt, CredentialId, Generation, Position, ProviderId, ShardId};
    use evermint_core::time::CalendarMs;
    use evermint_gateway::{AuthMethod, CallerRole, Operator, Roles};

    use super::*;

    const NOW: UnixMs = UnixMs(1_000_000);

    /// Adds a provider with one static credential, which expires `end` milliseconds after [`NOW`].
    fn add(state: &mut State, id: u128, workspace: &str, name: &str, end: Option<i64>) {
        let (id, workspace): (_, Workspace) = (ProviderId(id), workspace.parse().unwrap());
        let provider = Provider {
            id,
            workspace: workspace.clone(),
            name: name.parse().unwrap(),
            kind: "generic".parse().unwrap(),
            config: BTreeMap::new(),
            credentials: vec!["KEY".parse().unwrap()],
            servers: Default::default(),
            version: 1,
            created_at: CalendarMs(NOW.0),
            touched: Position(1),
            labels: Default::default(),
            connector: None,
            connection: None,
            set: String::new(),
        };
        let value = Some(Value {
            outputs: BTreeMap::new().into(),
            issued_at: UnixMs(0),
            expires_at: end.map(|end| UnixMs(NOW.0.saturating_add_signed(end))),
            expires_by_date: false,
            refusal: None,
            generation: Generation(1),
            position: Position(1),
        });
        let credential = Credential {
            id: CredentialId {
                provider: id,
                key: "KEY".parse().unwrap(),
            },
            workspace,
            shard: ShardId(0),
            value: value.map(Box::new),
            generation: Generation(1),
            refresh: None,
            attempt: Attempt(0),
            phase: Phase::Idle,
            settled: None,
            failover: None,
            touched: Position(1),
        };
        let record = evermint_core::encoding::encode(&provider);
        state
            .load(&evermint_core::record::Key::Provider(id), &record)
            .unwrap();
        let id = credential.id.clone();
        state.set_credential(&id, Some(Arc::new(credential)));
    }

    fn names<'a>(found: &[Match<'a>]) -> Vec<&'a str> {
        found.iter().map(|m| m.provider.name.as_str()).collect()
    }

    #[test]
    fn readers_see_the_credentials_of_their_workspaces_the_most_urgent_first() {
        let mut state = State::default();
        add(&mut state, 1, "default", "endless", None);
        add(&mut state, 2, "default", "later", Some(90_000));
        add(&mut state, 3, "team-a", "sooner", Some(60_000));
        add(&mut state, 4, "team-a", "expired", Some(-1));
        let all = readable(&state, NOW, &Caller::Anyone);
        assert_eq!(names(&all), ["expired", "sooner", "later", "endless"]);
        let groups = Vec::from_iter(all.iter().map(|m| GROUPS[urgency(&m.state)].0));
        assert_eq!(groups, ["Problems", "Static", "Static", "Static"]);
        assert_eq!(all[0].text().trim(), "team-a/expired/KEY expired");

        let mut roles = Roles::default();
        roles.add(CallerRole::Reader, Some("default".parse().unwrap()));
        let reader = Caller::Operator(Arc::new(Operator {
            subject: "alice".to_owned(),
            display_name: String::new(),
            method: AuthMethod::Oidc,
            roles,
            scopes: None,
            expires_at: None,
            admin_token: None,
            person: None,
        }));
        assert_eq!(names(&readable(&state, NOW, &reader)), ["later", "endless"]);
    }
}
