//! Tables of requests, and what [`plan`] makes of them.

use std::sync::Arc;
use std::time::Duration;

use evermint_core::command::Command;
use evermint_core::id::Workspace;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_proto::reason::Reason;

use super::change::Mode::{Create, Declare, Update};
use super::change::{Mode, PlainValue, SecretSource};
use super::*;
use crate::testing::{FakeCluster, WantMaterial};

const EDITOR: Permissions = Permissions {
    is_editor: true,
    spans_workspaces: false,
};

/// The provider `crm`, without its secrets.
const CRM: &str =
    "type=generic-oauth2 token_url=https://idp.example/token client_id=app API_HOST=a.example";

struct Fixture {
    cluster: FakeCluster,
    ports: Ports,
}

impl Fixture {
    /// A cluster in which `crm` has minted.
    fn new() -> Self {
        let cluster = FakeCluster::new();
        let fixture = Self {
            ports: crate::testing::ports_with(&cluster, Arc::new(WantMaterial)),
            cluster,
        };

        let created = fixture.commit(
            Create,
            &format!("{CRM} #team=sales !client_secret=s1 !refresh_token=r1"),
        );
        fixture.cluster.mint(
            &created.refreshes[0].id,
            "access",
            Duration::from_secs(3_600),
        );
        fixture
    }

    /// Plans a request. Its words are settings, `#labels`, `!secrets`, `+further credentials`,
    /// and a few fields by name.
    fn plan(&self, permissions: Permissions, mode: Mode, request: &str) -> Result<Planned, Error> {
        let mut name = "crm";
        let mut change = ProviderChange {
            mode,
            ..ProviderChange::default()
        };
        for (key, value) in request.split(' ').filter_map(|word| word.split_once('=')) {
            match (key, key.split_at(1)) {
                ("name", _) => name = value,
                ("type", _) => change.kind = value.parse().ok(),
                ("version", _) => change.expected_version = value.parse().ok(),
                ("token_url", _) => {
                    change.refreshes = vec![RefreshRequest {
                        key: "TOKEN".parse().ok(),
                        token_url: value.to_owned(),
                        ..RefreshRequest::default()
                    }]
                }
                (_, ("#", label)) => {
                    change
                        .labels
                        .insert(label.to_owned(), Some(value.to_owned()));
                }
                (_, (sign @ ("!" | "+"), secret)) => {
                    if sign == "+" {
                        change.extra_credentials.push(secret.to_owned());
                    }
                    let value = PlainValue {
                        secret: SecretSource::Given(value.into()),
                        expires_at: None,
                    };
                    change.credentials.insert(secret.to_owned(), value);
                }
                _ => {
                    change.config.insert(key.to_owned(), value.to_owned());
                }
            }
        }
        if mode == Declare {
            change = change.into_declaration();
        }

        let subject = Subject::new(Workspace::default_workspace(), name.parse().unwrap());
        plan(
            &self.cluster.committed(),
            &self.ports,
            &subject,
            &change,
            permissions,
        )
    }

    fn commit(&self, mode: Mode, request: &str) -> Planned {
        let planned = self.plan(EDITOR, mode, request).unwrap();
        self.cluster
            .apply(Command::ApplyPlan(Box::new(planned.command.clone())))
            .outcome
            .unwrap();
        planned
    }
}

/// The names of a plan's commands.
fn steps(planned: &Planned) -> String {
    let names = planned
        .command
        .steps()
        .map(|step| format!("{step:?}").split('(').next().unwrap().to_owned());
    Vec::from_iter(names).join(" ")
}

#[test]
fn a_request_becomes_the_commands_that_keep_the_grant() {
    let fixture = Fixture::new();
    let same = format!("{CRM} #team=sales");
    for (mode, request, expected, role) in [
        (Update, "API_HOST=b.example", "UpdateProvider", Role::Editor),
        (
            Update,
            "#team=ops",
            "UpdateProvider SetLabels",
            Role::Editor,
        ),
        (
            Update,
            "+EXTRA=key",
            "UpdateProvider SetServers",
            Role::Maintainer,
        ),
        (
            Update,
            "!client_secret=s2",
            "AmendRefresh",
            Role::Maintainer,
        ),
        (
            Update,
            "!refresh_token=r1",
            "AmendRefresh",
            Role::Maintainer,
        ),
        (
            Update,
            "!refresh_token=r2",
            "ReplaceGrant",
            Role::Maintainer,
        ),
        (
            Update,
            "!refresh_token=r2 API_HOST=b.example",
            "UpdateProvider ReplaceGrant",
            Role::Editor,
        ),
        (
            Declare,
            &format!("{same} !client_secret=s1 !refresh_token=r1"),
            "",
            Role::Maintainer,
        ),
        (
            Declare,
            &format!("{same} !client_secret="),
            "",
            Role::Maintainer,
        ),
        (
            Declare,
            &format!("{same} !client_secret=s2"),
            "AmendRefresh",
            Role::Maintainer,
        ),
        (
            Declare,
            &format!("{CRM} !client_secret="),
            "SetLabels",
            Role::Editor,
        ),
        (
            Declare,
            "type=generic-oauth2 #team=sales",
            "UpdateProvider",
            Role::Editor,
        ),
        (
            Declare,
            "name=new type=openai !OPENAI_API_KEY=key",
            "CreateProvider SetServers",
            Role::Maintainer,
        ),
    ] {
        let planned = fixture.plan(EDITOR, mode, request).expect(request);
        assert_eq!(
            (steps(&planned).as_str(), planned.role),
            (expected, role),
            "{request}"
        );
    }
}

#[test]
fn a_request_that_would_do_harm_is_refused() {
    let fixture = Fixture::new();
    for (mode, request, reason, text) in [
        (Create, CRM, Reason::AlreadyExists, "provider"),
        (Update, "name=other", Reason::NotFound, "other"),
        (Update, "version=99", Reason::VersionMismatch, "version"),
        (
            Update,
            "!client_secret=",
            Reason::InvalidArgument,
            "client_secret",
        ),
        (
            Update,
            "token_url=https://other.example/token",
            Reason::FailedPrecondition,
            "another endpoint",
        ),
        (
            Declare,
            "type=openai",
            Reason::InvalidArgument,
            "cannot be changed",
        ),
        (
            Declare,
            "type=generic-oauth2 !TOKEN=static",
            Reason::InvalidArgument,
            "minted from a grant",
        ),
        (
            Declare,
            "name=new type=openai !OPENAI_API_KEY=",
            Reason::InvalidArgument,
            "has no value",
        ),
    ] {
        let error = fixture.plan(EDITOR, mode, request).err().expect(request);
        assert!(
            error.reason == reason && error.message.contains(text),
            "{request}: {error:?}"
        );
    }
}

#[test]
fn only_a_plan_that_rests_on_the_stored_provider_checks_its_version() {
    let fixture = Fixture::new();
    let maintainer = Permissions {
        is_editor: false,
        ..EDITOR
    };
    for (permissions, request, is_checked) in [
        (EDITOR, "API_HOST=b.example", false),
        (EDITOR, "API_HOST=a.example #team=sales", false),
        (EDITOR, "!client_secret=s2", true),
        (maintainer, "API_HOST=a.example", true),
    ] {
        let planned = fixture.plan(permissions, Update, request).unwrap();
        assert_eq!(planned.command.version.is_some(), is_checked, "{request}");
    }

    // The stored value was out of date, and the update that looked redundant still counts.
    fixture.commit(Update, "x-note=a");
    let redundant = fixture.plan(EDITOR, Update, "x-note=a").unwrap();
    fixture.commit(Update, "x-note=b");
    fixture
        .cluster
        .apply(Command::ApplyPlan(Box::new(redundant.command)));
    assert_eq!(
        fixture.cluster.committed().providers[&redundant.provider.id].config["x-note"],
        "a"
    );
}

#[test]
fn a_plan_that_decides_a_server_is_refused_after_another_change() {
    let fixture = Fixture::new();
    let redundant = fixture.plan(EDITOR, Update, "API_HOST=a.example").unwrap();
    fixture.commit(Update, "API_HOST=b.example");

    let answer = fixture
        .cluster
        .apply(Command::ApplyPlan(Box::new(redundant.command)));
    assert!(matches!(
        answer.outcome,
        Err(Refusal::VersionMismatch { .. })
    ));
}

#[test]
fn later_plans_build_on_the_working_secret_and_not_on_a_pending_one() {
    let fixture = Fixture::new();
    fixture.commit(Update, "!client_secret=typo");

    for (request, expected, secret, waits) in [
        ("!client_secret=typo", "", "typo", true),
        ("!refresh_token=r2", "ReplaceGrant", "s1", true),
        (
            "!client_secret=s1 API_HOST=b.example",
            "UpdateProvider AmendRefresh",
            "s1",
            false,
        ),
    ] {
        let planned = fixture.plan(EDITOR, Update, request).unwrap();
        assert_eq!(steps(&planned), expected, "{request}");
        assert_eq!(
            planned.refreshes[0].plan.secrets["client_secret"].expose_str(),
            Some(secret),
            "{request}"
        );
        assert_eq!(!planned.command.awaits.is_empty(), waits, "{request}");
    }
}

#[test]
fn another_spelling_of_the_providers_own_secret_is_not_served() {
    let fixture = Fixture::new();
    for name in [
        "clientSecret",
        "refreshToken",
        "clientSecretNext",
        "client_secert",
        "client_secret_nxt",
        "next_client_secret",
        "CRM_REFRESH_TOKEN_NEW",
        "CRM_CLIENT_SECRET",
        "DEFAULT_CRM_REFRESH_TOKEN",
    ] {
        for (mode, rest) in [(Update, ""), (Declare, CRM)] {
            let refused = fixture
                .plan(EDITOR, mode, &format!("{rest} !{name}=s2"))
                .err()
                .unwrap();
            assert!(
                refused
                    .to_string()
                    .contains("which takes TOKEN, client_secret"),
                "{name}: {refused}"
            );
        }
    }

    for unrelated in ["WEBHOOK_SECRET", "BILLING_CLIENT_SECRET", "CRM_API_KEY"] {
        let planned = fixture
            .plan(EDITOR, Update, &format!("+{unrelated}=key"))
            .unwrap();
        assert_eq!(steps(&planned), "UpdateProvider SetServers");
    }
}
