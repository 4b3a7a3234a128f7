//! The forms that create an OAuth client, or a backend: a client that starts tasks, and reads no
//! token.

use evermint_proto::v1;
use evermint_proto::v1::create_client_request::Login;
use tonic::Status;

use super::show;
use crate::form::{Done, Form, Rejected, Typed};
use crate::html::field::Field;
use crate::objects::{identity, names_field, new_name, provider_names};
use crate::visit::Visit;

const LABELS_HINT: &str = "One NAME=VALUE per line.";

/// With the parameter `connector`, the client is for the app of that connector.
pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let new = |title: &str| {
        Form::new::<v1::CreateClientRequest>(&visit, title, "Create client").field(new_name())
    };
    let mut form = match visit.param("connector") {
        "" => {
            let providers = provider_names(&visit, |p| p.is_plain());
            let labels = Field::lines("labels", "May read providers with these labels");
            let agent = Field::check("agent", "Create credentials for a shared agent instead");
            new("New client")
                .back("/clients")
                .anywhere(&visit)
                .about(
                    "A client reads live tokens over HTTP. It gets a secret, unless you choose \
                     another way to authenticate.",
                )
                .field(names_field("credentials", "May read", providers))
                .field(labels.hint(LABELS_HINT).rare(true))
                .field(agent.rare(true))
        }
        name => new(&format!("New client for connector {name}"))
            .back(visit.page_of("connector", name))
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

pub(super) async fn backend_form(visit: Visit) -> Result<Form, Status> {
    let mut form = Form::new::<v1::CreateClientRequest>(&visit, "New backend", "Create backend")
        .back("/clients")
        .field(new_name())
        .anywhere(&visit)
        .about(
            "A backend connects its users' accounts, and creates sandboxes for their tasks. It \
             cannot read a token.",
        );

    let connectors = provider_names(&visit, |p| p.is_connector());
    let providers = provider_names(&visit, |p| p.is_plain());
    form.fields.extend([
        names_field("connectors", "Connectors", connectors).value(visit.param("connector")),
        names_field("providers", "May attach these providers", providers),
        Field::lines("labels", "May attach providers with these labels").hint(LABELS_HINT),
    ]);
    form.fields.extend(limit_fields());
    form.fields.extend(identity::fields());
    Ok(form)
}

/// The fields that limit from where and for how long any client works.
fn limit_fields() -> [Field; 2] {
    [
        Field::text("networks", "Networks")
            .hint("Such as 10.0.0.0/8. Leave empty to allow any network."),
        Field::text("lifetime_ms", "Valid for")
            .hint("Such as 90d. Without it, the client does not expire."),
    ]
}

pub(super) async fn create(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let request = v1::CreateClientRequest {
        credentials: typed.words("credentials"),
        labels: typed.pairs("labels")?,
        connector: visit.param("connector").to_owned(),
        agent: typed.is_on("agent"),
        min_lifetime_ms: typed.millis("min_lifetime_ms")?.unwrap_or(0),
        ..Default::default()
    };
    send(&visit, &typed, request).await
}

pub(super) async fn backend(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let request = v1::CreateClientRequest {
        backend: Some(v1::Backend {
            connectors: typed.words("connectors"),
            providers: typed.words("providers"),
            labels: typed.pairs("labels")?,
        }),
        ..Default::default()
    };
    send(&visit, &typed, request).await
}

/// Creates a client with the access in `request`, and shows its secret if it has one.
async fn send(
    visit: &Visit,
    typed: &Typed,
    request: v1::CreateClientRequest,
) -> Result<Done, Rejected> {
    let given = |name| Some(typed.text(name)).filter(|value| !value.is_empty());
    let key = given("public_key").map(|key| v1::PublicKeyLogin {
        keys: vec![key],
        audience: String::new(),
    });
    let logins = [
        key.map(Login::PublicKey),
        given("certificate").map(|name| Login::Certificate(v1::CertificateLogin { name })),
        identity::read(typed)?.map(Login::Identity),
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
        login,
        networks: typed.words("networks"),
        lifetime_ms: typed.millis("lifetime_ms")?.unwrap_or(0),
        ..request
    };
    let created = visit.call(request).await?;
    let client = created.client.unwrap_or_default();
    Ok(if created.secret.is_empty() {
        let note = format!("Created client {}.", client.name);
        Done::Page(visit.page_of("client", &client.name), note)
    } else {
        show::new_secret(visit, client, created.secret)
    })
}
