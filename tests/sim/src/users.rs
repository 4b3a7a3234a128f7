//! The users of one connector, who log in, are read and are disconnected while everything else
//! happens.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use evermint_core::command::{
    AdvanceLogin, Answer, ApplyPlan, Command, Connect, CreateConnector, CreateLogin,
    CreateProvider, DeleteConnection, ImportConnections, ImportedGrant, MintOnDemand, NewRefresh,
    RotateCredential,
};
use evermint_core::connector::login::{LOGIN_VALUES, Login, LoginId, LoginStage};
use evermint_core::connector::{Connector, UserId};
use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::id::{CredentialId, CredentialKey, ProviderId, ProviderType, Workspace};
use evermint_core::profile::revocation::Reach;
use evermint_core::revocation::{End, Revocation, Stage};
use evermint_core::spent::REFRESH_TOKEN;
use evermint_core::state::State;
use evermint_core::strategy::Strategy;
use evermint_core::version::LEVEL_4;

use crate::config::{Config, Fault, UserAct};
use crate::hardware::Time;
use crate::issuer::Family;
use crate::mutant::Mutant;
use crate::operators::name;
use crate::rng::SeededRng;
use crate::shell::sealed;
use crate::slips::{fingerprint, stored_token};
use crate::world::World;

const CONNECTOR: ProviderId = ProviderId(1);
const KEEP_ALIVE_MS: u64 = 25_000;
pub(crate) const USERS: u64 = 3;

/// What the checks remember about users.
#[derive(Default)]
pub(crate) struct Users {
    /// The steps of logins that were taken.
    steps: BTreeSet<(LoginId, u8)>,
    /// The connection that has had each grant.
    grants: BTreeMap<Family, CredentialId>,
    /// The connections that began without a login.
    pub(crate) imported: BTreeSet<ProviderId>,
}

pub(crate) fn user_id(user: u64) -> UserId {
    format!("u{user}").parse().expect("an id")
}

pub(crate) fn connection(state: &State, user: u64) -> Option<&Credential> {
    Some(state.sole_credential(state.connection(CONNECTOR, &user_id(user))?)?)
}

fn key() -> CredentialKey {
    CredentialKey::new("USER_TOKEN").expect("a key")
}

impl Config {
    /// What users do: in most runs at level 4.
    pub(crate) fn plan_users(&self, d: &mut SeededRng) -> Vec<(Time, Fault)> {
        use UserAct::{Disconnect, Import, LogIn, Read, Rotate, Withdraw};
        if self.level < LEVEL_4 || d.chance(200) {
            return Vec::new();
        }
        let count = d.range(8, 30);
        let plan = |_| {
            let act = d.pick(&[
                LogIn, LogIn, LogIn, Import, Read, Read, Rotate, Withdraw, Disconnect, Disconnect,
            ]);
            (
                d.range(2_000, self.duration - 1_000),
                Fault::User {
                    user: d.range(0, USERS - 1),
                    act,
                },
            )
        };
        (0..count).map(plan).collect()
    }

    pub(crate) fn has_users(&self) -> bool {
        self.schedule
            .iter()
            .any(|(_, fault)| matches!(fault, Fault::User { .. }))
    }

    /// Whether the issuer revokes one login of a connection without the others.
    fn separates_logins(&self) -> bool {
        self.seed.is_multiple_of(2)
    }
}

impl World {
    fn app(&self, material: &[(&str, String)]) -> NewRefresh {
        let mut config = RefreshConfig {
            revoke_url: "https://issuer.example/revoke".to_owned(),
            replay: self.config.credentials[0].replay,
            ..RefreshConfig::new(Strategy::OAuth2RefreshToken, "https://issuer.example/token")
        };
        if self.config.separates_logins() || self.mutant == Some(Mutant::RevokeReplacedAtOnce) {
            config.revocation.reach = Some(Reach::Login);
        }
        let material = material
            .iter()
            .map(|(name, text)| ((*name).to_owned(), sealed(text.clone())));
        NewRefresh {
            config,
            material: material.collect(),
        }
    }

    pub(crate) fn create_connector(&self) -> Command {
        Command::CreateConnector(Box::new(CreateConnector {
            provider: CreateProvider {
                id: CONNECTOR,
                workspace: Workspace::default_workspace(),
                name: name("c", 0),
                kind: ProviderType::new("generic").expect("a name"),
                config: BTreeMap::new(),
                credentials: BTreeMap::new(),
                refreshes: [(key(), self.app(&[]))].into(),
            },
            connector: Connector {
                return_to: Vec::new(),
                connect_url: String::new(),
                app_name: String::new(),
                keep_alive_ms: KEEP_ALIVE_MS,
                user_key: None,
            },
        }))
    }

    pub(crate) fn act_for_user(&mut self, user: u64, act: UserAct) {
        let command = match (act, connection(self.consensus.state(), user).cloned()) {
            (UserAct::LogIn, _) => return self.follow_link(user),
            (UserAct::Import, _) => self.import(user),
            (_, None) => return,
            (UserAct::Read, Some(known)) => Command::MintOnDemand(MintOnDemand {
                credential: known.id,
                generation: known.generation,
            }),
            (UserAct::Rotate, Some(known)) => Command::RotateCredential(RotateCredential {
                credential: known.id,
            }),
            (UserAct::Disconnect, Some(known)) => Command::DeleteConnection(DeleteConnection {
                id: known.id.provider,
                material: BTreeMap::new(),
                keeps_grant: false,
                endpoint: None,
            }),
            (UserAct::Withdraw, Some(known)) => {
                let family = stored_token(&known)
                    .expect("a connection has a token")
                    .family;
                self.issuer
                    .chains
                    .entry(family)
                    .and_modify(|chain| chain.revoked = true);
                self.spoiled.insert(family);
                return self.coverage.note("grants that users withdrew");
            }
        };
        self.perform(vec![command], 1);
    }

    /// Takes the steps of a link, often from two browsers.
    fn follow_link(&mut self, user: u64) {
        let id = LoginId {
            link_ends_at: self.consensus.state().meta.clock + Duration::from_secs(600),
            random: self.rng.range(0, u32::MAX.into()) * USERS + user,
        };
        let login = Login {
            id,
            workspace: Workspace::default_workspace(),
            target: name("c", 0),
            stage: LoginStage::Created,
            sealed: Vec::new(),
        };
        let stages = [
            LoginStage::Created,
            LoginStage::Opened,
            LoginStage::Returned,
        ];
        let steps =
            stages.map(|from| Command::AdvanceLogin(AdvanceLogin::new(id, from, Some(Vec::new()))));
        if self.rng.chance(500) {
            self.perform(steps.to_vec(), 30);
        }
        let create = Command::CreateLogin(Box::new(CreateLogin {
            login,
            user: Some(user_id(user)),
        }));
        self.perform([create].into_iter().chain(steps).collect(), 1);
    }

    /// The code of a login works once, as the first refresh token of its grant does.
    fn confirm_link(&mut self, state: &State, user: u64) {
        let known = connection(state, user).map(|known| known.id.provider);
        let code = self.issuer.authorize(self.config.credentials[0].replay);
        let connect = Connect {
            connector: CONNECTOR,
            user: user_id(user),
            id: known.unwrap_or(ProviderId(self.rng.id())),
            is_new: known.is_none(),
            refresh: self.app(&[(REFRESH_TOKEN, code.text()), (LOGIN_VALUES, String::new())]),
            login_ends_at: None,
            granted: None,
        };
        self.coverage.note("links that were confirmed");
        self.perform(vec![Command::Connect(Box::new(connect))], 1);
    }

    fn import(&mut self, user: u64) -> Command {
        let (provider, token) = (
            ProviderId(self.rng.id()),
            self.issuer.authorize(self.config.credentials[0].replay),
        );
        self.users.imported.insert(provider);
        let grants = vec![ImportedGrant {
            id: provider,
            user: user_id(user),
            refresh_token: sealed(token.text()),
            unused_ms: self.rng.range(0, 2 * KEEP_ALIVE_MS),
            settings: BTreeMap::new(),
            config: None,
            granted: None,
        }];
        Command::ApplyPlan(Box::new(ApplyPlan {
            edits: vec![Command::ImportConnections(ImportConnections {
                connector: CONNECTOR,
                grants,
            })],
            tokens: vec![(
                CredentialId {
                    provider,
                    key: key(),
                },
                fingerprint(token),
            )],
            ..ApplyPlan::default()
        }))
    }

    /// G19: each step of a link is taken once. The app confirms the login after the last one.
    pub(crate) fn check_users(&mut self, after: &State, command: &Command, answer: &Answer) {
        for known in after
            .connection_credentials()
            .filter(|c| c.has_working_grant() && c.refresh.iter().all(|r| !r.is_logging_in()))
        {
            self.users
                .grants
                .extend(stored_token(known).map(|token| (token.family, known.id.clone())));
        }
        let is_new = answer.outcome.is_ok() && answer.position == after.meta.position;
        if let Command::AdvanceLogin(AdvanceLogin { id, from, .. }) = command
            && is_new
        {
            if !self.users.steps.insert((*id, *from as u8)) {
                self.broken(
                    "G19",
                    format!("the step after {from:?} of {id:?} was taken twice"),
                );
            } else if *from == LoginStage::Returned {
                self.confirm_link(after, id.random % USERS);
            }
        }
    }

    /// G23: the revocation of a replaced grant does not end the one that has replaced it.
    pub(crate) fn check_reach(&mut self, revocation: &Revocation) {
        let known = self
            .consensus
            .state()
            .credentials
            .get(&revocation.id.credential);
        if !known.is_some_and(|known| known.is_connection()) {
            return;
        }
        self.coverage
            .note("replaced grants that were revoked at once");
        if !self.config.separates_logins() {
            self.broken(
                "G23",
                format!("{:?} ends the user's newer grant", revocation.id),
            );
        }
    }

    /// A connection whose next mint will exchange the code of a login, or find that its grant has
    /// ended.
    pub(crate) fn unsettled_user(&self) -> Option<String> {
        let unaware = self.consensus.state().connection_credentials().find(|c| {
            let has_ended = stored_token(c).is_some_and(|token| {
                self.spoiled.contains(&token.family) && !self.issuer.accepts(token)
            });
            // A refused reusable grant stays due, because it is retried.
            c.due().is_some()
                && !c.refresh.iter().any(|refresh| refresh.is_grant_refused())
                && (has_ended || c.refresh.iter().any(|refresh| refresh.is_logging_in()))
        });
        unaware.map(|c| format!("{} has not tried its new or ended grant", c.id))
    }

    /// G23: at the end, the issuer accepts no grant of a deleted connection, unless that was
    /// reported as intended.
    pub(crate) fn check_disconnected(&mut self, state: &State) {
        for (family, id) in std::mem::take(&mut self.users.grants) {
            let is_kept = state.revocations_of(&id).any(
                |r| matches!(&r.stage, Stage::Ended(ended) if matches!(ended.end, End::Kept(_))),
            );
            if state.credentials.contains_key(&id) || is_kept {
                continue;
            }
            self.coverage.note("grants of disconnected users");

            // G23 does not cover a token that the cluster never received. Such a token outlives the
            // refused retry only at an issuer that keeps the grant.
            let is_out_of_reach = self.issuer.keeps_grants && self.issuer.has_lost_newest(family);
            if !self.issuer.chains[&family].revoked && !is_out_of_reach {
                self.broken(
                    "G23",
                    format!("grant {family} of the deleted {id} is valid"),
                );
            }
        }
    }
}
