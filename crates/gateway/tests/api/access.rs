//! Calls every method through the real server, with every kind of caller and workspace. The
//! expected results follow from the table that the server uses.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use evermint_core::secret::Secret;
use evermint_gateway::CallerRole::{self, Admin, Editor, Known, Maintainer, Reader, Runner};
use evermint_gateway::{
    AdminToken, AllowedCallers, Bounds, Config, METHODS, MethodPolicy, Oidc, REASON, RoleScope, Web,
};
use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};
use tonic::Code;

use crate::calls::{bearer, call_with, sandbox_token};
use crate::harness::{Harness, config};
use crate::idp::{Idp, Signer, claims, oidc};

/// An operator: the role of its token, and the workspace of that role.
struct Operator {
    claim: &'static str,
    role: CallerRole,
    everywhere: bool,
}

const OPERATORS: [Operator; 10] = [
    operator("nothing", Known, true),
    operator("reader-a", Reader, false),
    operator("runner-a", Runner, false),
    operator("runner-all", Runner, true),
    operator("maintainer-a", Maintainer, false),
    operator("editor-a", Editor, false),
    operator("reader-all", Reader, true),
    operator("maintainer-all", Maintainer, true),
    operator("editor-all", Editor, true),
    operator("admin", Admin, true),
];

const fn operator(claim: &'static str, role: CallerRole, everywhere: bool) -> Operator {
    Operator {
        claim,
        role,
        everywhere,
    }
}

/// The object of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum About {
    /// The workspace of some operators.
    Own,
    /// Another one.
    Other,
    /// All workspaces, or the platform.
    Wide,
}

/// The message types of all requests, by the path of their method.
fn requests() -> BTreeMap<String, DescriptorProto> {
    let set = FileDescriptorSet::decode(evermint_proto::FILE_DESCRIPTOR_SET).unwrap();
    let messages: BTreeMap<String, &DescriptorProto> = set
        .file
        .iter()
        .flat_map(|file| {
            let name = |m: &DescriptorProto| format!(".{}.{}", file.package(), m.name());
            file.message_type.iter().map(move |m| (name(m), m))
        })
        .collect();
    let mut requests = BTreeMap::new();
    for file in &set.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                requests.insert(path, messages[method.input_type()].clone());
            }
        }
    }
    requests
}

/// A valid request about something; `None` if the method has no such request.
fn message(method: &MethodPolicy, about: About) -> Option<Vec<u8>> {
    static REQUESTS: LazyLock<BTreeMap<String, DescriptorProto>> = LazyLock::new(requests);
    let fields = REQUESTS.get(method.path).map(|m| &m.field);
    let number = |name: &str| {
        let field = fields?.iter().find(|f| f.name() == name);
        field.map(|f| u32::try_from(f.number()).unwrap())
    };
    let mut message = Vec::new();
    let mut text = |field: u32, text: &str| {
        prost::encoding::string::encode(field, &text.to_owned(), &mut message);
    };
    // Names of objects that do not exist: a call that is admitted ends with another error.
    for (name, value) in [
        ("name", "x"),
        ("id", "x"),
        ("provider", "x"),
        ("sandbox", "x"),
        ("connector", "x"),
        ("user", "x"),
        ("credential_key", "K"),
        ("type", "generic"),
        ("model", "m"),
    ] {
        // A client has credentials or a connector.
        let is_wanted = name != "connector" || method.path.contains(".Connectors/");
        if let Some(field) = number(name).filter(|_| is_wanted) {
            text(field, value);
        }
    }
    // A client needs at least one credential; in other requests, this field is a map.
    if method.path == "/evermint.v1.Clients/CreateClient" {
        text(number("credentials").unwrap(), "x");
    }
    if method.path == "/evermint.v1.People/AddPerson" {
        text(number("roles").unwrap(), "reader@*");
    }
    if method.path == "/evermint.v1.People/ResumeAccess" {
        text(number("objects").unwrap(), "person/nobody");
    }
    if method.path == "/evermint.v1.Webhooks/CreateWebhook" {
        text(number("url").unwrap(), "x");
    }
    if method.path == "/evermint.v1.Sandboxes/IssueSandboxEnvironment" {
        text(number("url").unwrap(), "http://agent:7480");
    }
    if method.path == "/evermint.v1.Connectors/SetUserKey" {
        text(number("key").unwrap(), "x");
    }
    // A grant has a user and a refresh token.
    if let Some(grants) = number("grants") {
        text(grants, "\n\u{1}x\u{12}\u{1}x");
    }
    // An attachment is a message whose first field names the provider.
    if let Some(attachment) = number("attachment") {
        text(attachment, "\n\u{1}x");
    }
    match (method.place, about) {
        (RoleScope::Anywhere | RoleScope::Everywhere, About::Own) => {}
        (RoleScope::WorkspaceOrAll | RoleScope::WorkspaceOrPlatform, About::Wide) => {
            let flag = number("all_workspaces").or(number("platform")).unwrap();
            prost::encoding::bool::encode(flag, &true, &mut message);
        }
        (RoleScope::Anywhere | RoleScope::Everywhere, _) | (_, About::Wide) => return None,
        (_, About::Own) => text(number("workspace").unwrap(), "team-a"),
        (_, About::Other) => text(number("workspace").unwrap(), "team-b"),
    }
    if let Some(keep_old_ms) = number("keep_old_ms") {
        prost::encoding::uint64::encode(keep_old_ms, &0, &mut message);
    }
    if let Some(replica) = number("replica") {
        prost::encoding::uint64::encode(replica, &9, &mut message);
    }
    Some(message)
}

/// Whether an operator may make this call.
fn may(operator: &Operator, method: &MethodPolicy, about: About) -> bool {
    let needed = match method.callers {
        AllowedCallers::Anyone => return true,
        AllowedCallers::Sandbox | AllowedCallers::Agent => return false,
        AllowedCallers::Operator(role)
        | AllowedCallers::SandboxOr(role)
        | AllowedCallers::ClientOr(role)
        | AllowedCallers::BackendOr(role) => role,
    };
    let needs_admin = about == About::Wide && method.place == RoleScope::WorkspaceOrPlatform;
    let needed = if needs_admin { Admin } else { needed };
    let there = match method.place {
        RoleScope::Anywhere => true,
        RoleScope::Everywhere => operator.everywhere,
        _ => operator.everywhere || about == About::Own,
    };
    let held = if there { operator.role } else { Known };

    // The request to create a sandbox names a user, which needs an editor.
    let needed = if method.path.ends_with("/CreateSandbox") {
        Editor
    } else {
        needed
    };
    match needed {
        Runner => [Runner, Editor, Admin].contains(&held),
        _ => held >= needed,
    }
}

pub(crate) async fn guarded() -> (Harness, Signer) {
    guarded_at_level(evermint_core::version::FEATURE_LEVEL).await
}

pub(crate) async fn guarded_at_level(level: u32) -> (Harness, Signer) {
    let signer = Signer::new("k");
    let roles = [
        "reader-a=reader@team-a",
        "runner-a=runner@team-a",
        "runner-all=runner@*",
        "maintainer-a=maintainer@team-a",
        "editor-a=editor@team-a",
        "editor-b=editor@team-b",
        "reader-all=reader@*",
        "maintainer-all=maintainer@*",
        "editor-all=editor@*",
        "admin=admin",
    ];
    let config = Config {
        admin: Some(AdminToken::new(&Secret::from("the-operator"))),
        oidc: Some(Oidc {
            roles: roles.iter().map(|rule| rule.parse().unwrap()).collect(),
            ..oidc()
        }),
        // Tests try many logins that have to fail.
        bounds: Bounds {
            failed_logins_burst: 100_000,
            ..Bounds::default()
        },
        ..config()
    };
    let idp: Arc<dyn Web> = Idp::new(&[&signer]);
    (Harness::with_web_at_level(level, config, idp).await, signer)
}

/// The errors for known callers that may not use a method.
const WRONG_CALLER: [&str; 3] = [
    "only a shared agent may call this method",
    "sandbox principals may not call this method",
    "this method requires a sandbox principal",
];

/// Whether the middleware accepted a call, and the code of its result.
async fn let_in(
    harness: &Harness,
    method: &MethodPolicy,
    token: Option<&str>,
    message: Vec<u8>,
) -> (bool, Code) {
    let shown = token.map(bearer);
    let answer = call_with(&harness.channel, method.path, shown.as_deref(), message).await;
    match answer {
        Ok(()) => (true, Code::Ok),
        Err(status) => {
            let reason = status.metadata().get(REASON).and_then(|r| r.to_str().ok());
            // Errors of the method itself do not count.
            let barred = match reason {
                Some("role-missing") if status.message().ends_with("they have created") => false,
                Some("unauthenticated" | "role-missing" | "scope-missing") => true,
                Some("permission-denied") => WRONG_CALLER.contains(&status.message()),
                _ => false,
            };
            (!barred, status.code())
        }
    }
}

#[tokio::test]
async fn every_method_is_open_to_those_whom_its_row_names_and_to_nobody_else() {
    let (harness, signer) = guarded().await;
    let sandbox = sandbox_token(&harness, "the-operator", "box").await;
    let tokens = OPERATORS.map(|operator| signer.sign(&claims(operator.claim)));
    for method in METHODS {
        let path = method.path;
        let plain = || message(method, About::Own).unwrap();
        let anyone = method.callers == AllowedCallers::Anyone;
        for token in [None, Some("hunter2"), Some("a.b.c")] {
            let (inside, code) = let_in(&harness, method, token, plain()).await;
            assert_eq!(inside, anyone, "{path} by {token:?}: {code:?}");
        }

        // If a sandbox omits its name, it means itself.
        let (inside, code) = let_in(&harness, method, Some(&sandbox), Vec::new()).await;
        let its = anyone
            || matches!(
                method.callers,
                AllowedCallers::Sandbox | AllowedCallers::SandboxOr(_)
            );
        assert_eq!(inside, its, "{path} by a sandbox: {code:?}");

        for (operator, token) in OPERATORS.iter().zip(&tokens) {
            for about in [About::Own, About::Other, About::Wide] {
                let Some(message) = message(method, about) else {
                    continue;
                };
                let (inside, code) = let_in(&harness, method, Some(token), message).await;
                let may = may(operator, method, about);
                assert_eq!(
                    inside, may,
                    "{path} {about:?} by {}: {code:?}",
                    operator.claim
                );
            }
        }
        // The admin token can use everything except methods for sandboxes or agents only.
        let (inside, code) = let_in(&harness, method, Some("the-operator"), plain()).await;
        assert_eq!(
            inside,
            !matches!(
                method.callers,
                AllowedCallers::Sandbox | AllowedCallers::Agent
            ),
            "{path}: {code:?}"
        );
    }
}

#[tokio::test]
async fn a_person_with_each_role_may_call_exactly_the_methods_of_that_role() {
    let (harness, _) = guarded().await;
    for operator in OPERATORS.iter().filter(|operator| operator.role > Known) {
        let role = match (operator.role, operator.everywhere) {
            (Admin, _) => "admin".to_owned(),
            (role, true) => format!("{role}@*"),
            (role, false) => format!("{role}@team-a"),
        };
        let token = crate::people::add(&harness, operator.claim, &role).await;

        for method in METHODS {
            for about in [About::Own, About::Other, About::Wide] {
                let Some(message) = message(method, about) else {
                    continue;
                };
                let (inside, code) = let_in(&harness, method, Some(&token), message).await;
                let may = may(operator, method, about);
                assert_eq!(inside, may, "{} {about:?} by {role}: {code:?}", method.path);
            }
        }
    }
}

#[tokio::test]
async fn a_method_without_a_row_is_refused_for_every_caller() {
    let (harness, _) = guarded().await;
    for path in [
        "/evermint.v1.Providers/Nothing",
        "/other.v1.Service/Method",
        "/",
    ] {
        for token in [None, Some("the-operator")] {
            let shown = token.map(bearer);
            let answer = call_with(&harness.channel, path, shown.as_deref(), Vec::new()).await;
            assert_eq!(answer.unwrap_err().code(), Code::Unimplemented, "{path}");
        }
    }
}

#[tokio::test]
async fn a_workspace_that_is_named_twice_or_badly_opens_no_other() {
    let (harness, signer) = guarded().await;
    let token = signer.sign(&claims("reader-a"));
    let list = METHODS
        .iter()
        .find(|m| m.path == "/evermint.v1.Providers/ListProviders")
        .unwrap();
    let text = |text: &str| {
        let mut field = Vec::new();
        prost::encoding::string::encode(1, &text.to_owned(), &mut field);
        field
    };
    for (what, message, opened) in [
        ("its own", text("team-a"), true),
        (
            "its own last, as the service reads it",
            [text("team-b"), text("team-a")].concat(),
            true,
        ),
        (
            "another one last",
            [text("team-a"), text("team-b")].concat(),
            false,
        ),
        ("none", Vec::new(), false),
        ("no name", text("team-a/../b"), false),
        ("in other letters", text("TEAM-A"), false),
        ("as a number", vec![0x08, 1], false),
        ("cut off", vec![0x0a, 200, b't'], false),
        ("no text", vec![0x0a, 1, 0xff], false),
        (
            "its own, and all",
            [text("team-a"), vec![0x10, 1]].concat(),
            false,
        ),
        (
            "its own, and all with a large number",
            [text("team-a"), vec![0x10, 0x80, 2]].concat(),
            false,
        ),
        (
            "its own, and a flag that is no flag",
            [text("team-a"), vec![0x12, 0]].concat(),
            false,
        ),
    ] {
        let (_, code) = let_in(&harness, list, Some(&token), message).await;
        assert_eq!(code == Code::Ok, opened, "{what}: {code:?}");
    }
}

#[tokio::test]
async fn a_sandboxs_id_leads_to_its_own_workspace_whatever_the_request_says() {
    let (harness, signer) = guarded().await;
    sandbox_token(&harness, "the-operator", "box").await;
    let id = harness
        .cluster
        .committed()
        .sandboxes
        .keys()
        .next()
        .unwrap()
        .to_string();
    let get = METHODS
        .iter()
        .find(|m| m.path == "/evermint.v1.Bundles/GetBundle")
        .unwrap();
    let mut message = Vec::new();
    prost::encoding::string::encode(1, &id, &mut message);
    prost::encoding::string::encode(2, &"team-a".to_owned(), &mut message);
    for (claim, expected) in [
        ("editor-a", false),
        ("editor-all", true),
        ("reader-all", false),
    ] {
        let token = signer.sign(&claims(claim));
        let (inside, code) = let_in(&harness, get, Some(&token), message.clone()).await;
        assert_eq!(inside, expected, "{claim}: {code:?}");
    }
}
