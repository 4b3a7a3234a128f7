//! The form that creates an OAuth client: `form` describes it, and `create` sends its values to the
//! API.

use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, Rejected, Typed};
use crate::html::field::Field;
use crate::objects::{identity, names_field, new_name, provider_names};
use crate::visit::Visit;

/// With the parameter `connector`, the client is for the app of that connector.
pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let new = |title: &str, back: String| {
        Form::new::<v1::CreateClientRequest>(&visit, title, "Create client", back).field(new_name())
    };
    let mut form = match visit.param("connector") {
        "" => new("New client", "/clients".to_owned())
            .anywhere(&visit)
            .about(
                "A client reads live tokens over HTTP. It gets a secret, unless you choose \
                 another way to authenticate.",
            )
            .field(names_field(
                "credentials",
                "May read",
                provider_names(&visit, |p| p.is_plain()),
            ))
            .field(
                Field::lines("labels", "May read providers with these labels")
                    .hint("One NAME=VALUE per line.")
                    .rare(true),
            )
            .field(
                Field::check("agent", "Create credentials for a shared agent instead").rare(true),
            ),
        name => new(
            &format!("New client for connector {name}"),
            visit.link("/connector", &[("connector", name)]),
        )
        .about(
            "Your app uses this client to create login links, manage connections and read its \
             users' tokens. If it only starts tasks, create a backend instead.",
        ),
    };

    form.fields.extend(limit_fields());
    form.fields.extend([
        Field::text("min_lifetime_ms", "Minimum token lifetime")
            .hint("A token with less time left is replaced before the client gets it.")
            .rare(true),
        Field::lines("public_key", "Public key")
            .hint("In PEM format, to authenticate with private_key_jwt.")
            .rare(true),
        Field::text("certificate", "Name in a client certificate")
            .hint("To authenticate with mTLS, such as uri:spiffe://example.org/ci.")
            .rare(true),
    ]);
    form.fields.extend(identity::fields());
    Ok(form)
}

/// The fields that limit from where and for how long any client works.
pub(super) fn limit_fields() -> [Field; 2] {
    [
        Field::text("networks", "Networks")
            .hint("Such as 10.0.0.0/8. Leave empty to allow any network."),
        Field::text("lifetime_ms", "Valid for")
            .hint("Such as 90d. Without it, the client does not expire."),
    ]
}

pub(super) async fn create(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let given = |name| Some(typed.text(name)).filter(|value| !value.is_empty());
    let key = given("public_key").map(|key| v1::PublicKeyLogin {
        keys: vec![key],
        audience: String::new(),
    });
    let logins = [
        key.map(Login::PublicKey),
        given("certificate").map(|name| Login::Certificate(v1::CertificateLogin { name })),
        identity::read(&typed)?.map(Login::Identity),
    ];
    let mut logins = logins.into_iter().flatten();
    let (login, None) = (logins.next(), logins.next()) else {
        let problem = "a client authenticates in only one way: give a public key, a \
         certificate or identity tokens";
        return Err(Status::invalid_argument(problem).into());
    };

    let request = v1::CreateClientRequest {
        workspace: visit.workspace.to_string(),
        name: typed.text("name"),
        credentials: typed.words("credentials"),
        login,
        networks: typed.words("networks"),
        min_lifetime_ms: typed.millis("min_lifetime_ms")?.unwrap_or(0),
        lifetime_ms: typed.millis("lifetime_ms")?.unwrap_or(0),
        labels: typed.pairs("labels")?,
        connector: visit.param("connector").to_owned(),
        narrowings: Vec::new(),
        agent: typed.is_on("agent"),
        expires_at_ms: None,
        backend: None,
    };
    send(&visit, request).await
}

/// Creates a client, and shows its secret if it has one.
pub(super) async fn send(
    visit: &Visit,
    request: v1::CreateClientRequest,
) -> Result<Done, Rejected> {
    let created = visit.call(request).await?;
    let client = created.client.unwrap_or_default();
    Ok(if created.secret.is_empty() {
        let note = format!("Created client {}.", client.name);
        Done::Page(show::page(visit, &client.name), note)
    } else {
        show::new_secret(visit, client, created.secret)
    })
}
