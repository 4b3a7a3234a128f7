//! Reads the JSON-RPC messages in a request to an MCP server, and refuses what servers may read
//! differently.
//!
//! JSON parsers disagree about repeated names, and some ignore the case of names. Servers also take
//! the method and the tool from headers, or decode the body by its media type. Only the members that
//! select a tool are checked, so its arguments can be anything.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};
use serde_json::value::RawValue;

use crate::model_api::json_object::JsonObject;

pub(super) const CALL: &str = "tools/call";

pub(crate) const VERSION_HEADER: &str = "mcp-protocol-version";
/// From revision 2026-07-28 on, these repeat a part of the body.
const METHOD_HEADER: &str = "mcp-method";
const NAME_HEADER: &str = "mcp-name";

/// The most messages in a batch.
const BATCH_MAX: usize = 64;
/// The longest name of a tool, by the specification.
const NAME_MAX: usize = 128;

/// Why a request cannot be checked. It contains nothing of the request.
pub(super) type Ambiguity = &'static str;

/// The messages of one request.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    pub(super) all: Vec<Message>,
    pub(super) is_batch: bool,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    /// `None` for a client's response to a request of the server.
    pub(super) method: Option<String>,
    /// Set for `tools/call`.
    pub(super) tool: Option<String>,
    /// Whether it has the member `jsonrpc`.
    pub(super) is_json_rpc: bool,
}

/// Whether a request is from an MCP client. Its first one has no header of MCP, but has to accept both
/// kinds of responses.
pub(crate) fn is_from_client(headers: &HeaderMap) -> bool {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    let accepts_both = accept.is_some_and(|types| {
        types.contains("text/event-stream") && types.contains("application/json")
    });
    accepts_both || headers.contains_key(VERSION_HEADER) || headers.contains_key("mcp-session-id")
}

impl Messages {
    /// Reads a complete body without a content encoding. An empty one has no messages.
    pub(crate) fn parse(headers: &HeaderMap, body: &[u8]) -> Result<Self, Ambiguity> {
        const NOT_JSON: Ambiguity = "the body is not JSON in UTF-8, or has a name twice";
        check_media_type(headers, body)?;

        let is_batch = body.trim_ascii_start().starts_with(b"[");
        let texts: Vec<&[u8]> = if is_batch {
            let items: Vec<&RawValue> = serde_json::from_slice(body).map_err(|_| NOT_JSON)?;
            items
                .into_iter()
                .map(|item| item.get().as_bytes())
                .collect()
        } else if body.is_empty() {
            Vec::new()
        } else {
            vec![body]
        };
        if texts.len() > BATCH_MAX {
            return Err("the batch has more than 64 messages");
        }

        let mut all = Vec::with_capacity(texts.len());
        for text in texts {
            all.push(Message::read(
                &JsonObject::parse(text).map_err(|_| NOT_JSON)?,
            )?);
        }
        Self { all, is_batch }.agreeing_with(headers)
    }

    /// Like [`parse`](Self::parse), for a body that has been parsed already.
    pub(super) fn from_object(headers: &HeaderMap, object: &JsonObject) -> Result<Self, Ambiguity> {
        let messages = Self {
            all: vec![Message::read(object)?],
            is_batch: false,
        };
        messages.agreeing_with(headers)
    }

    /// The names of the tools that are called, for the record of the call.
    pub(crate) fn tools(&self) -> String {
        let names = self
            .all
            .iter()
            .filter_map(|message| message.tool.as_deref());
        Vec::from_iter(names).join(",")
    }

    /// A gateway in front of the server may act on the headers, and the server on the body.
    fn agreeing_with(self, headers: &HeaderMap) -> Result<Self, Ambiguity> {
        const MISMATCH: Ambiguity = "a header Mcp-Method or Mcp-Name does not agree with the body";
        let method = single_header(headers, METHOD_HEADER).ok_or(MISMATCH)?;
        let name = single_header(headers, NAME_HEADER).ok_or(MISMATCH)?;

        let agrees = |message: &Message| {
            // For other methods, the name is that of a prompt or a resource.
            (method.is_none() || method == message.method)
                && (name.is_none() || message.tool.is_none() || name == message.tool)
        };
        let names_missing_message = self.all.is_empty() && method.is_some();
        if names_missing_message || !self.all.iter().all(agrees) {
            return Err(MISMATCH);
        }
        Ok(self)
    }
}

impl Message {
    fn read(object: &JsonObject) -> Result<Self, Ambiguity> {
        check_names(object, &["method", "params"])?;
        let is_json_rpc = object.has("jsonrpc");
        if !object.has("method") {
            return Ok(Self {
                is_json_rpc,
                ..Self::default()
            });
        }

        let method = object.text("method").ok_or("the method is not a string")?;
        let is_disguised = method != CALL && skeleton(&method) == skeleton(CALL);
        if is_disguised || !method.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("the method has an unusual spelling");
        }

        let tool = (method == CALL).then(|| tool_name(object)).transpose()?;
        Ok(Self {
            method: Some(method),
            tool,
            is_json_rpc,
        })
    }
}

fn tool_name(call: &JsonObject) -> Result<String, Ambiguity> {
    let params = call.object("params");
    let params = params.ok_or("the parameters are not an object, or have a name twice")?;
    check_names(&params, &["name"])?;

    // Servers may trim a name, or normalize its Unicode.
    let name = params.text("name").ok_or("the tool has no name")?;
    let is_printable = name
        .bytes()
        .all(|byte| byte.is_ascii_graphic() || byte == b' ');
    if name.is_empty() || name.len() > NAME_MAX || !is_printable || name.trim() != name {
        return Err("the tool's name is not 1 to 128 printable ASCII characters");
    }
    Ok(name)
}

/// Refuses names that a lenient parser may take for one of `checked`.
fn check_names(object: &JsonObject, checked: &[&str]) -> Result<(), Ambiguity> {
    let is_disguised = |name: &str| {
        // A parser in C ends a name at NUL, and one in JavaScript may inherit from `__proto__`.
        name.contains('\0')
            || name == "__proto__"
            || (!checked.contains(&name)
                && checked.iter().any(|own| skeleton(name) == skeleton(own)))
    };
    if object.names().any(is_disguised) {
        return Err("a member of the message has an unusual spelling");
    }
    Ok(())
}

/// The letters and digits of a name in upper case. That also turns the long s into `S`, as Go's parser
/// does.
fn skeleton(name: &str) -> String {
    let upper = name.chars().flat_map(char::to_uppercase);
    upper.filter(char::is_ascii_alphanumeric).collect()
}

/// The body is checked as JSON whatever its media type, so no other reading of it may be possible.
fn check_media_type(headers: &HeaderMap, body: &[u8]) -> Result<(), Ambiguity> {
    for media in headers.get_all(CONTENT_TYPE) {
        let media = String::from_utf8_lossy(media.as_bytes()).to_ascii_lowercase();
        let mut charsets = media.split("charset").skip(1);
        let is_utf8 = |rest: &str| {
            let name = rest.split(';').next().unwrap_or_default();
            matches!(name.trim_matches([' ', '=', '"']), "utf-8" | "utf8")
        };
        let may_be_form = media.contains("urlencoded") && body.contains(&b'&');
        if !charsets.all(is_utf8) || may_be_form || media.contains("multipart/") {
            return Err("the media type allows another reading of the body than JSON in UTF-8");
        }
    }
    Ok(())
}

/// The decoded value of a header, or `Some(None)` without one. `None` if it is repeated or invalid.
fn single_header(headers: &HeaderMap, name: &str) -> Option<Option<String>> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else {
        return Some(None);
    };
    if values.next().is_some() {
        return None;
    }

    let text = value.to_str().ok()?;
    let encoded = text
        .strip_prefix("=?base64?")
        .and_then(|rest| rest.strip_suffix("?="));
    match encoded {
        Some(encoded) => String::from_utf8(STANDARD.decode(encoded).ok()?)
            .ok()
            .map(Some),
        None => Some(Some(text.to_owned())),
    }
}
