//! The rows of the [`policy`](crate::auth::policy): one for each gRPC method.

use crate::auth::policy::AllowedCallers::{
    Agent, Anyone, BackendOr, ClientOr, Operator, Sandbox, SandboxOr,
};
use crate::auth::policy::RoleScope::{
    Anywhere, Everywhere, Workspace, WorkspaceOrAll, WorkspaceOrPlatform,
};
use crate::auth::policy::{AllowedCallers, MethodPolicy, RoleScope};
use crate::auth::roles::Role::{Admin, Editor, Known, Maintainer, Reader, Runner};

const fn row(
    path: &'static str,
    callers: AllowedCallers,
    scope: &'static str,
    place: RoleScope,
) -> MethodPolicy {
    MethodPolicy {
        path,
        callers,
        scope,
        place,
    }
}

/// Every method, in the order of the services.
#[rustfmt::skip]
pub const METHODS: &[MethodPolicy] = &[
    // For probes, load balancers and tools.
    row("/grpc.health.v1.Health/Check", Anyone, "", Anywhere),
    row("/grpc.health.v1.Health/List", Anyone, "", Anywhere),
    row("/grpc.health.v1.Health/Watch", Anyone, "", Anywhere),
    row("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Operator(Known), "", Anywhere),
    row("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Operator(Known), "", Anywhere),

    row("/evermint.v1.Providers/CreateProvider", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Providers/GetProvider", Operator(Reader), "provider:read", Workspace),
    row("/evermint.v1.Providers/ListProviders", Operator(Reader), "provider:read", WorkspaceOrAll),
    row("/evermint.v1.Providers/UpdateProvider", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Providers/DeleteProvider", Operator(Maintainer), "provider:write", Workspace),

    row("/evermint.v1.Profiles/ListProfiles", Operator(Reader), "provider:read", Workspace),
    row("/evermint.v1.Profiles/GetProfile", Operator(Reader), "provider:read", Workspace),
    row("/evermint.v1.Profiles/ImportProfiles", Operator(Editor), "provider:write", WorkspaceOrPlatform),
    row("/evermint.v1.Profiles/UpdateProfile", Operator(Editor), "provider:write", WorkspaceOrPlatform),
    row("/evermint.v1.Profiles/DeleteProfile", Operator(Editor), "provider:write", WorkspaceOrPlatform),
    row("/evermint.v1.Profiles/LintProfiles", Operator(Reader), "provider:read", Workspace),

    row("/evermint.v1.Refreshes/ConfigureRefresh", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Refreshes/GetRefreshStatus", Operator(Reader), "provider:read", Workspace),
    row("/evermint.v1.Refreshes/ListRefreshes", Operator(Reader), "provider:read", WorkspaceOrAll),
    row("/evermint.v1.Refreshes/RotateCredential", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Refreshes/DeleteRefresh", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Refreshes/TestCredential", Operator(Maintainer), "provider:write", Workspace),
    // The response can contain a refresh token.
    row("/evermint.v1.Refreshes/GetUnreadResponse", Operator(Admin), "provider:write", Workspace),
    row("/evermint.v1.Refreshes/ListRevocations", Operator(Reader), "provider:read", Workspace),

    row("/evermint.v1.Logins/GetLoginSettings", Operator(Reader), "provider:read", Anywhere),
    row("/evermint.v1.Logins/CreateProviderLink", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Logins/LogIn", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Logins/ConfirmProviderLink", Operator(Maintainer), "provider:write", Workspace),

    row("/evermint.v1.Connectors/CreateConnector", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Connectors/GetConnector", Operator(Reader), "provider:read", Workspace),
    row("/evermint.v1.Connectors/ListConnectors", Operator(Reader), "provider:read", WorkspaceOrAll),
    row("/evermint.v1.Connectors/UpdateConnector", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Connectors/DeleteConnector", Operator(Maintainer), "provider:write", Workspace),
    // These decide whose account a user's sandboxes act on.
    row("/evermint.v1.Connectors/CreateLink", ClientOr(Editor), "provider:write", Workspace),
    row("/evermint.v1.Connectors/ConfirmLink", ClientOr(Editor), "provider:write", Workspace),
    row("/evermint.v1.Connectors/SetUserKey", ClientOr(Editor), "provider:write", Workspace),
    row("/evermint.v1.Connectors/GetConnection", ClientOr(Reader), "provider:read", Workspace),
    row("/evermint.v1.Connectors/ListConnections", ClientOr(Reader), "provider:read", Workspace),
    row("/evermint.v1.Connectors/DeleteConnection", ClientOr(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Connectors/RotateConnection", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Connectors/ImportConnections", Operator(Editor), "provider:write", Workspace),

    row("/evermint.v1.Inference/SetRoute", Operator(Editor), "inference:write", Workspace),
    row("/evermint.v1.Inference/GetRoute", Operator(Reader), "inference:read", Workspace),
    row("/evermint.v1.Inference/ListRoutes", Operator(Reader), "inference:read", Workspace),
    row("/evermint.v1.Inference/DeleteRoute", Operator(Editor), "inference:write", Workspace),
    // The response contains a live token, as a bundle does.
    row("/evermint.v1.Inference/ResolveRoute", Operator(Editor), "sandbox:write", Workspace),

    // A sandbox's secret works only through a shared agent, so none of these leads a backend to a
    // token. Like a backend, a runner can use only the sandboxes that it has created.
    row("/evermint.v1.Sandboxes/CreateSandbox", BackendOr(Runner), "sandbox:write", Workspace),
    row("/evermint.v1.Sandboxes/GetSandbox", BackendOr(Reader), "sandbox:read", Workspace),
    row("/evermint.v1.Sandboxes/ListSandboxes", BackendOr(Reader), "sandbox:read", WorkspaceOrAll),
    row("/evermint.v1.Sandboxes/DeleteSandbox", BackendOr(Runner), "sandbox:write", Workspace),
    row("/evermint.v1.Sandboxes/AttachProvider", BackendOr(Runner), "sandbox:write", Workspace),
    row("/evermint.v1.Sandboxes/SetAttachment", BackendOr(Runner), "sandbox:write", Workspace),
    row("/evermint.v1.Sandboxes/DetachProvider", BackendOr(Runner), "sandbox:write", Workspace),
    row("/evermint.v1.Sandboxes/IssueSandboxEnvironment", BackendOr(Runner), "sandbox:write", Workspace),
    row("/evermint.v1.Sandboxes/IssueSandboxSecret", BackendOr(Runner), "sandbox:write", Workspace),

    row("/evermint.v1.SandboxTokens/IssueSandboxToken", Operator(Runner), "sandbox:write", Workspace),
    row("/evermint.v1.SandboxTokens/RenewSandboxToken", Sandbox, "", Anywhere),
    row("/evermint.v1.SandboxTokens/RevokeSandboxTokens", Operator(Runner), "sandbox:write", Workspace),

    // Bundles contain live tokens, which readers may not see.
    row("/evermint.v1.Bundles/GetBundle", SandboxOr(Runner), "sandbox:write", RoleScope::Sandbox),
    row("/evermint.v1.Bundles/WatchBundle", SandboxOr(Runner), "sandbox:write", RoleScope::Sandbox),
    row("/evermint.v1.Bundles/ReportToken", SandboxOr(Runner), "sandbox:write", RoleScope::Sandbox),
    row("/evermint.v1.Subscriptions/Follow", Agent, "", Anywhere),

    row("/evermint.v1.Calls/ReportCalls", SandboxOr(Runner), "sandbox:write", RoleScope::Sandbox),
    row("/evermint.v1.Calls/CheckIn", Agent, "", Anywhere),
    row("/evermint.v1.Calls/ListCalls", BackendOr(Reader), "sandbox:read", Workspace),

    // Each object also needs what its own methods need.
    row("/evermint.v1.Resources/ApplyResources", Operator(Maintainer), "provider:write", Workspace),
    row("/evermint.v1.Resources/ExportResources", Operator(Reader), "provider:read", WorkspaceOrAll),

    // Clients read live tokens.
    row("/evermint.v1.Clients/CreateClient", Operator(Editor), "client:write", Workspace),
    row("/evermint.v1.Clients/GetClient", Operator(Reader), "client:read", Workspace),
    row("/evermint.v1.Clients/ListClients", Operator(Reader), "client:read", WorkspaceOrAll),
    row("/evermint.v1.Clients/UpdateClient", Operator(Editor), "client:write", Workspace),
    row("/evermint.v1.Clients/RotateClientSecret", Operator(Editor), "client:write", Workspace),
    row("/evermint.v1.Clients/DeleteClient", Operator(Editor), "client:write", Workspace),
    // The replica sends requests to the issuers that editors have named.
    row("/evermint.v1.Clients/TestIdentityIssuers", Operator(Editor), "client:write", WorkspaceOrAll),

    row("/evermint.v1.Cluster/GetClusterStatus", Operator(Reader), "config:read", Anywhere),
    row("/evermint.v1.Cluster/GetCaller", Operator(Known), "", Anywhere),
    row("/evermint.v1.Cluster/ListWorkspaces", Operator(Reader), "config:read", Anywhere),
    row("/evermint.v1.Cluster/RemoveReplica", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Cluster/CreateJoinToken", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Cluster/ChangeSettings", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Cluster/ChooseVoters", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Cluster/Backup", Operator(Admin), "config:write", Everywhere),

    // A personal token has no scopes, so a caller with fewer than all of them may not get one.
    row("/evermint.v1.People/AddPerson", Operator(Admin), "evermint:all", Everywhere),
    row("/evermint.v1.People/ListPeople", Operator(Admin), "config:read", Everywhere),
    row("/evermint.v1.People/UpdatePerson", Operator(Admin), "evermint:all", Everywhere),
    row("/evermint.v1.People/RemovePerson", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.People/ListAccess", Operator(Admin), "config:read", Everywhere),
    row("/evermint.v1.People/ResumeAccess", Operator(Admin), "evermint:all", Everywhere),

    // The replicas send requests to the receivers that editors have named.
    row("/evermint.v1.Webhooks/CreateWebhook", Operator(Editor), "provider:write", Workspace),
    row("/evermint.v1.Webhooks/ListWebhooks", Operator(Reader), "provider:read", Workspace),
    row("/evermint.v1.Webhooks/UpdateWebhook", Operator(Editor), "provider:write", Workspace),
    row("/evermint.v1.Webhooks/DeleteWebhook", Operator(Editor), "provider:write", Workspace),

    row("/evermint.v1.Keys/GetClusterIdentity", Operator(Reader), "config:read", Workspace),
    // The answers cover all workspaces.
    row("/evermint.v1.Keys/GetKeyStatus", Operator(Reader), "config:read", Everywhere),
    row("/evermint.v1.Keys/RotateDataKey", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Keys/RotateSigningKey", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Keys/ReplaceAuthority", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Keys/SetClusterIdentity", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Keys/RotateIdentityKey", Operator(Admin), "config:write", Everywhere),
    row("/evermint.v1.Audit/ListAudit", Operator(Reader), "config:read", Everywhere),

];

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::fmt::Write as _;

    use prost::Message as _;
    use prost_types::{DescriptorProto, FileDescriptorSet};

    use super::*;

    /// The request messages of all methods, by path.
    fn requests() -> BTreeMap<String, DescriptorProto> {
        let mut messages = BTreeMap::new();
        let mut methods = Vec::new();
        let set = FileDescriptorSet::decode(evermint_proto::FILE_DESCRIPTOR_SET).unwrap();
        for file in set.file {
            let package = file.package().to_owned();
            for service in &file.service {
                methods.extend(service.method.iter().map(|method| {
                    let path = format!("/{package}.{}/{}", service.name(), method.name());
                    (path, method.input_type().to_owned())
                }));
            }
            for message in file.message_type {
                messages.insert(format!(".{package}.{}", message.name()), message);
            }
        }
        let request = |input: &String| messages[input].clone();
        methods
            .iter()
            .map(|(path, input)| (path.clone(), request(input)))
            .collect()
    }

    #[test]
    fn every_method_has_one_row_and_every_row_a_method() {
        let known = METHODS
            .iter()
            .map(|m| m.path)
            .filter(|path| !path.starts_with("/grpc."));
        let known: Vec<&str> = known.collect();
        let once: BTreeSet<&str> = known.iter().copied().collect();
        assert_eq!(once.len(), known.len(), "a row stands twice");
        let requests = requests();
        let all: BTreeSet<&str> = requests.keys().map(String::as_str).collect();
        assert_eq!(all, once);
    }

    #[test]
    fn the_place_of_a_row_fits_the_fields_of_its_request() {
        let requests = requests();
        for method in METHODS.iter().filter(|m| !m.path.starts_with("/grpc.")) {
            let fields = &requests[method.path].field;
            let has = |name: &str| fields.iter().any(|f| f.name() == name);
            let (workspace, all, platform) =
                (has("workspace"), has("all_workspaces"), has("platform"));
            let fits = match method.place {
                Anywhere => !workspace && !all && !platform,
                // These methods need the role everywhere, whatever the request selects.
                Everywhere => !all,
                // Everyone may read the objects of the platform.
                Workspace if method.callers == Operator(Reader) => workspace && !all,
                Workspace => workspace && !all && !platform,
                WorkspaceOrAll => workspace && all,
                WorkspaceOrPlatform => workspace && platform,
                RoleScope::Sandbox => workspace && has("sandbox"),
            };
            assert!(fits, "{method:?}");
        }
    }

    /// `docs/concepts/access.md` holds this between its marks.
    fn table() -> String {
        let mut rows: Vec<(&str, String, String)> = Vec::new();
        for method in METHODS {
            let callers = method.callers;
            let place = match (method.callers, method.place) {
                (Anyone, _) => "",
                (Sandbox, _) => "itself",
                (Agent, _) => "its workspace",
                (_, Anywhere) => "any workspace",
                (_, Everywhere) => "all workspaces",
                (_, Workspace) => "the workspace",
                (_, WorkspaceOrAll) => "the workspace; or all",
                (_, WorkspaceOrPlatform) => "the workspace; the platform's: admin",
                (_, RoleScope::Sandbox) => "the sandbox's workspace",
            };
            let scope = match method.scope {
                "" => String::new(),
                scope => format!("`{scope}`"),
            };
            let (service, name) = method.path[1..].split_once('/').unwrap();
            let service = service.trim_start_matches("evermint.v1.");
            let rule = format!("{callers} | {place} | {scope}");
            match rows
                .iter_mut()
                .find(|row| row.0 == service && row.2 == rule)
            {
                Some(row) => write!(row.1, ", `{name}`").unwrap(),
                None => rows.push((service, format!("`{name}`"), rule)),
            }
        }
        let mut table =
            String::from("| methods | callers | where | scope |\n| --- | --- | --- | --- |\n");
        for (service, names, rule) in rows {
            writeln!(table, "| {service}: {names} | {rule} |").unwrap();
        }
        table
    }

    #[test]
    fn the_table_in_the_docs_is_this_one() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/concepts/access.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (begin, end) = ("<!-- table: methods -->\n", "<!-- end -->");
        let (before, rest) = page.split_once(begin).expect("a place for the table");
        let (told, after) = rest.split_once(end).expect("an end of the table");
        let table = table();
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, format!("{before}{begin}{table}{end}{after}")).unwrap();
            return;
        }
        assert!(
            told == table,
            "UPDATE_DOCS=1 writes docs/concepts/access.md anew"
        );
    }
}
