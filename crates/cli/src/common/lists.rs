//! Answers with one object or a list show the views of their objects.

use evermint_proto::v1;
use evermint_report::page::Page;

use crate::audit::view as audit;
use crate::client::view as client;
use crate::common::out::Render;
use crate::connector::view as connector;
use crate::inference::view as route;
use crate::profile::view as profile;
use crate::provider::view as provider;
use crate::sandbox::view as sandbox;

/// An answer with one object shows this object.
macro_rules! show_object {
    ($($answer:ident: $object:ident,)*) => {$(
        impl Render for v1::$answer {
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

/// An answer with a list shows a table of its entries.
macro_rules! show_list {
    ($($answer:ident: $entries:ident, $row:path, $empty:literal;)*) => {$(
        impl Render for v1::$answer {
            fn render(&self, page: &mut Page) {
                page.table(&self.$entries, $empty, $row);
            }
        }
    )*};
}

show_list! {
    ListAuditResponse: records, audit::row, "no audit records match";
    ListClientsResponse: clients, client::row,
        "no clients; create one with `evermint client create NAME --provider PROVIDER`";
    ListConnectionsResponse: connections, connector::connection_row, "no connections match";
    ListConnectorsResponse: connectors, connector::row,
        "no connectors; create one with `evermint connector create NAME --type TYPE`";
    ListProfilesResponse: profiles, profile::row, "no profiles";
    ListProvidersResponse: providers, provider::row,
        "no providers; create one with `evermint provider create NAME --type TYPE`";
    ListRoutesResponse: routes, route::row,
        "no routes; create one with `evermint inference set --provider NAME --model MODEL`";
    ListSandboxesResponse: sandboxes, sandbox::row,
        "no sandboxes; create one with `evermint sandbox create NAME --provider PROVIDER`";
}
