//! The output of `evermint connector` about one connector, or one user's connection.

use evermint_proto::v1;
use evermint_report::page::Page;
use evermint_report::{connectors, findings};

use crate::common::hints;
use crate::common::out::Render;

impl Render for v1::Connector {
    fn render(&self, page: &mut Page) {
        page.fields(&connectors::fields(self));
        for finding in findings::connectors::of_connector(self, &hints::target()) {
            page.line(finding.cell());
        }
    }
}

impl Render for v1::Connection {
    fn render(&self, page: &mut Page) {
        page.fields(&connectors::connection_fields(self, &hints::target(), page));
    }
}
