//! The option `--schema FILE` of `strandline load` and `strandline produce`.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use strandline_client::ConnectionFactory;
use strandline_codecs::declared::{Declaration, DeclaredSchema};
use strandline_registry::client::RegistryClient;

use super::Failure;
use super::connect::Connect;

#[derive(Debug, Args)]
pub(super) struct SchemaFile {
    /// Avro, Protobuf or JSON Schema file. The schema is registered, and every value must match it
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Serialization format for values. json validates against a JSON Schema without using a registry [default: the
    /// format of --schema]
    #[arg(long, requires = "schema", value_parser = ["json", "json-schema", "avro", "protobuf"], value_name = "FORMAT")]
    value_format: Option<String>,
    /// Schema registry URL [default: the schema.registry.url client config]
    #[arg(long, requires = "schema", value_name = "URL")]
    schema_registry: Option<String>,
}

impl SchemaFile {
    /// Reads and compiles the schema, if there is one.
    pub(super) fn read(&self) -> Result<Option<Arc<DeclaredSchema>>, Failure> {
        let Some(path) = &self.schema else { return Ok(None) };
        let declared = std::fs::read_to_string(path).map_err(|error| error.to_string()).and_then(|text| {
            let text = text.trim_start_matches('\u{feff}').to_owned();
            DeclaredSchema::new(Declaration { text, format: self.value_format.clone(), ..Declaration::default() })
        });
        Ok(Some(Arc::new(declared.map_err(|problem| format!("{}: {problem}", path.display()))?)))
    }

    /// Registers the schema for a topic's values, unless they are sent as plain JSON.
    pub(super) async fn register(
        &self,
        declared: Option<&DeclaredSchema>,
        topic: &str,
        (connect, connector): (&Connect, &ConnectionFactory),
    ) -> Result<(), Failure> {
        let Some(declared) = declared.filter(|schema| schema.needs_id()) else { return Ok(()) };
        let settings = connect.registry(self.schema_registry.as_deref())?;
        let settings = settings.ok_or("--schema needs a schema registry: pass --schema-registry URL")?;
        let registry = RegistryClient::new(settings, connector.transport.clone(), connector.clock.clone());
        Ok(declared.register(&registry, (topic, false)).await?)
    }
}
