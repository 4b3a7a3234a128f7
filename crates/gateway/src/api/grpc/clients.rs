//! The gRPC service `evermint.v1.Clients`, which manages the OAuth clients that read tokens from
//! the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use evermint_core::client::{ClientAuthMethod, ClientBinding, IdentityRule, OAuthClient, limit};
use evermint_core::id::{CredentialKey, Name};
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_proto::v1;
use evermint_proto::v1::client;
use evermint_proto::v1::clients_server::Clients;
use evermint_proto::v1::create_client_request::Login as NewLogin;
use tonic::{Request, Response, Status};

use super::encode::identity_login;
use super::sandboxes::attachment;
use super::{Services, backends, duration, expiry, named, page, split_request};
use crate::auth::identity::identity_rules::check_issuer;
use crate::auth::identity::jwks::PublicKey;
use crate::operations::clients::{ClientChanges, ClientWithSecret, NewClient};
use crate::validate::{RequestValidator, entry};

#[tonic::async_trait]
impl Clients for Services {
    async fn create_client(
        &self,
        request: Request<v1::CreateClientRequest>,
    ) -> Result<Response<v1::CreateClientResponse>, Status> {
        let (call, request) = split_request(request)?;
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
        let new = fields.finish(|| {
            Some(NewClient {
                workspace: workspace?,
                name: name?,
                credentials,
                narrowings,
                labels: request.labels,
                connector: connector?,
                agent: request.agent,
                backend,
                login,
                networks,
                min_lifetime: duration(request.min_lifetime_ms),
                lifetime: duration(request.lifetime_ms),
                expires_at: request.expires_at_ms.and_then(expiry),
            })
        })?;
        let written = self.operations.create_client(&call, new).await?;
        let (client, secret) = self.encode_with_secret(&written.state, &written.result);
        Ok(Response::new(v1::CreateClientResponse {
            warnings: Vec::new(),
            client,
            secret,
            position: written.position.0,
        }))
    }

    async fn get_client(
        &self,
        request: Request<v1::GetClientRequest>,
    ) -> Result<Response<v1::GetClientResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let found =
            self.operations
                .get::<OAuthClient>(&call, &workspace, &name, request.consistent);
        let (state, client) = found.await?;
        Ok(Response::new(v1::GetClientResponse {
            client: Some(encode(&state, &client, self.operations.replica.now())),
            position: state.meta.position.0,
        }))
    }

    async fn list_clients(
        &self,
        request: Request<v1::ListClientsRequest>,
    ) -> Result<Response<v1::ListClientsResponse>, Status> {
        let (call, request) = split_request(request)?;
        let token = &request.page_token;
        let size = request.page_size;
        let (workspace, page) =
            page::request(&request.workspace, request.all_workspaces, token, size)?;
        let list = self.operations.list(&call, workspace.as_ref(), page)?;
        let now = self.operations.replica.now();
        let (clients, next_page_token) =
            page::fill_by_age(&list, |client| Some(encode(&list.state, client, now)));
        Ok(Response::new(v1::ListClientsResponse {
            clients,
            next_page_token,
        }))
    }

    async fn update_client(
        &self,
        request: Request<v1::UpdateClientRequest>,
    ) -> Result<Response<v1::UpdateClientResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = fields.workspace(&request.workspace);
        let name = fields.parse("name", &request.name);
        let add_credentials = credentials(&mut fields, "add_credentials", &request.add_credentials);
        let changes = ClientChanges {
            remove_credentials: credentials(
                &mut fields,
                "remove_credentials",
                &request.remove_credentials,
            ),
            narrowings: narrowings(&mut fields, request.narrowings, &add_credentials),
            add_credentials,
            labels: fields.label_changes(request.labels, request.delete_labels),
            remove_networks: fields.list(
                "remove_networks",
                &request.remove_networks,
                limit::NETWORKS,
            ),
            add_networks: fields.list("add_networks", &request.add_networks, limit::NETWORKS),
            min_lifetime_ms: request.min_lifetime_ms,
            lifetime_ms: request.lifetime_ms,
            expires_at: request.expires_at_ms.map(CalendarMs),
        };
        let (workspace, name) = fields.finish(|| workspace.zip(name))?;

        let written = self
            .operations
            .update_client(&call, &workspace, &name, changes)
            .await?;
        let (client, changed) = written.result;

        Ok(Response::new(v1::UpdateClientResponse {
            client: client.map(|c| encode(&written.state, &c, self.operations.replica.now())),
            changed,
            position: written.position.0,
        }))
    }

    async fn rotate_client_secret(
        &self,
        request: Request<v1::RotateClientSecretRequest>,
    ) -> Result<Response<v1::RotateClientSecretResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let keep_old = request.keep_old_ms.map(Duration::from_millis).ok_or_else(|| {
            let problem = "is missing; give the time for which the old secret stays valid, or 0 if it has leaked";
            crate::error::invalid_field("keep_old_ms", problem)
        })?;
        let written = self
            .operations
            .rotate_client_secret(&call, &workspace, &name, keep_old);
        let written = written.await?;
        let (client, secret) = self.encode_with_secret(&written.state, &written.result);

        Ok(Response::new(v1::RotateClientSecretResponse {
            client,
            secret,
            position: written.position.0,
        }))
    }

    async fn test_identity_issuers(
        &self,
        request: Request<v1::TestIdentityIssuersRequest>,
    ) -> Result<Response<v1::TestIdentityIssuersResponse>, Status> {
        let (call, request) = split_request(request)?;
        let mut fields = RequestValidator::default();
        let workspace = page::workspaces(&mut fields, &request.workspace, request.all_workspaces);
        let workspace = fields.finish(|| workspace)?;

        let tested = self
            .operations
            .test_identity_issuers(&call, workspace.as_ref());
        let (issuers, untested) = tested.await?;
        let issuers = issuers.into_iter().map(|tested| v1::IdentityIssuer {
            issuer: tested.issuer,
            rules: tested.rules,
            example: tested.example,
            problem: tested.problem.unwrap_or_default(),
        });

        Ok(Response::new(v1::TestIdentityIssuersResponse {
            issuers: issuers.collect(),
            untested: untested.try_into().unwrap_or(u32::MAX),
        }))
    }

    async fn delete_client(
        &self,
        request: Request<v1::DeleteClientRequest>,
    ) -> Result<Response<v1::DeleteClientResponse>, Status> {
        let (call, request) = split_request(request)?;
        let (workspace, name) = named(&request.workspace, "name", &request.name)?;
        let written = self.operations.delete_client(&call, &workspace, &name);
        let written = written.await?;
        Ok(Response::new(v1::DeleteClientResponse {
            deleted: written.result,
            position: written.position.0,
        }))
    }
}

impl Services {
    /// Encodes a client and its new secret, if it has one.
    fn encode_with_secret(
        &self,
        state: &State,
        new: &ClientWithSecret,
    ) -> (Option<v1::Client>, String) {
        let now = self.operations.replica.now();
        let client = new.client.as_ref().map(|client| encode(state, client, now));
        let secret = new.secret.as_ref().and_then(|secret| secret.expose_str());
        (client, secret.unwrap_or_default().to_owned())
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
