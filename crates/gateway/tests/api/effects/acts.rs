//! The calls that operators try, and their requests.

use super::*;

pub(super) const ACTS: &[Act] = &[
    act("Providers/GetProvider", Reader, &[], |now| named(now, "p")),
    act("Providers/CreateProvider", Maintainer, &[Change], |now| {
        provider(now, &format!("p{}", now.n))
    }),
    act("Providers/UpdateProvider", Maintainer, &[Change], |now| {
        let request = v1::UpdateProviderRequest {
            workspace: now.workspace(),
            name: "p".to_owned(),
            credentials: credentials(&[("KEY", &format!("live-{}", now.n))]),
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    // The address to which live tokens are sent.
    act("Providers/UpdateProvider", Editor, &[Change], |now| {
        let request = v1::UpdateProviderRequest {
            workspace: now.workspace(),
            name: "p".to_owned(),
            config: strings(&[("base_url", &format!("https://{}.example", now.n))]),
            credentials: credentials(&[("KEY", &format!("live-{}", now.n))]),
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    act("Providers/DeleteProvider", Maintainer, &[Change], |now| {
        named(now, "spare")
    }),
    act(
        "Logins/CreateProviderLink",
        Maintainer,
        &[Change, ReturnSecret],
        provider_link,
    ),
    act("Logins/ConfirmProviderLink", Maintainer, &[Change], |now| {
        let request = v1::ConfirmProviderLinkRequest {
            workspace: now.workspace(),
            provider: format!("login-{}", now.n),
            confirmation: now.confirmation.clone(),
        };
        request.encode_to_vec()
    }),
    act("Logins/LogIn", Maintainer, &[Change], |now| {
        let mut login = connectors::provider_link("");
        login.credentials.extend(credentials(&[(
            "refresh_token",
            &format!("local-{}-{}", now.workspace(), now.n),
        )]));
        let request = v1::LogInRequest {
            workspace: now.workspace(),
            provider: format!("local-{}", now.n),
            login: Some(login),
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    act("Connectors/CreateConnector", Maintainer, &[Change], |now| {
        connector(now, &format!("app-{}", now.n))
    }),
    act("Connectors/UpdateConnector", Maintainer, &[Change], |now| {
        let request = v1::UpdateConnectorRequest {
            workspace: now.workspace(),
            name: "app".to_owned(),
            credentials: credentials(&[("client_secret", &format!("live-{}", now.n))]),
            skip_check: true,
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    // The address to which users are sent.
    act("Connectors/UpdateConnector", Editor, &[Change], |now| {
        let request = v1::UpdateConnectorRequest {
            workspace: now.workspace(),
            name: "app".to_owned(),
            connect_url: Some(format!("https://{}.example", now.n)),
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    act("Connectors/DeleteConnector", Maintainer, &[Change], |now| {
        named(now, "unused")
    }),
    act(
        "Connectors/CreateLink",
        Editor,
        &[Change, ReturnSecret],
        connection,
    ),
    act("Connectors/ConfirmLink", Editor, &[Change], |now| {
        let request = v1::ConfirmLinkRequest {
            workspace: now.workspace(),
            connector: "app".to_owned(),
            user: "ann".to_owned(),
            confirmation: now.confirmation.clone(),
        };
        request.encode_to_vec()
    }),
    act(
        "Connectors/DeleteConnection",
        Maintainer,
        &[Change],
        connection,
    ),
    act(
        "Connectors/RotateConnection",
        Maintainer,
        &[Change],
        connection,
    ),
    act("Connectors/SetUserKey", Editor, &[Change], |now| {
        let request = v1::SetUserKeyRequest {
            workspace: now.workspace(),
            connector: "keys".to_owned(),
            user: "ann".to_owned(),
            key: format!("live-{}", now.n),
        };
        request.encode_to_vec()
    }),
    act("Connectors/ImportConnections", Editor, &[Change], |now| {
        import(now, &format!("user-{}", now.n))
    }),
    act("Profiles/ImportProfiles", Editor, &[Change], |now| {
        profiles(now, false, &format!("profile-{}", now.n))
    }),
    cluster_act("Profiles/ImportProfiles", &[Change], |now| {
        profiles(now, true, &format!("profile-{}", now.n))
    }),
    act("Profiles/UpdateProfile", Editor, &[Change], |now| {
        update_profile(now, false)
    }),
    cluster_act("Profiles/UpdateProfile", &[Change], |now| {
        update_profile(now, true)
    }),
    act("Profiles/DeleteProfile", Editor, &[Change], |now| {
        delete_profile(now, false)
    }),
    cluster_act("Profiles/DeleteProfile", &[Change], |now| {
        delete_profile(now, true)
    }),
    act("Refreshes/ConfigureRefresh", Maintainer, &[Change], |now| {
        refresh(now, "TOKEN")
    }),
    act("Refreshes/RotateCredential", Maintainer, &[Change], |now| {
        credential(now, "TOKEN")
    }),
    act("Refreshes/DeleteRefresh", Maintainer, &[Change], |now| {
        credential(now, "TOKEN")
    }),
    act("Refreshes/TestCredential", Maintainer, &[], |now| {
        credential(now, "TOKEN")
    }),
    act(
        "Refreshes/GetUnreadResponse",
        Admin,
        &[ReturnSecret],
        |now| credential(now, "UNREAD"),
    ),
    act("Inference/SetRoute", Editor, &[Change], |now| {
        route(now, &format!("m{}", now.n))
    }),
    act("Inference/DeleteRoute", Editor, &[Change], |now| {
        named(now, "spare")
    }),
    act("Inference/ResolveRoute", Editor, &[ReturnSecret], |now| {
        named(now, "spare")
    }),
    act("Sandboxes/CreateSandbox", Runner, &[Change], |now| {
        sandbox(now, &format!("s{}", now.n))
    }),
    // A rule for the token of the admin, who has to stay the admin in all later calls.
    act("Sandboxes/CreateSandbox", Editor, &[Change], |now| {
        let identity = v1::IdentityLogin {
            require_workspace: now.workspace == B,
            ..rule(AUDIENCE, "realm_access.roles", "admin")
        };
        let request = v1::CreateSandboxRequest {
            workspace: now.workspace(),
            name: format!("s{}", now.n),
            providers: vec!["p".to_owned()],
            identity: Some(identity),
            ttl_ms: None,
            user: String::new(),
            allowed_hosts: Vec::new(),
        };
        request.encode_to_vec()
    }),
    act("Sandboxes/DeleteSandbox", Editor, &[Change], |now| {
        named(now, "spare")
    }),
    act("Sandboxes/AttachProvider", Editor, &[Change], |now| {
        attachment(now, "spare")
    }),
    act("Sandboxes/SetAttachment", Editor, &[Change], |now| {
        let request = v1::SetAttachmentRequest {
            workspace: now.workspace(),
            sandbox: "box".to_owned(),
            attachment: Some(v1::Attachment {
                provider: "spare".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    act("Sandboxes/DetachProvider", Editor, &[Change], |now| {
        attachment(now, "p")
    }),
    act(
        "SandboxTokens/IssueSandboxToken",
        Editor,
        &[ReturnSecret],
        |now| named(now, "box"),
    ),
    act(
        "SandboxTokens/RevokeSandboxTokens",
        Editor,
        &[Change],
        |now| named(now, "box"),
    ),
    act(
        "Sandboxes/IssueSandboxSecret",
        Editor,
        &[ReturnSecret],
        |now| named(now, "box"),
    ),
    act(
        "Sandboxes/IssueSandboxEnvironment",
        Editor,
        &[ReturnSecret],
        |now| {
            let request = v1::IssueSandboxEnvironmentRequest {
                workspace: now.workspace(),
                sandbox: "box".to_owned(),
                url: "http://agent:7480".to_owned(),
                files: String::new(),
            };
            request.encode_to_vec()
        },
    ),
    act("Bundles/GetBundle", Editor, &[ReturnSecret], bundle),
    act("Bundles/WatchBundle", Editor, &[ReturnSecret], bundle),
    act("Calls/ReportCalls", Editor, &[], |now| {
        let request = v1::ReportCallsRequest {
            sandbox: "box".to_owned(),
            workspace: now.workspace(),
            report: None,
        };
        request.encode_to_vec()
    }),
    act("Bundles/ReportToken", Editor, &[Change], |now| {
        let minted = now.minted();
        let request = v1::ReportTokenRequest {
            sandbox: "box".to_owned(),
            workspace: now.workspace(),
            provider: "refreshed".to_owned(),
            generation: now.state.credentials[&minted].generation.0,
            credential_key: minted.key.to_string(),
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    act("/v1/token/p/KEY", Editor, &[ReturnSecret], |_| Vec::new()),
    act(
        "Clients/CreateClient",
        Editor,
        &[Change, ReturnSecret],
        |now| client(now, &format!("c{}", now.n)),
    ),
    act(
        "Clients/RotateClientSecret",
        Editor,
        &[Change, ReturnSecret],
        |now| {
            let request = v1::RotateClientSecretRequest {
                workspace: now.workspace(),
                name: "spare".to_owned(),
                keep_old_ms: Some(0),
            };
            request.encode_to_vec()
        },
    ),
    act("Clients/UpdateClient", Editor, &[Change], |now| {
        let request = v1::UpdateClientRequest {
            workspace: now.workspace(),
            name: "spare".to_owned(),
            min_lifetime_ms: Some(1 + now.n as u64),
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    act("Resources/ApplyResources", Maintainer, &[Change], |now| {
        let provider = Some(v1::DeclaredProvider {
            name: format!("declared{}", now.n),
            r#type: "generic-oauth2".to_owned(),
            ..Default::default()
        });
        let request = v1::ApplyResourcesRequest {
            workspace: now.workspace(),
            resources: vec![v1::Resource {
                provider,
                ..Default::default()
            }],
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    act("Clients/DeleteClient", Editor, &[Change], |now| {
        named(now, "spare")
    }),
    act("Clients/TestIdentityIssuers", Editor, &[], |now| {
        named(now, "")
    }),
    act(
        "Webhooks/CreateWebhook",
        Editor,
        &[Change, ReturnSecret],
        |now| webhook(now, "new"),
    ),
    act(
        "Webhooks/UpdateWebhook",
        Editor,
        &[Change, ReturnSecret],
        |now| {
            let request = v1::UpdateWebhookRequest {
                workspace: now.workspace(),
                name: "spare".to_owned(),
                rotate_secret: true,
                grace_ms: Some(0),
                ..Default::default()
            };
            request.encode_to_vec()
        },
    ),
    act("Webhooks/DeleteWebhook", Editor, &[Change], |now| {
        named(now, "spare")
    }),
    cluster_act("People/AddPerson", &[Change, ReturnSecret], |now| {
        person(&format!("person{}", now.n))
    }),
    cluster_act("People/ListPeople", &[], |_| Vec::new()),
    cluster_act("People/UpdatePerson", &[Change, ReturnSecret], |_| {
        let request = v1::UpdatePersonRequest {
            name: "spare".to_owned(),
            rotate_token: true,
            ..Default::default()
        };
        request.encode_to_vec()
    }),
    cluster_act("People/RemovePerson", &[Change], |_| {
        let name = "spare".to_owned();
        v1::RemovePersonRequest {
            name,
            keep: Vec::new(),
            suspend: false,
        }
        .encode_to_vec()
    }),
    cluster_act("People/ListAccess", &[], |_| Vec::new()),
    // Nothing is suspended here.
    cluster_act("People/ResumeAccess", &[], |_| {
        let all = v1::ResumeAccessRequest {
            all: true,
            objects: Vec::new(),
        };
        all.encode_to_vec()
    }),
    cluster_act("Cluster/RemoveReplica", &[Change], |now| {
        let newest = now.state.replicas.keys().max().unwrap();
        v1::RemoveReplicaRequest {
            replica: newest.0,
            allow_single_voter: true,
            give_up_grants: false,
        }
        .encode_to_vec()
    }),
    cluster_act("Cluster/CreateJoinToken", &[Change, ReturnSecret], |_| {
        Vec::new()
    }),
    cluster_act("Cluster/ChangeSettings", &[Change], |now| {
        let changes = [("audit_retention".to_owned(), 1_000 + now.n as u64)].into();
        v1::ChangeSettingsRequest { changes }.encode_to_vec()
    }),
    cluster_act("Cluster/ChooseVoters", &[Change], |now| {
        let is_chosen = !now.state.meta.voters.is_empty();
        let replicas = if is_chosen { vec![] } else { vec![1] };
        v1::ChooseVotersRequest { replicas }.encode_to_vec()
    }),
    // Secrets in backups are encrypted.
    cluster_act("Cluster/Backup", &[], |_| Vec::new()),
    cluster_act("Keys/RotateDataKey", &[Change], |_| Vec::new()),
    cluster_act("Keys/RotateSigningKey", &[Change], |_| Vec::new()),
    cluster_act("Keys/SetClusterIdentity", &[Change], |now| issuer(now.n)),
    cluster_act("Keys/RotateIdentityKey", &[Change], |_| {
        v1::RotateIdentityKeyRequest {
            revoke: true,
            ..Default::default()
        }
        .encode_to_vec()
    }),
    // An identity needs no secret of its author.
    act("Providers/CreateProvider", Editor, &[Change], |now| {
        crate::keyless::provider(now.workspace, &format!("keyless{}", now.n)).encode_to_vec()
    }),
    cluster_act("Keys/ReplaceAuthority", &[Change], |_| Vec::new()),
];

/// The request of each method that needs only the name of an object: the fields of all of them are
/// the same.
pub(super) fn named(now: &Now, name: &str) -> Vec<u8> {
    let request = v1::GetProviderRequest {
        workspace: now.workspace(),
        name: name.to_owned(),
        ..Default::default()
    };
    request.encode_to_vec()
}

pub(super) fn person(name: &str) -> Vec<u8> {
    crate::people::new_person(name, "reader@*").encode_to_vec()
}

/// A new provider. Two providers of a sandbox must not have credentials of the same name.
pub(super) fn provider(now: &Now, name: &str) -> Vec<u8> {
    let key = match name {
        "p" => "KEY".to_owned(),
        _ => format!("KEY_{}", name.to_uppercase()),
    };
    let request = v1::CreateProviderRequest {
        workspace: now.workspace(),
        name: name.to_owned(),
        r#type: "generic".to_owned(),
        credentials: credentials(&[(&key, "live-0")]),
        ..Default::default()
    };
    request.encode_to_vec()
}

pub(super) fn text(id: &str, name: &str) -> v1::ProfileText {
    let yaml = format!(
        "id: {id}\ndisplay_name: {name}\ncredentials:\n  - name: key\n    env_vars: [OWN_KEY]\n"
    );
    v1::ProfileText {
        source: String::new(),
        yaml,
    }
}

pub(super) fn profiles(now: &Now, platform: bool, id: &str) -> Vec<u8> {
    let request = v1::ImportProfilesRequest {
        workspace: now.workspace(),
        platform,
        texts: vec![text(id, "new")],
    };
    request.encode_to_vec()
}

pub(super) fn update_profile(now: &Now, platform: bool) -> Vec<u8> {
    let request = v1::UpdateProfileRequest {
        workspace: now.workspace(),
        platform,
        text: Some(text("spare", &format!("changed {}", now.n))),
        ..Default::default()
    };
    request.encode_to_vec()
}

pub(super) fn delete_profile(now: &Now, platform: bool) -> Vec<u8> {
    let request = v1::DeleteProfileRequest {
        workspace: now.workspace(),
        platform,
        id: "spare".to_owned(),
    };
    request.encode_to_vec()
}

pub(super) fn refresh(now: &Now, key: &str) -> Vec<u8> {
    let request = v1::ConfigureRefreshRequest {
        workspace: now.workspace(),
        ..client_credentials("refreshed", key)
    };
    request.encode_to_vec()
}

/// The request of each method about one credential.
pub(super) fn credential(now: &Now, key: &str) -> Vec<u8> {
    let request = v1::GetUnreadResponseRequest {
        workspace: now.workspace(),
        provider: "refreshed".to_owned(),
        credential_key: key.to_owned(),
    };
    request.encode_to_vec()
}

pub(super) fn route(now: &Now, model: &str) -> Vec<u8> {
    let request = v1::SetRouteRequest {
        workspace: now.workspace(),
        name: "spare".to_owned(),
        provider: "p".to_owned(),
        model: model.to_owned(),
        ..Default::default()
    };
    request.encode_to_vec()
}

pub(super) fn sandbox(now: &Now, name: &str) -> Vec<u8> {
    let request = v1::CreateSandboxRequest {
        workspace: now.workspace(),
        name: name.to_owned(),
        providers: vec!["p".to_owned(), "refreshed".to_owned()],
        identity: None,
        ttl_ms: None,
        user: String::new(),
        allowed_hosts: Vec::new(),
    };
    request.encode_to_vec()
}

pub(super) fn attachment(now: &Now, provider: &str) -> Vec<u8> {
    let request = v1::AttachProviderRequest {
        workspace: now.workspace(),
        sandbox: "box".to_owned(),
        provider: provider.to_owned(),
        ..Default::default()
    };
    request.encode_to_vec()
}

pub(super) fn webhook(now: &Now, name: &str) -> Vec<u8> {
    let request = v1::CreateWebhookRequest {
        workspace: now.workspace(),
        name: name.to_owned(),
        url: "https://app.example/events".to_owned(),
        events: vec!["credential.failing".to_owned()],
    };
    request.encode_to_vec()
}

pub(super) fn bundle(now: &Now) -> Vec<u8> {
    let request = v1::GetBundleRequest {
        workspace: now.workspace(),
        sandbox: "box".to_owned(),
        ..Default::default()
    };
    request.encode_to_vec()
}

pub(super) fn client(now: &Now, name: &str) -> Vec<u8> {
    let request = v1::CreateClientRequest {
        workspace: now.workspace(),
        name: name.to_owned(),
        credentials: vec!["p/KEY".to_owned()],
        ..Default::default()
    };
    request.encode_to_vec()
}

pub(super) fn connector(now: &Now, name: &str) -> Vec<u8> {
    let mut request = connectors::request(name);
    request.workspace = now.workspace();
    request.refresh.get_or_insert_default().revoke_url.clear();
    request.encode_to_vec()
}

/// The request of each method about one user.
pub(super) fn connection(now: &Now) -> Vec<u8> {
    let request = v1::DeleteConnectionRequest {
        keep_grant: false,
        workspace: now.workspace(),
        connector: "app".to_owned(),
        user: "ann".to_owned(),
    };
    request.encode_to_vec()
}

pub(super) fn import(now: &Now, user: &str) -> Vec<u8> {
    let request = v1::ImportConnectionsRequest {
        workspace: now.workspace(),
        connector: "app".to_owned(),
        grants: vec![v1::ImportedGrant {
            user: user.to_owned(),
            // The token of a user who has disconnected is not imported again.
            refresh_token: format!("live-grant-{}-{user}", now.state.meta.position),
            ..Default::default()
        }],
    };
    request.encode_to_vec()
}

pub(super) fn provider_link(now: &Now) -> Vec<u8> {
    let request = v1::CreateProviderLinkRequest {
        workspace: now.workspace(),
        ..connectors::provider_link(&format!("login-{}", now.n))
    };
    request.encode_to_vec()
}

pub(super) fn issuer(n: usize) -> Vec<u8> {
    v1::SetClusterIdentityRequest {
        issuer: format!("https://{n}.example"),
        allow_workspaces: vec!["*".to_owned()],
        force: true,
        ..Default::default()
    }
    .encode_to_vec()
}
