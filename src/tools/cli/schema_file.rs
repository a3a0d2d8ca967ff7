//! The option `--schema FILE`: for writing in `load` and `produce`, and for reading in `scan` and `sql`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use strandline_client::ConnectionFactory;
use strandline_codecs::declared::{Declaration, DeclaredSchema, language_of};
use strandline_codecs::plain::{self, PlainSchema};
use strandline_registry::SchemaType;
use strandline_registry::client::RegistryClient;
use strandline_registry::protobuf::{ProtoFile, well_known};

use super::Failure;
use super::connect::Connect;

#[derive(Debug, Args)]
pub(super) struct SchemaFile {
    /// Avro, Protobuf or JSON Schema file. Every value must match the schema, which is registered unless the format
    /// needs no registry
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Serialization format for values. json (validated against a JSON Schema), plain-avro and plain-protobuf need no
    /// registry [default: the format of --schema]
    #[arg(long, requires = "schema", value_parser = ["json", "json-schema", "avro", "protobuf", "plain-avro", "plain-protobuf"],
        value_name = "FORMAT")]
    value_format: Option<String>,
    /// Full name of the Protobuf message [default: the first message in --schema]
    #[arg(long, requires = "schema", value_name = "NAME")]
    message: Option<String>,
    /// Schema registry URL [default: the schema.registry.url client config]
    #[arg(long, requires = "schema", value_name = "URL")]
    schema_registry: Option<String>,
}

impl SchemaFile {
    /// Reads and compiles the schema, if there is one.
    pub(super) fn read(&self) -> Result<Option<Arc<DeclaredSchema>>, Failure> {
        let Some(path) = &self.schema else { return Ok(None) };
        let declaration = read_declaration(path, self.value_format.clone(), self.message.clone());
        let declared = declaration.and_then(|declaration| DeclaredSchema::new(declaration).map_err(|error| error.0));
        let declared = declared.map_err(|problem| format!("{}: {problem}", path.display()))?;

        if let Some(problem) = declared.ambiguity("--message NAME") {
            return Err(Failure::Message(format!("{}: {problem}", path.display())));
        }
        Ok(Some(Arc::new(declared)))
    }

    /// Registers the schema for a topic's values, unless their format has no schema ID.
    pub(super) async fn register(
        &self,
        declared: Option<&DeclaredSchema>,
        topic: &str,
        connect: &Connect,
        connector: &ConnectionFactory,
    ) -> Result<(), Failure> {
        let Some(declared) = declared.filter(|schema| schema.needs_id()) else { return Ok(()) };
        let settings = connect.registry_settings(self.schema_registry.as_deref())?;
        let settings = settings.ok_or(
            "--schema needs a schema registry: pass --schema-registry URL, or a --value-format that needs none",
        )?;

        let registry = RegistryClient::new(settings, connector.transport.clone(), connector.clock.clone());
        let is_key = false;
        Ok(declared.register(&registry, topic, is_key).await?)
    }
}

/// The schemas of plain Avro or Protobuf records.
#[derive(Debug, Args)]
pub(super) struct PlainSchemaFiles {
    /// Avro or .proto file for values that have no schema ID. Imports are resolved against the file's directory and its
    /// parents
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Full name of the Protobuf message [default: the first message in --schema]
    #[arg(long, requires = "schema", value_name = "NAME")]
    message: Option<String>,
    /// Like --schema, for keys
    #[arg(long, value_name = "FILE")]
    key_schema: Option<PathBuf>,
    /// Like --message, for keys
    #[arg(long, requires = "key_schema", value_name = "NAME")]
    key_message: Option<String>,
}

impl PlainSchemaFiles {
    /// Reads the schema of the values, given the value of `--value-format`.
    pub(super) fn for_values(&self, format: Option<&str>) -> Result<Option<PlainSchema>, Failure> {
        read_plain(["--value-format", "--schema", "--message"], format, self.schema.as_deref(), self.message.clone())
    }

    /// Reads the schema of the keys, given the value of `--key-format`.
    pub(super) fn for_keys(&self, format: Option<&str>) -> Result<Option<PlainSchema>, Failure> {
        read_plain(
            ["--key-format", "--key-schema", "--key-message"],
            format,
            self.key_schema.as_deref(),
            self.key_message.clone(),
        )
    }
}

/// Reads the schema file for Avro or Protobuf records that carry no schema ID. `option_names` are the format, schema
/// and message options, for use in error messages.
fn read_plain(
    option_names: [&str; 3],
    format: Option<&str>,
    path: Option<&Path>,
    message: Option<String>,
) -> Result<Option<PlainSchema>, Failure> {
    let [format_option, schema_option, message_option] = option_names;
    let Some(path) = path else {
        return match format.filter(|format| plain::language(format).is_some()) {
            Some(format) => Err(format!("{format_option} {format} requires {schema_option} FILE").into()),
            None => Ok(None),
        };
    };

    let plain_format = match format {
        None | Some("auto") => plain_format_of(&read_text(path).unwrap_or_default()),
        Some("avro" | plain::PLAIN_AVRO) => plain::PLAIN_AVRO,
        Some("protobuf" | plain::PLAIN_PROTOBUF) => plain::PLAIN_PROTOBUF,
        Some(other) => {
            return Err(format!("{schema_option} works only with avro or protobuf: {format_option} is {other}").into());
        }
    };
    let declaration = read_declaration(path, Some(plain_format.to_owned()), message);
    let schema = declaration.and_then(|declaration| PlainSchema::new(declaration).map_err(|error| error.to_string()));
    let schema = schema.map_err(|problem| format!("{}: {problem}", path.display()))?;

    if let Some(problem) = schema.ambiguity(&format!("{message_option} NAME")) {
        return Err(Failure::Message(format!("{}: {problem}", path.display())));
    }
    Ok(Some(schema))
}

fn plain_format_of(text: &str) -> &'static str {
    if language_of(text) == SchemaType::Protobuf { plain::PLAIN_PROTOBUF } else { plain::PLAIN_AVRO }
}

fn read_text(path: &Path) -> Result<String, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn read_declaration(path: &Path, format: Option<String>, message: Option<String>) -> Result<Declaration, String> {
    let text = read_text(path)?;
    // A registered schema refers to its imports by subject instead.
    let reads_imports = format.as_deref() == Some(plain::PLAIN_PROTOBUF);
    let imports = if reads_imports { read_imports(path, &text)? } else { Vec::new() };
    Ok(Declaration { text, format, message, imports, ..Declaration::default() })
}

/// Returns the import path and the text of each file that a `.proto` file imports, directly or indirectly.
fn read_imports(path: &Path, text: &str) -> Result<Vec<(String, String)>, String> {
    // Syntax errors are reported when the schema is compiled.
    let imports_of = |text: &str| ProtoFile::parse(text).map(|file| file.imports).unwrap_or_default();
    let path = std::path::absolute(path).map_err(|error| error.to_string())?;

    let mut files: Vec<(String, String)> = Vec::new();
    let mut pending = imports_of(text);
    while let Some(import) = pending.pop() {
        if well_known::text(&import.path).is_some() || files.iter().any(|(known, _)| *known == import.path) {
            continue;
        }
        let mut candidates = path.ancestors().skip(1).map(|directory| directory.join(&import.path));
        let found = candidates.find(|candidate| candidate.is_file()).ok_or_else(|| {
            format!("import {:?} is not in the schema's directory or any of its parents", import.path)
        })?;

        let imported = read_text(&found).map_err(|problem| format!("{}: {problem}", found.display()))?;
        pending.extend(imports_of(&imported));
        files.push((import.path, imported));
    }
    Ok(files)
}
