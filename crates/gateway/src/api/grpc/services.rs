//! Connects tonic's services to the methods of [`Operations`](crate::operations::Operations) that
//! have the same names. `bundles` and `subscriptions` implement theirs directly.

use evermint_proto::{Method, v1};
use tonic::{Request, Response, Status};

use super::cluster::BackupStream;
use super::{Services, split_request};
use crate::api::local::InProcess;

macro_rules! serve {
    ($module:ident::$service:ident { $($method:ident: $request:ident,)* } $(and { $($own:tt)* })?) => {
        #[tonic::async_trait]
        impl v1::$module::$service for Services {
            $(async fn $method(
                &self,
                request: Request<v1::$request>,
            ) -> Result<Response<<v1::$request as Method>::Response>, Status> {
                let (call, request) = split_request(request)?;
                Ok(Response::new(self.operations.$method(&call, request).await?))
            })*
            $($($own)*)?
        }
    };
}

serve!(audit_server::Audit {
    list_audit: ListAuditRequest,
});

serve!(clients_server::Clients {
    create_client: CreateClientRequest,
    get_client: GetClientRequest,
    list_clients: ListClientsRequest,
    update_client: UpdateClientRequest,
    rotate_client_secret: RotateClientSecretRequest,
    test_identity_issuers: TestIdentityIssuersRequest,
    delete_client: DeleteClientRequest,
});

serve!(cluster_server::Cluster {
    get_cluster_status: GetClusterStatusRequest,
    get_caller: GetCallerRequest,
    list_workspaces: ListWorkspacesRequest,
    remove_replica: RemoveReplicaRequest,
    change_settings: ChangeSettingsRequest,
    choose_voters: ChooseVotersRequest,
    create_join_token: CreateJoinTokenRequest,
} and {
    type BackupStream = BackupStream;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<BackupStream>, Status> {
        let (call, _) = split_request(request)?;
        Ok(Response::new(self.operations.backup(&call).await?))
    }
});

serve!(logins_server::Logins {
    get_login_settings: GetLoginSettingsRequest,
    confirm_provider_link: ConfirmProviderLinkRequest,
    log_in: LogInRequest,
} and {
    async fn create_provider_link(
        &self,
        request: Request<v1::CreateProviderLinkRequest>,
    ) -> Result<Response<v1::CreateProviderLinkResponse>, Status> {
        let is_console = request.extensions().get::<InProcess>().is_some();
        let (call, request) = split_request(request)?;
        let link = self.operations.create_provider_link(&call, request, is_console);
        Ok(Response::new(link.await?))
    }
});

serve!(connectors_server::Connectors {
    create_connector: CreateConnectorRequest,
    get_connector: GetConnectorRequest,
    list_connectors: ListConnectorsRequest,
    update_connector: UpdateConnectorRequest,
    delete_connector: DeleteConnectorRequest,
    create_link: CreateLinkRequest,
    confirm_link: ConfirmLinkRequest,
    get_connection: GetConnectionRequest,
    list_connections: ListConnectionsRequest,
    set_user_key: SetUserKeyRequest,
    delete_connection: DeleteConnectionRequest,
    rotate_connection: RotateConnectionRequest,
    import_connections: ImportConnectionsRequest,
});

serve!(inference_server::Inference {
    set_route: SetRouteRequest,
    get_route: GetRouteRequest,
    resolve_route: ResolveRouteRequest,
    list_routes: ListRoutesRequest,
    delete_route: DeleteRouteRequest,
});

serve!(keys_server::Keys {
    get_key_status: GetKeyStatusRequest,
    rotate_data_key: RotateDataKeyRequest,
    rotate_signing_key: RotateSigningKeyRequest,
    get_cluster_identity: GetClusterIdentityRequest,
    set_cluster_identity: SetClusterIdentityRequest,
    rotate_identity_key: RotateIdentityKeyRequest,
    replace_authority: ReplaceAuthorityRequest,
});

serve!(people_server::People {
    add_person: AddPersonRequest,
    list_people: ListPeopleRequest,
    update_person: UpdatePersonRequest,
    remove_person: RemovePersonRequest,
    list_access: ListAccessRequest,
    resume_access: ResumeAccessRequest,
});

serve!(profiles_server::Profiles {
    list_profiles: ListProfilesRequest,
    get_profile: GetProfileRequest,
    import_profiles: ImportProfilesRequest,
    update_profile: UpdateProfileRequest,
    delete_profile: DeleteProfileRequest,
    lint_profiles: LintProfilesRequest,
});

serve!(providers_server::Providers {
    create_provider: CreateProviderRequest,
    get_provider: GetProviderRequest,
    list_providers: ListProvidersRequest,
    update_provider: UpdateProviderRequest,
    delete_provider: DeleteProviderRequest,
});

serve!(refreshes_server::Refreshes {
    configure_refresh: ConfigureRefreshRequest,
    get_refresh_status: GetRefreshStatusRequest,
    list_refreshes: ListRefreshesRequest,
    rotate_credential: RotateCredentialRequest,
    delete_refresh: DeleteRefreshRequest,
    list_revocations: ListRevocationsRequest,
    test_credential: TestCredentialRequest,
    get_unread_response: GetUnreadResponseRequest,
});

serve!(resources_server::Resources {
    apply_resources: ApplyResourcesRequest,
    export_resources: ExportResourcesRequest,
});

serve!(calls_server::Calls {
    report_calls: ReportCallsRequest,
    check_in: CheckInRequest,
    list_calls: ListCallsRequest,
});

serve!(sandboxes_server::Sandboxes {
    create_sandbox: CreateSandboxRequest,
    get_sandbox: GetSandboxRequest,
    list_sandboxes: ListSandboxesRequest,
    delete_sandbox: DeleteSandboxRequest,
    attach_provider: AttachProviderRequest,
    set_attachment: SetAttachmentRequest,
    issue_sandbox_secret: IssueSandboxSecretRequest,
    issue_sandbox_environment: IssueSandboxEnvironmentRequest,
    detach_provider: DetachProviderRequest,
});

serve!(sandbox_tokens_server::SandboxTokens {
    issue_sandbox_token: IssueSandboxTokenRequest,
    renew_sandbox_token: RenewSandboxTokenRequest,
    revoke_sandbox_tokens: RevokeSandboxTokensRequest,
});

serve!(webhooks_server::Webhooks {
    create_webhook: CreateWebhookRequest,
    list_webhooks: ListWebhooksRequest,
    update_webhook: UpdateWebhookRequest,
    delete_webhook: DeleteWebhookRequest,
});
