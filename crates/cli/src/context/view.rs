//! The output of `evermint context`: the stored contexts, and who the caller is in the current one.

use std::path::PathBuf;

use evermint_core::suggestion::origin;
use evermint_proto::v1;
use evermint_report::page::{Cell, Page};
use serde::Serialize;

use super::store::{Contexts, StoredContext};
use crate::common::out::Render;
use crate::common::view::text_cell;

#[derive(Serialize)]
pub(super) struct Identity {
    pub(super) context: Option<String>,
    #[serde(flatten)]
    pub(super) settings: StoredContext,
    pub(super) caller: Option<v1::GetCallerResponse>,
}

/// Removes user names and passwords from the URLs of a context that is about to be shown.
pub(super) fn hide_passwords(context: &mut StoredContext) {
    for url in context.gateway.iter_mut().filter(|url| url.contains('@')) {
        *url = origin(url);
    }
}

fn path_cell(path: Option<&PathBuf>) -> Cell {
    path.map(|path| path.display().to_string()).into()
}

fn auth_file_cell(context: &StoredContext) -> Cell {
    path_cell(
        context
            .admin_token_file
            .as_ref()
            .or(context.client_cert.as_ref()),
    )
}

impl Render for Identity {
    fn render(&self, page: &mut Page) {
        let mut fields = vec![
            ("context", self.context.clone().into()),
            ("gateway", self.settings.gateway.join(",").into()),
            ("CA", path_cell(self.settings.tls_ca.as_ref())),
            ("auth file", auth_file_cell(&self.settings)),
            ("workspace", self.settings.workspace.clone().into()),
        ];
        if let Some(caller) = &self.caller {
            let roles = caller
                .roles
                .iter()
                .map(|(workspace, role)| match workspace.as_str() {
                    "*" => format!("{role} in all workspaces"),
                    _ => format!("{role} in {workspace}"),
                });
            fields.push(("name", caller.name.as_str().into()));
            fields.push(("roles", text_cell(&roles.collect::<Vec<_>>().join(", "))));
            fields.extend(
                caller
                    .expires_at_ms
                    .map(|at| ("expires", page.end(Some(at)))),
            );
        }
        page.fields(&fields);
    }
}

impl Render for Contexts {
    fn render(&self, page: &mut Page) {
        let empty = "no contexts; add one with `evermint context set NAME --gateway URL`";
        page.table(
            &Vec::from_iter(&self.contexts),
            empty,
            |(name, context), _| {
                let is_current = self.current.as_ref() == Some(*name);
                vec![
                    ("CURRENT", if is_current { "*" } else { "" }.into()),
                    ("NAME", name.as_str().into()),
                    ("GATEWAY", context.gateway.join(",").into()),
                    ("WORKSPACE", context.workspace.clone().into()),
                    ("AUTH FILE", auth_file_cell(context)),
                ]
            },
        );
    }
}
