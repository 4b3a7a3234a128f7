//! Filters, sorts and pages the credentials on the console's start page, the most urgent first.
//!
//! It reads the replica's state directly, so it checks the user's role for each workspace itself.

use std::collections::BTreeMap;

use evermint_core::credential::Credential;
use evermint_core::id::Workspace;
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::time::{UnixMs, millis};
use evermint_gateway::Caller;
use evermint_report::page::{Page, Tone};
use evermint_report::words::verdict_tone;
use serde::Deserialize;

use super::pages::{CredentialGroup, CredentialRow, LifetimeBar};
use crate::html::{clock, link};
use crate::objects::{STATIC, history_link, login_button, state_of};

/// Credentials on one page.
const PAGE: usize = 100;
/// Callers that may use this API method see a credential.
const READ: &str = "/evermint.v1.Refreshes/GetRefreshStatus";

/// The query of the list.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    /// Words that must occur in the name, the state or the cause.
    pub(super) q: String,
    /// The name of a group; empty for all.
    pub(super) show: String,
    /// The number of matching credentials before this page.
    from: usize,
}

/// Kinds of states in the order of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StateKind {
    Problems,
    Recovering,
    New,
    Fresh,
    Static,
}

impl StateKind {
    const ALL: [Self; 5] = [
        Self::Problems,
        Self::Recovering,
        Self::New,
        Self::Fresh,
        Self::Static,
    ];

    fn from_verdict(state: &str) -> Self {
        match verdict_tone(state) {
            _ if state == STATIC => Self::Static,
            Tone::Bad => Self::Problems,
            Tone::Warn => Self::Recovering,
            Tone::Plain | Tone::Dim => Self::New,
            Tone::Good => Self::Fresh,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Problems => "Problems",
            Self::Recovering => "Recovering",
            Self::New => "New",
            Self::Fresh => "Fresh",
            Self::Static => "Static",
        }
    }

    fn tone(self) -> &'static str {
        match self {
            Self::Problems => "bad",
            Self::Recovering => "warn",
            Self::Fresh => "good",
            Self::New | Self::Static => "",
        }
    }
}

/// One page of the matching credentials.
pub(super) struct SearchResult {
    pub(super) rows: Vec<CredentialRow>,
    pub(super) groups: Vec<CredentialGroup>,
    /// Credentials with a problem among those that the caller may see.
    pub(super) problems: usize,
    pub(super) first: usize,
    pub(super) total: usize,
    pub(super) previous: Option<String>,
    pub(super) next: Option<String>,
}

struct Match<'a> {
    kind: StateKind,
    end: Option<UnixMs>,
    provider: &'a Provider,
    credential: &'a Credential,
}

impl Filter {
    /// Searches the credentials that the caller may see. Takes longer with more credentials.
    pub(super) fn find(&self, state: &State, now: UnixMs, caller: &Caller) -> SearchResult {
        let query = self.q.to_lowercase();
        let words: Vec<&str> = query.split_whitespace().collect();
        let mut readable: BTreeMap<&Workspace, bool> = BTreeMap::new();
        let mut counts = BTreeMap::new();
        let (mut problems, mut matches) = (0, Vec::new());
        for credential in state.credentials_of_named_providers() {
            let workspace = &credential.workspace;
            let may_read = readable.entry(workspace);
            let may_read = *may_read.or_insert_with(|| caller.may(READ, Some(workspace)));
            let provider = state.providers.get(&credential.id.provider);
            let Some(provider) = provider.filter(|provider| may_read && provider.is_plain()) else {
                continue;
            };

            let shown = state_of(credential, now);
            let verdict = shown.text();
            let kind = StateKind::from_verdict(verdict);
            problems += usize::from(kind == StateKind::Problems);
            if !words.is_empty() {
                let (name, key) = (&provider.name, &credential.id.key);
                let cause = credential
                    .refresh
                    .as_ref()
                    .map_or("", |r| &r.health().cause);
                let text = format!("{workspace}/{name}/{key} {verdict} {cause}").to_lowercase();
                if !words.iter().all(|word| text.contains(word)) {
                    continue;
                }
            }

            *counts.entry(kind).or_insert(0) += 1;
            if self.show.is_empty() || self.show == kind.name() {
                matches.push(Match {
                    kind,
                    end: credential.value.as_ref().and_then(|value| value.expires_at),
                    provider,
                    credential,
                });
            }
        }

        matches.sort_by_key(|found| {
            let end = found.end.map_or(u64::MAX, |end| end.0);
            (
                found.kind,
                end,
                &found.provider.name,
                &found.credential.id.key,
            )
        });

        let times = clock(now.0);
        let page = matches.iter().skip(self.from).take(PAGE);
        let rows: Vec<CredentialRow> = page
            .map(|found| found.row(state, now, &times, caller))
            .collect();
        let end = self.from + rows.len();
        SearchResult {
            groups: self.groups(&counts),
            problems,
            first: self.from + 1,
            total: matches.len(),
            previous: (self.from > 0)
                .then(|| self.link(&self.show, self.from.saturating_sub(PAGE))),
            next: (end < matches.len()).then(|| self.link(&self.show, end)),
            rows,
        }
    }

    fn groups(&self, counts: &BTreeMap<StateKind, usize>) -> Vec<CredentialGroup> {
        let all = CredentialGroup {
            name: "All",
            link: self.link("", 0),
            tone: "",
            is_chosen: self.show.is_empty(),
            count: counts.values().sum(),
        };
        let kinds = StateKind::ALL.into_iter().map(|kind| {
            let count = counts.get(&kind).copied().unwrap_or(0);
            CredentialGroup {
                name: kind.name(),
                link: self.link(kind.name(), 0),
                tone: if count > 0 { kind.tone() } else { "" },
                is_chosen: self.show == kind.name(),
                count,
            }
        });
        std::iter::once(all).chain(kinds).collect()
    }

    fn link(&self, show: &str, from: usize) -> String {
        let from = from.to_string();
        let all = [("q", self.q.as_str()), ("show", show), ("from", &from)];
        let given = all
            .into_iter()
            .filter(|(_, value)| !["", "0"].contains(value));
        link("/", &given.collect::<Vec<_>>())
    }
}

impl Match<'_> {
    fn row(&self, state: &State, now: UnixMs, times: &Page, caller: &Caller) -> CredentialRow {
        let (provider, credential) = (self.provider, self.credential);
        let when = |at: Option<UnixMs>| at.map_or_else(String::new, |at| times.when(at.0));
        let refresh = credential.refresh.as_ref();
        let owner = refresh.and_then(|_| state.shards.get(&credential.shard));
        let due = credential.due().map(|(at, _)| at.max(now));
        let is_default = provider.workspace == Workspace::default_workspace();
        CredentialRow {
            id: credential.id.to_string(),
            link: history_link(
                &provider.workspace,
                provider.name.as_str(),
                credential.id.key.as_str(),
            ),
            workspace: if is_default {
                String::new()
            } else {
                provider.workspace.to_string()
            },
            provider: provider.name.to_string(),
            key: credential.id.key.to_string(),
            state: state_of(credential, now),
            cause: refresh.map_or_else(String::new, |refresh| refresh.health().cause.clone()),
            expires: when(self.end),
            lifetime_bar: lifetime_bar(credential, now),
            last_mint: when(refresh.and_then(|refresh| refresh.last_mint_at)),
            next_mint: match credential.ticket() {
                Some(_) => "running".to_owned(),
                None => when(due),
            },
            owner: owner.map_or_else(String::new, |owner| owner.replica.to_string()),
            login: login_button(caller, provider, credential, now).filter(|b| b.class == "main"),
        }
    }
}

/// Returns the remaining lifetime of a minted token, if it expires.
fn lifetime_bar(credential: &Credential, now: UnixMs) -> Option<LifetimeBar> {
    credential.refresh.as_ref()?;
    let value = credential.value.as_ref()?;
    let end = value.expires_at?;
    let lifetime = millis(end.since(value.issued_at)).max(1);
    let left = |at: UnixMs| (millis(end.since(at)) * 100 / lifetime).min(100);
    Some(LifetimeBar {
        left: left(now),
        due: credential.due().map(|(due, _)| left(due)),
    })
}

#[cfg(test)]
mod tests {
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

    fn names(found: &SearchResult) -> Vec<&str> {
        found.rows.iter().map(|row| row.provider.as_str()).collect()
    }

    #[test]
    fn readers_see_the_credentials_of_their_workspaces_the_most_urgent_first() {
        let mut state = State::default();
        add(&mut state, 1, "default", "endless", None);
        add(&mut state, 2, "default", "later", Some(90_000));
        add(&mut state, 3, "team-a", "sooner", Some(60_000));
        add(&mut state, 4, "team-a", "expired", Some(-1));
        let all = Filter::default().find(&state, NOW, &Caller::Anyone);
        assert_eq!(names(&all), ["expired", "sooner", "later", "endless"]);
        assert_eq!((all.problems, all.total), (1, 4));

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
        let own = Filter::default().find(&state, NOW, &reader);
        assert_eq!(names(&own), ["later", "endless"]);
        assert_eq!((own.problems, own.total), (0, 2));
        let counts: Vec<usize> = own.groups.iter().map(|group| group.count).collect();
        assert_eq!(counts, [2, 0, 0, 0, 0, 2]);

        for (query, found) in [
            ("TEAM-A key", 2),
            ("expired", 1),
            ("late static", 1),
            ("nobody", 0),
        ] {
            let filter = Filter {
                q: query.to_owned(),
                ..Filter::default()
            };
            assert_eq!(
                filter.find(&state, NOW, &Caller::Anyone).total,
                found,
                "{query}"
            );
        }
    }
}
