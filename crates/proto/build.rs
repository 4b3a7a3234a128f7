//! Generates the gRPC code, without `protoc`.
//!
//! It differs from the usual generator in some points:
//! * Every message that has a field marked `debug_redact` gets a `Debug` that leaves out the value
//!   of that field. prost ignores the mark, so that a secret would end in the first log line that
//!   prints its message.
//! * The server of `Bundles` is generated a second time, with the bundle in its answers as bytes.
//!   On the wire an embedded message *is* bytes, so that a server can keep a bundle encoded and
//!   send it to any number of readers without encoding it again.
//! * Messages of `evermint.v1` can be written as JSON: dates and enum values as text, and no
//!   secrets.
//! * `Method` names the method that takes a request.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use protox::Compiler;
use protox::prost_reflect::prost_types::field_descriptor_proto::Type;
use protox::prost_reflect::prost_types::{FieldDescriptorProto, FileDescriptorSet};
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use tonic_prost_build::Builder;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Answers that carry a bundle, whose server takes it encoded.
const ENCODED: [&str; 2] = [
    "evermint.v1.GetBundleResponse",
    "evermint.v1.WatchBundleResponse",
];
/// The field that is encoded beforehand.
const ENCODED_FIELD: &str = "bundle";
/// Fields with a date whose names do not end in `at_ms`. Other fields in `_ms` are durations.
const DATES: [&str; 5] = [
    "time_ms",
    "since_ms",
    "until_ms",
    "server_time_ms",
    "last_backup_ms",
];

fn main() -> Result<()> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={}", root.display());

    public(&root, &out)?;
    replica(&root, &out)
}

/// Declares a message field as bytes: the encoding on the wire is the same.
fn encoded(field: &mut FieldDescriptorProto) {
    field.set_type(Type::Bytes);
    field.type_name = None;
    // An absent message differs from an empty one.
    field.proto3_optional = Some(true);
}

/// `evermint.v1`, its descriptors for reflection, and the server of encoded bundles.
fn public(root: &Path, out: &Path) -> Result<()> {
    let compiler = compile(root, "evermint/v1")?;
    let pool = compiler.descriptor_pool();
    fs::write(
        out.join("evermint.v1.bin"),
        compiler.encode_file_descriptor_set(),
    )?;

    let builder = json(&pool, tonic_prost_build::configure());
    generate(&pool, compiler.file_descriptor_set(), builder, out)?;
    fs::write(out.join("evermint.v1.methods.rs"), methods(&pool)?)?;
    encoded_bundles(&pool, compiler.file_descriptor_set(), &out.join("encoded"))
}

/// The protocol between replicas.
fn replica(root: &Path, out: &Path) -> Result<()> {
    let compiler = compile(root, "replica/v1")?;
    let (pool, files) = (compiler.descriptor_pool(), compiler.file_descriptor_set());
    generate(&pool, files, tonic_prost_build::configure(), out)
}

/// Generates the code of each package, with secrets kept out of `Debug`.
fn generate(
    pool: &DescriptorPool,
    mut files: FileDescriptorSet,
    builder: Builder,
    out: &Path,
) -> Result<()> {
    // They declare only options.
    files.file.retain(|f| !f.package().starts_with("google."));
    let mut skipped = Vec::new();
    let mut code: BTreeMap<String, String> = BTreeMap::new();
    for message in pool.all_messages() {
        if message.package_name().starts_with("google.") {
            continue;
        }
        let code = code.entry(message.package_name().to_owned()).or_default();
        let secret: Vec<_> = message.fields().filter(is_secret).collect();
        if !secret.is_empty() {
            skipped.push(message.full_name().to_owned());
            redacted(&message, &secret, code)?;
        }
    }
    for (package, code) in code {
        fs::write(out.join(format!("{package}.debug.rs")), code)?;
    }

    builder
        .out_dir(out)
        .btree_map(".")
        .bytes(".")
        .skip_debug(skipped)
        .emit_rerun_if_changed(false)
        .compile_fds(files)?;
    Ok(())
}

/// Derives `Serialize` for all messages. The names are those of the proto files; the names of dates
/// lose `_ms`.
fn json(pool: &DescriptorPool, mut builder: Builder) -> Builder {
    builder = builder
        .message_attribute(".evermint.v1", "#[derive(serde::Serialize)]")
        .enum_attribute(".evermint.v1", "#[derive(serde::Serialize)]")
        .enum_attribute(
            ".evermint.v1.AuditRecord.event",
            "#[serde(tag = \"event\")]",
        )
        // Paths without a leading dot do not match the fields within the oneof.
        .field_attribute("AuditRecord.event", "#[serde(flatten)]")
        .field_attribute("Auth.place", "#[serde(flatten)]");
    for values in pool.all_enums() {
        let kebab = "#[serde(rename_all = \"kebab-case\")]";
        builder = builder.enum_attribute(format!(".{}", values.full_name()), kebab);
    }
    for message in pool.all_messages() {
        for oneof in message.oneofs().filter(|oneof| !oneof.is_synthetic()) {
            let snake = "#[serde(rename_all = \"snake_case\")]";
            builder = builder.enum_attribute(format!(".{}", oneof.full_name()), snake);
        }
        for field in message.fields() {
            if let Some(attribute) = json_field(&field) {
                let attribute = format!("#[serde({attribute})]");
                builder = builder.field_attribute(format!(".{}", field.full_name()), attribute);
            }
        }
    }
    builder
}

/// The attribute of a field that is not written as it is.
fn json_field(field: &FieldDescriptor) -> Option<String> {
    let name = field.name();
    if is_secret(field) || name == "next_page_token" {
        return Some("skip".to_owned());
    }
    if name.ends_with("at_ms") || DATES.contains(&name) {
        let function = match (field.is_map(), field.supports_presence()) {
            (true, _) => "dates",
            (false, true) => "optional_date",
            (false, false) => "date",
        };
        let name = name.trim_end_matches("_ms");
        return Some(format!(
            "rename = {name:?}, serialize_with = \"crate::json::{function}\""
        ));
    }
    match field.kind() {
        Kind::Bytes => Some("serialize_with = \"crate::json::hex\"".to_owned()),
        Kind::Enum(values) => {
            let module = values.parent_message().map(|m| snake_case(m.name()) + "::");
            let path = format!("crate::v1::{}{}", module.unwrap_or_default(), values.name());
            Some(format!(
                "serialize_with = \"crate::json::enum_value::<{path}, _>\""
            ))
        }
        _ => None,
    }
}

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.extend(letter.to_lowercase());
    }
    text
}

/// Implements `Method` for each request of a method without streams.
fn methods(pool: &DescriptorPool) -> Result<String> {
    let mut code = String::new();
    for method in pool
        .services()
        .flat_map(|s| s.methods().collect::<Vec<_>>())
    {
        if !method.is_server_streaming() {
            let (request, response) = (method.input(), method.output());
            let service = method.parent_service().full_name().to_owned();
            writeln!(code, "impl crate::Method for {} {{", request.name())?;
            writeln!(code, "type Response = {};", response.name())?;
            let path = format!("/{service}/{}", method.name());
            writeln!(code, "const PATH: &'static str = {path:?};")?;
            if request.get_field_by_name("workspace").is_some() {
                writeln!(code, "fn workspace(&self) -> &str {{ &self.workspace }}")?;
            }
            writeln!(code, "}}")?;
        }
    }
    Ok(code)
}

/// The server of `Bundles` whose answers take the bundle as bytes.
fn encoded_bundles(pool: &DescriptorPool, mut files: FileDescriptorSet, out: &Path) -> Result<()> {
    fs::create_dir_all(out)?;
    let mut builder = tonic_prost_build::configure()
        .out_dir(out)
        .build_client(false)
        .bytes(".")
        .skip_debug(ENCODED)
        .emit_rerun_if_changed(false);
    for message in pool.all_messages() {
        let name = message.full_name();
        if !ENCODED.contains(&name)
            && !name.starts_with("google.")
            && !name.ends_with("Entry")
            && message.parent_message().is_none()
        {
            builder =
                builder.extern_path(format!(".{name}"), format!("crate::v1::{}", message.name()));
        }
    }
    files
        .file
        .retain(|f| f.service.iter().any(|s| s.name() == "Bundles"));
    for message in files.file.iter_mut().flat_map(|f| &mut f.message_type) {
        let name = format!("evermint.v1.{}", message.name());
        if ENCODED.contains(&name.as_str()) {
            for field in &mut message.field {
                if field.name() == ENCODED_FIELD {
                    encoded(field);
                }
            }
        }
    }
    let mut code = String::new();
    for name in ENCODED {
        let message = pool
            .get_message_by_name(name)
            .ok_or_else(|| format!("no message {name}"))?;
        let secret: Vec<_> = message
            .get_field_by_name(ENCODED_FIELD)
            .into_iter()
            .collect();
        redacted(&message, &secret, &mut code)?;
    }
    fs::write(out.join("evermint.v1.debug.rs"), code)?;
    builder.compile_fds(files)?;
    Ok(())
}

/// Whether the field is marked as a secret.
fn is_secret(field: &FieldDescriptor) -> bool {
    field
        .options()
        .get_field_by_name("debug_redact")
        .and_then(|value| value.as_bool())
        .unwrap_or(false)
}

/// A `Debug` of `message` that does not show `secret`.
fn redacted(
    message: &MessageDescriptor,
    secret: &[FieldDescriptor],
    code: &mut String,
) -> Result<()> {
    if message.parent_message().is_some() || message.oneofs().any(|o| !o.is_synthetic()) {
        return Err(format!(
            "{}: secrets in nested messages and in oneofs are not supported",
            message.full_name()
        )
        .into());
    }
    let name = message.name();
    writeln!(code, "impl ::core::fmt::Debug for {name} {{")?;
    writeln!(
        code,
        "fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {{"
    )?;
    writeln!(code, "f.debug_struct({name:?})")?;
    for field in message.fields() {
        let field_name = field.name();
        if secret.contains(&field) {
            writeln!(code, ".field({field_name:?}, &format_args!(\"…\"))")?;
        } else {
            writeln!(code, ".field({field_name:?}, &self.r#{field_name})")?;
        }
    }
    writeln!(code, ".finish()\n}}\n}}")?;
    Ok(())
}

/// Compiles the proto files of a directory below `root`, in order.
fn compile(root: &Path, directory: &str) -> Result<Compiler> {
    let mut files = Vec::new();
    for entry in fs::read_dir(root.join(directory))? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == "proto") {
            files.push(path);
        }
    }
    files.sort();

    let mut compiler = Compiler::new([root])?;
    compiler.include_source_info(true).include_imports(true);
    compiler.open_files(&files)?;
    Ok(compiler)
}
