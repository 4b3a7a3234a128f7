//! [`Render`] implementations for API responses that only wrap one object or one list. They
//! delegate to the view of that kind of object.

use evermint_core::suggestion::Suggestion;
use evermint_proto::v1;
use evermint_report::page::Page;
use evermint_report::providers::attention;
use evermint_report::{audit, clients, connectors, sandboxes};

use crate::common::hints::hint;
use crate::common::out::Render;
use crate::inference::view as route;
use crate::profile::view as profile;
use crate::provider::view as provider;

/// For each `Response: field`, renders the response as the object in that field.
macro_rules! show_object {
    ($($response:ident: $object:ident,)*) => {$(
        impl Render for v1::$response {
            fn render(&self, page: &mut Page) {
                if let Some(object) = &self.$object {
                    object.render(page);
                }
            }
        }
    )*};
}

show_object! {
    GetProviderResponse: provider,
    CreateConnectorResponse: connector,
    GetConnectorResponse: connector,
    UpdateConnectorResponse: connector,
    GetConnectionResponse: connection,
    ConfirmLinkResponse: connection,
    RotateConnectionResponse: connection,
    GetProfileResponse: profile,
    GetRouteResponse: route,
    SetRouteResponse: route,
    GetSandboxResponse: sandbox,
    CreateSandboxResponse: sandbox,
    AttachProviderResponse: sandbox,
    SetAttachmentResponse: sandbox,
    DetachProviderResponse: sandbox,
}

/// For each `Response: field, row function, text for an empty list`, renders the response as a
/// table.
macro_rules! show_list {
    ($($response:ident: $entries:ident, $row:path, $empty:expr;)*) => {$(
        impl Render for v1::$response {
            fn render(&self, page: &mut Page) {
                page.table(&self.$entries, $empty, $row);
            }
        }
    )*};
}

show_list! {
    ListAuditResponse: records, audit::row, "no audit records match";
    ListClientsResponse: clients, clients::row,
        &none_yet("clients", &hint!("client create NAME --provider PROVIDER"));
    ListConnectionsResponse: connections, connectors::connection_row, "no connections match";
    ListConnectorsResponse: connectors, connectors::row,
        &none_yet("connectors", &hint!("connector create NAME --type TYPE"));
    ListProfilesResponse: profiles, profile::row, "no profiles";
    ListRoutesResponse: routes, route::row,
        &none_yet("routes", &hint!("inference set --provider NAME --model MODEL"));
    ListSandboxesResponse: sandboxes, sandboxes::row,
        &none_yet("sandboxes", &hint!("sandbox create NAME --provider PROVIDER"));
}

impl Render for v1::ListProvidersResponse {
    fn render(&self, page: &mut Page) {
        let empty = none_yet("providers", &hint!("provider create NAME --type TYPE"));
        page.table(&self.providers, &empty, provider::row);
        if let Some(warning) = attention(&self.providers, &super::hints::target()) {
            page.line(warning);
        }

        let credentials = self.providers.iter().flat_map(|p| &p.credentials);
        let refused = credentials.flat_map(|credential| &credential.refusal);
        evermint_report::refused_key::render(refused, &super::hints::target(), page);
    }
}

fn none_yet(objects: &str, create: &Suggestion) -> String {
    format!("no {objects}; create one with {create}")
}
