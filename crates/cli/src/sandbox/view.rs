//! The output of `evermint sandbox` about one sandbox.

use evermint_proto::v1;
use evermint_report::page::{Form, Page};

use crate::common::out::Render;

/// The fields that the short form leaves out.
const DETAILS: [&str; 5] = ["name", "workspace", "id", "version", "created"];

impl Render for v1::Sandbox {
    fn render(&self, page: &mut Page) {
        let mut fields = evermint_report::sandboxes::fields(self);
        if page.form() == Form::Short {
            fields.retain(|(name, _)| !DETAILS.contains(name));
        }
        page.fields(&fields);
    }
}
