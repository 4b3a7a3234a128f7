//! `evermint workspace`: lists the workspaces with the number of their objects.

use anyhow::Result;
use evermint_proto::v1;
use evermint_report::page::Page;

use crate::common::context::ClientContext;
use crate::common::hints::hint;
use crate::common::out::Render;

#[derive(clap::Subcommand, Debug)]
pub enum WorkspaceCommand {
    /// List the workspaces that you may read. A workspace exists while it has an object.
    #[command(visible_alias = "ls")]
    List,
}

impl WorkspaceCommand {
    pub async fn run(self, client: &ClientContext) -> Result<()> {
        let Self::List = self;
        let request = v1::ListWorkspacesRequest::default();
        client.out.show(&client.gateways.read(request).await?)
    }
}

impl Render for v1::ListWorkspacesResponse {
    fn render(&self, page: &mut Page) {
        let empty = &format!(
            "no workspace has objects; {} creates one",
            hint!("provider create NAME --type TYPE")
        );
        page.table(&self.workspaces, empty, |workspace, _| {
            vec![
                ("NAME", workspace.name.as_str().into()),
                ("PROVIDERS", workspace.providers.into()),
                ("CONNECTORS", workspace.connectors.into()),
                ("CONNECTIONS", workspace.connections.into()),
                ("SANDBOXES", workspace.sandboxes.into()),
                ("CLIENTS", workspace.clients.into()),
            ]
        });
    }
}
