//! The gRPC service `evermint.v1.Clients`, which manages the OAuth clients that read tokens from
//! the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use evermint_core::client::{
    ClientAuthMethod, ClientBinding, ClientConfig, IdentityRule, OAuthClient, limit,
};
use evermint_core::command::{
    Command, CreateClient, DeleteClient, RotateClientSecret, UpdateClient,
};
use evermint_core::id::{ClientId, CredentialKey, Name, Workspace};
use evermint_core::provider::Provider;
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs, millis};
use evermint_core::version::Feature;
use evermint_proto::v1::create_client_request::Login as NewLogin;
use evermint_proto::v1::{self, client};
use uuid::Uuid;

use super::encode::identity_login;
use super::sandboxes::attachment;
use super::{backends, duration, expiry, named, page, secret_text};
use crate::auth::caller::Call;
use crate::auth::identity::identity_rules::check_issuer;
use crate::auth::identity::jwks::{self, PublicKey};
use crate::auth::roles::{Role, RoleTarget};
use crate::error::{self, Error};
use crate::operations::Operations;
use crate::operations::clients::{SECRET_PREFIX, generate_secret};
use crate::operations::objects::Object as _;
use crate::operations::page::by_age;
use crate::validate::{RequestValidator, entry};

/// Maximum number of issuers that one call tests.
const ISSUERS_MAX: usize = 64;

impl Operations {
    /// Creates a client. It can read live tokens, so the caller needs the role that reading them
    /// needs.
    pub(crate) async fn create_client(
        &self,
        call: &Call,
        request: v1::CreateClientRequest,
    ) -> Result<v1::CreateClientResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let name = fields.parse("name", &request.name);
        let credentials = credentials(&mut fields, "credentials", &request.credentials);
        fields.labels(&request.labels);
        let connector = fields.optional("connector", &request.connector);

        let backend = backends::decode(&mut fields, &request);

        // A client is exactly one of: a reader of providers, the app of a connector, a shared
        // agent, or a backend.
        let reads_providers = !(request.credentials.is_empty() && request.labels.is_empty());
        match (reads_providers, request.connector.is_empty()) {
            _ if backend.is_some() => {}
            (false, true) if request.agent => {}
            _ if request.agent => fields.problem(
                "agent",
                "cannot be combined with credentials, labels or a connector",
            ),
            (false, true) => fields.problem(
                "credentials",
                "must name at least one provider, unless there are labels or a connector",
            ),
            (true, false) => {
                fields.problem("connector", "cannot be combined with credentials or labels")
            }
            (true, true) | (false, false) => {}
        }
        let narrowings = narrowings(&mut fields, request.narrowings, &credentials);
        let networks = fields.list("networks", &request.networks, limit::NETWORKS);
        let login = request.login.map(|wanted| login(&mut fields, wanted));

        let (workspace, name, connector) =
            fields.finish(|| Some((workspace?, name?, connector?)))?;

        let permit = call.require(Role::Editor, &workspace)?;
        let rule = login.as_ref().and_then(ClientAuthMethod::identity);
        self.check_identity_rule(call, &workspace, rule).await?;
        let rule = rule.cloned().map(|rule| (workspace.clone(), rule));

        let mut credentials = self
            .bindings(&workspace, &name, credentials, &narrowings)
            .await?;
        if let Some(name) = &connector {
            credentials.push(ClientBinding {
                provider: self.find_connector(&workspace, name).await?.id,
                key: None,
                narrowed: None,
            });
        }
        let backend = match backend {
            Some(named) => Some(self.resolve_backend(&workspace, named).await?),
            None => None,
        };
        let (login, secret) = match login {
            Some(login) => (login, None),
            None => {
                let (secret, stored) = generate_secret(SECRET_PREFIX)?;
                (ClientAuthMethod::Secrets(vec![stored]), Some(secret))
            }
        };

        let id = ClientId(Uuid::new_v4().as_u128());
        let (date, lifetime) = (
            request.expires_at_ms.and_then(expiry),
            duration(request.lifetime_ms),
        );
        let command = Command::CreateClient(CreateClient {
            id,
            workspace,
            name,
            config: ClientConfig {
                credentials,
                login,
                networks,
                min_lifetime_ms: Some(request.min_lifetime_ms).filter(|ms| *ms > 0),
                expires_at: date
                    .map(|date| self.state().time_at(date))
                    .or(lifetime.map(|lifetime| self.replica.now() + lifetime)),
                labels: request.labels,
                agent: request.agent,
                backend,
            },
        });
        let written = self.propose(&permit, command).await?;

        // Another replica may have stored a conflicting identity rule at the same time.
        let undo = Command::DeleteClient(DeleteClient { id });
        self.confirm_identity_rule(call, &permit, rule, undo)
            .await?;

        Ok(v1::CreateClientResponse {
            warnings: Vec::new(),
            client: self.encode_client(&written.state, id),
            secret: secret_text(secret.as_ref()),
            position: written.position.0,
        })
    }

    pub(crate) async fn get_client(
        &self,
        call: &Call,
        request: v1::GetClientRequest,
    ) -> Result<v1::GetClientResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let found = self.get::<OAuthClient>(call, &workspace, &name, request.consistent);
        let (state, client) = found.await?;
        Ok(v1::GetClientResponse {
            client: Some(encode(&state, &client, self.replica.now())),
            position: state.meta.position.0,
        })
    }

    pub(crate) async fn list_clients(
        &self,
        call: &Call,
        request: v1::ListClientsRequest,
    ) -> Result<v1::ListClientsResponse, Error> {
        let token = &request.page_token;
        let size = request.page_size;
        let (workspace, page) =
            page::request(&request.workspace, request.all_workspaces, token, size)?;
        let state = self.state_to_list(call, workspace.as_ref())?;
        let clients = state.clients.values();
        let clients = clients.filter(|c| workspace.iter().all(|w| *w == c.workspace));
        let listed = by_age(clients.map(|c| (c.age(), Arc::clone(c))), page);

        let now = self.replica.now();
        let (clients, next_page_token) =
            page::fill_by_age(listed, |client| Some(encode(&state, client, now)));
        Ok(v1::ListClientsResponse {
            clients,
            next_page_token,
        })
    }

    pub(crate) async fn update_client(
        &self,
        call: &Call,
        request: v1::UpdateClientRequest,
    ) -> Result<v1::UpdateClientResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let name = fields.parse("name", &request.name);
        let added = credentials(&mut fields, "add_credentials", &request.add_credentials);
        let removed = credentials(
            &mut fields,
            "remove_credentials",
            &request.remove_credentials,
        );
        let narrowings = narrowings(&mut fields, request.narrowings, &added);
        let labels = fields.label_changes(request.labels, request.delete_labels);
        let remove_networks =
            fields.list("remove_networks", &request.remove_networks, limit::NETWORKS);
        let add_networks = fields.list("add_networks", &request.add_networks, limit::NETWORKS);
        let (workspace, name) = fields.finish(|| workspace.zip(name))?;

        let permit = call.require(Role::Editor, &workspace)?;
        let client = self.find::<OAuthClient>(&workspace, &name).await?;
        let id = client.id;

        let mut remove_credentials = Vec::new();
        let add_credentials = if client.config.backend.is_some() {
            if !narrowings.is_empty() || request.min_lifetime_ms.is_some_and(|ms| ms > 0) {
                let problem = "is a backend, which reads no token and so has no narrowings and no minimum lifetime";
                return Err(error::invalid_field("name", problem));
            }
            for removed in self.backend_bindings(&workspace, removed).await? {
                remove_credentials.push((removed.provider, None));
            }
            self.backend_bindings(&workspace, added).await?
        } else {
            for (provider, key) in removed {
                let provider = self.find::<Provider>(&workspace, &provider).await?;
                remove_credentials.push((provider.id, key));
            }
            self.bindings(&workspace, &name, added, &narrowings).await?
        };

        // In both forms, zero removes the expiry.
        let expiry_after = |ms| match ms {
            0 => UnixMs(0),
            ms => self.replica.now() + Duration::from_millis(ms),
        };
        let expiry_at = |date| match date {
            CalendarMs(0) => UnixMs(0),
            date => self.state().time_at(date),
        };

        let command = Command::UpdateClient(Box::new(UpdateClient {
            id,
            remove_credentials,
            add_credentials,
            labels,
            remove_networks,
            add_networks,
            min_lifetime_ms: request.min_lifetime_ms,
            expires_at: request
                .expires_at_ms
                .map(CalendarMs)
                .map(expiry_at)
                .or(request.lifetime_ms.map(expiry_after)),
        }));
        let written = self.propose(&permit, command).await?;
        Ok(v1::UpdateClientResponse {
            client: self.encode_client(&written.state, id),
            changed: written.result,
            position: written.position.0,
        })
    }

    pub(crate) async fn rotate_client_secret(
        &self,
        call: &Call,
        request: v1::RotateClientSecretRequest,
    ) -> Result<v1::RotateClientSecretResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let keep_old = request.keep_old_ms.map(Duration::from_millis).ok_or_else(|| {
            let problem = "is missing; give the time for which the old secret stays valid, or 0 if it has \
                           leaked, which needs the command line of 0.2.0 or later";
            error::invalid_field("keep_old_ms", problem)
        })?;

        let permit = call.require(Role::Editor, &workspace)?;
        let client = self.find::<OAuthClient>(&workspace, &name).await?;
        let id = client.id;

        // An earlier level would end the oldest secret, which may be the one in use.
        if let ClientAuthMethod::Secrets(secrets) = &client.config.login
            && secrets
                .iter()
                .filter(|s| s.is_valid(self.replica.now()))
                .count()
                > 1
            && !keep_old.is_zero()
        {
            self.require_feature(Feature::Custody)?;
        }

        let (secret, stored) = generate_secret(SECRET_PREFIX)?;
        let command = Command::RotateClientSecret(RotateClientSecret {
            id,
            secret: stored,
            keep_old_ms: millis(keep_old),
        });
        let written = self.propose(&permit, command).await?;

        Ok(v1::RotateClientSecretResponse {
            client: self.encode_client(&written.state, id),
            secret: secret_text(Some(&secret)),
            position: written.position.0,
        })
    }

    /// Fetches the keys of each issuer of identity rules.
    pub(crate) async fn test_identity_issuers(
        &self,
        call: &Call,
        request: v1::TestIdentityIssuersRequest,
    ) -> Result<v1::TestIdentityIssuersResponse, Error> {
        let mut fields = RequestValidator::default();
        let workspace = page::workspaces(&mut fields, &request.workspace, request.all_workspaces);
        let workspace = fields.finish(|| workspace)?;

        let target = workspace
            .as_ref()
            .map_or(RoleTarget::Everywhere, RoleTarget::from);
        call.require(Role::Editor, target)?;
        let _permit = self.dry_runs.try_acquire().map_err(|_| error::busy())?;
        let mut issuers = identity_issuers(&self.state(), workspace.as_ref());
        let untested = issuers.len().saturating_sub(ISSUERS_MAX);
        issuers.truncate(ISSUERS_MAX);
        let tests = issuers
            .iter()
            .map(|i| jwks::check_keys(&self.ports.web, &i.issuer));
        let results = futures::future::join_all(tests).await;
        for (issuer, result) in issuers.iter_mut().zip(results) {
            issuer.problem = super::encode::text(result.err());
        }
        Ok(v1::TestIdentityIssuersResponse {
            issuers,
            untested: untested.try_into().unwrap_or(u32::MAX),
        })
    }

    pub(crate) async fn delete_client(
        &self,
        call: &Call,
        request: v1::DeleteClientRequest,
    ) -> Result<v1::DeleteClientResponse, Error> {
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let permit = call.require(Role::Editor, &workspace)?;
        let command = |c: &OAuthClient| Ok(Command::DeleteClient(DeleteClient { id: c.id }));
        let written = self.delete(&permit, &workspace, &name, command).await?;
        Ok(v1::DeleteClientResponse {
            deleted: written.result,
            position: written.position.0,
        })
    }

    /// `None` if it was deleted meanwhile.
    fn encode_client(&self, state: &State, id: ClientId) -> Option<v1::Client> {
        Some(encode(state, state.clients.get(&id)?, self.replica.now()))
    }
}

/// Decodes `PROVIDER` and `PROVIDER/KEY`.
fn credentials(
    fields: &mut RequestValidator,
    field: &str,
    given: &[String],
) -> Vec<(Name, Option<CredentialKey>)> {
    fields.count(field, given.len(), limit::CREDENTIALS);
    let decode = |(i, text): (usize, &String)| {
        let field = format!("{field}[{i}]");
        let (provider, key) = text.split_once('/').unwrap_or((text, ""));
        let provider = fields.parse(&field, provider);
        let key = fields.optional(&field, key);
        Some((provider?, key?))
    };
    given.iter().enumerate().filter_map(decode).collect()
}

/// Decodes the narrowings, each for one of the client's providers.
fn narrowings(
    fields: &mut RequestValidator,
    given: Vec<v1::ClientNarrowing>,
    credentials: &[(Name, Option<CredentialKey>)],
) -> BTreeMap<Name, BTreeMap<String, String>> {
    let mut narrowings = BTreeMap::new();
    for (i, v1::ClientNarrowing { provider, narrow }) in given.into_iter().enumerate() {
        let field = format!("narrowings[{i}]");
        fields.map("narrow", &narrow, attachment::NARROW_MAX);
        let mut names = credentials.iter().map(|(name, _)| name);
        match names.find(|name| name.as_str() == provider) {
            Some(_) if narrow.is_empty() => fields.problem(field, "does not narrow the token"),
            Some(name) if !narrowings.contains_key(name) => {
                narrowings.insert(name.clone(), narrow);
            }
            Some(_) | None => fields.problem(
                field,
                "must name a provider that is listed in credentials, and each provider only \
                 once",
            ),
        }
    }
    narrowings
}

/// Decodes how a client authenticates, if not with a generated secret.
fn login(fields: &mut RequestValidator, given: NewLogin) -> ClientAuthMethod {
    match given {
        NewLogin::PublicKey(v1::PublicKeyLogin { keys, audience }) => {
            fields.count("public_key.keys", keys.len(), limit::PUBLIC_KEYS);
            if keys.is_empty() {
                fields.problem("public_key.keys", "must contain a key");
            }
            for (i, key) in keys.iter().enumerate() {
                if key.len() > limit::PUBLIC_KEY || PublicKey::from_pem(key).is_none() {
                    fields.problem(
                        format!("public_key.keys[{i}]"),
                        "must be an RSA, ECDSA or Ed25519 key in PEM (BEGIN PUBLIC KEY)",
                    );
                }
            }
            if !audience.is_empty() {
                fields.text("public_key.audience", &audience, limit::TEXT);
            }
            ClientAuthMethod::PublicKeys {
                keys,
                audience: (!audience.is_empty()).then_some(audience),
            }
        }
        NewLogin::Certificate(v1::CertificateLogin { name }) => {
            fields.text("certificate.name", &name, limit::TEXT);
            let kinds = ["uri:", "dns:", "email:", "cn:", "ou:", "o:"];
            if !kinds.iter().any(|kind| name.starts_with(kind)) {
                fields.problem(
                    "certificate.name",
                    "must begin with uri:, dns:, email:, cn:, ou: or o:",
                );
            }
            ClientAuthMethod::Certificate(name)
        }
        NewLogin::Identity(given) => ClientAuthMethod::Identity(identity(fields, given)),
    }
}

/// Decodes the identity tokens that a client or a sandbox may use.
pub(super) fn identity(fields: &mut RequestValidator, given: v1::IdentityLogin) -> IdentityRule {
    let claims = given.claims;
    fields.text("identity.issuer", &given.issuer, limit::TEXT);
    if let Err(problem) = check_issuer(&given.issuer)
        && !fields.has("identity.issuer")
    {
        fields.problem("identity.issuer", problem);
    }
    fields.text("identity.audience", &given.audience, limit::TEXT);
    fields.count("identity.claims", claims.len(), limit::CLAIMS);
    if claims.is_empty() {
        // Every workload of the platform would be accepted.
        fields.problem("identity.claims", "must contain a claim, such as sub");
    }
    for (claim, pattern) in &claims {
        let field = entry("identity.claims", claim);
        fields.text(field.clone(), claim, limit::TEXT);
        fields.text(field.clone(), pattern, limit::TEXT);
        let fixed = pattern.strip_suffix('*').unwrap_or(pattern);
        if fixed.is_empty() || fixed.contains('*') {
            fields.problem(
                field,
                "may contain only one '*', at the end of a non-empty prefix",
            );
        }
    }

    IdentityRule {
        issuer: given.issuer,
        audience: given.audience,
        claims,
        require_workspace: given.require_workspace,
    }
}

pub(super) fn encode(state: &State, client: &OAuthClient, now: UnixMs) -> v1::Client {
    let config = &client.config;
    let credential = |binding: &ClientBinding| {
        let provider = state.providers.get(&binding.provider);
        let provider = &provider.filter(|provider| provider.is_plain())?.name;
        Some(match &binding.key {
            Some(key) => format!("{provider}/{key}"),
            None => provider.to_string(),
        })
    };
    let narrowing = |binding: &ClientBinding| {
        Some(v1::ClientNarrowing {
            narrow: attachment::narrow(&binding.narrowed.as_ref()?.narrowing),
            provider: state.providers.get(&binding.provider)?.name.to_string(),
        })
    };
    let login = match &config.login {
        ClientAuthMethod::Secrets(secrets) => {
            let valid = secrets.iter().filter(|s| s.is_valid(now)).count();
            client::Login::Secret(v1::SecretLogin {
                secrets: u32::try_from(valid).unwrap_or(u32::MAX),
            })
        }
        ClientAuthMethod::PublicKeys { keys, audience } => {
            client::Login::PublicKey(v1::PublicKeyLogin {
                keys: keys.clone(),
                audience: audience.clone().unwrap_or_default(),
            })
        }
        ClientAuthMethod::Certificate(name) => {
            client::Login::Certificate(v1::CertificateLogin { name: name.clone() })
        }
        ClientAuthMethod::Identity(identity) => client::Login::Identity(identity_login(identity)),
    };

    v1::Client {
        id: client.id.to_string(),
        workspace: client.workspace.to_string(),
        name: client.name.to_string(),
        credentials: config.credentials.iter().filter_map(credential).collect(),
        narrowings: config.credentials.iter().filter_map(narrowing).collect(),
        labels: config.labels.clone(),
        networks: config.networks.iter().map(ToString::to_string).collect(),
        min_lifetime_ms: config.min_lifetime_ms.unwrap_or(0),
        expires_at_ms: config.expires_at.map(|end| state.date(end).0),
        created_at_ms: state.date(client.created_at).0,
        login: Some(login),
        agent: client.config.agent,
        backend: config.backend.as_ref().map(|b| backends::encode(state, b)),
        connector: super::encode::text(client.connector(state).map(|c| &c.name)),
    }
}

/// Groups the identity rules of one workspace, or of all, by their issuer.
fn identity_issuers(state: &State, workspace: Option<&Workspace>) -> Vec<v1::IdentityIssuer> {
    let clients = state.clients.values().filter_map(|c| {
        let ClientAuthMethod::Identity(rule) = &c.config.login else {
            return None;
        };
        Some((&rule.issuer, 1, "client", &c.workspace, &c.name))
    });

    let sandboxes = state.rule_shapes().filter_map(|(shape, count)| {
        let s = state.sandboxes_with_audience(shape, None).next()?;
        Some((&shape.issuer, count, "sandbox", &s.workspace, &s.name))
    });

    let mut issuers = BTreeMap::new();
    for (issuer, count, kind, owner_workspace, name) in clients.chain(sandboxes) {
        if workspace.is_none_or(|workspace| workspace == owner_workspace) {
            let new = || v1::IdentityIssuer {
                issuer: issuer.clone(),
                rules: 0,
                example: format!("{kind} {owner_workspace}/{name}"),
                problem: String::new(),
            };
            issuers.entry(issuer).or_insert_with(new).rules += count;
        }
    }
    issuers.into_values().collect()
}
