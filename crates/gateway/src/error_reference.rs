//! Generates the table of reasons in `docs/reference/errors.md`.

use std::fmt::Write as _;

use evermint_proto::reason::REFERENCE;
use tonic::Code;

use crate::api::http::response;

/// The name of a code in the API, such as `NOT_FOUND`.
fn constant(code: Code) -> String {
    let mut name = String::new();
    for c in format!("{code:?}").chars() {
        if c.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(c.to_ascii_uppercase());
    }
    name
}

/// `docs/reference/errors.md` holds this between its marks.
fn table() -> String {
    let mut table = "| reason | gRPC | HTTP | meaning | remedy |\n".to_owned();
    table.push_str("| --- | --- | --- | --- | --- |\n");
    for (reason, meaning, remedy) in REFERENCE {
        let (word, code) = (reason.as_str(), reason.code());
        let (name, status) = (constant(code), response::status(code).as_u16());
        writeln!(
            table,
            "| `{word}` | `{name}` | {status} | {meaning} | {remedy} |"
        )
        .unwrap();
    }
    table
}

#[test]
fn the_page_about_errors_lists_each_reason() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/errors.md"
    );
    let page = std::fs::read_to_string(path).unwrap();
    let (begin, end) = ("<!-- table: errors -->\n", "<!-- end -->");
    let (before, rest) = page.split_once(begin).expect("a place for the table");
    let (told, after) = rest.split_once(end).expect("an end of the table");
    let table = table();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, format!("{before}{begin}{table}{end}{after}")).unwrap();
        return;
    }
    assert!(
        told == table,
        "UPDATE_DOCS=1 writes docs/reference/errors.md anew"
    );
}
