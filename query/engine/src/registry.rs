//! Decodes the Avro, Protobuf and JSON Schema values of a log to JSON, with the schemas of the server's registry.
//!
//! A payload that does not match its schema will never match it, so it becomes a record with the field `_decode_error`.
//! A schema that is unavailable may be imported later, or be available to another account. Reading the fields of such a
//! record is an error, which also keeps incomplete results out of columnar copies and materialized views.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use datafusion::common::{DataFusionError, Result, exec_err};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use pyralog_client::{Client, ClientError, Permission, Rights, Scope, StateLog};
use pyralog_schemas::{State, ValueDecoder, split_schema_id};
use pyralog_state::Follower;
use serde_json::json;

use crate::error::external;
use crate::limits::DOCUMENT_BYTES_MAX;
use crate::records::{Batch, Decoded};
use crate::session::ServerAccount;

/// The internal log that stores the registry.
const SCHEMAS_LOG: &str = "_schemas";

/// The schema registry as one statement sees it. It is loaded when a scan first needs a schema, and therefore after the
/// statement's snapshot was taken.
#[derive(Clone)]
pub(crate) struct Registry {
    schemas: Shared<BoxFuture<'static, Result<Arc<Schemas>, Arc<DataFusionError>>>>,
    missed_schema: Arc<OnceLock<String>>,
}

enum Schemas {
    Loaded(Box<State>),
    /// No schema was ever registered, so values that resemble the wire format count as ordinary binary values.
    Unused,
    Denied,
}

/// Decodes the batches of one scan task.
pub(crate) struct BatchDecoder {
    registry: Registry,
    /// The decoder for each schema id seen so far, or the reason why there is none.
    decoders: HashMap<u32, Result<ValueDecoder, Arc<str>>>,
}

impl Registry {
    /// Returns the registry for the account of `client`. A query server reads the registry with its own account on
    /// behalf of users who may fetch schemas over HTTP.
    pub(crate) fn new(client: Client, server_account: Option<Arc<dyn ServerAccount>>) -> Self {
        let loaded = async move {
            let schemas = load(client, server_account).await;
            schemas.map(Arc::new).map_err(|error| Arc::new(external(error)))
        };
        Self { schemas: loaded.boxed().shared(), missed_schema: Arc::default() }
    }

    /// Returns the reason if the statement has read a value whose schema was unavailable. The columns that it has
    /// inferred must then not be stored, because another statement may be able to decode that value.
    pub(crate) fn missed_schema(&self) -> Option<&str> {
        self.missed_schema.get().map(String::as_str)
    }

    fn miss(&self, reason: &dyn fmt::Display) {
        self.missed_schema.get_or_init(|| format!("a record could not be decoded: {reason}"));
    }

    pub(crate) fn decoder(&self) -> BatchDecoder {
        BatchDecoder { registry: self.clone(), decoders: HashMap::new() }
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Registry")
    }
}

impl BatchDecoder {
    /// Adds the decoded documents to a batch of a log.
    pub(crate) async fn decode(&mut self, batch: &mut Batch) -> Result<()> {
        let Batch::Fetched { batch, decoded, documents, .. } = batch else { return Ok(()) };
        if !batch.records().any(|record| record.value.and_then(split_schema_id).is_some()) {
            return Ok(());
        }
        let schemas = self.registry.schemas.clone().await.map_err(DataFusionError::Shared);
        let schemas = schemas.inspect_err(|error| self.registry.miss(error))?;
        if matches!(*schemas, Schemas::Unused) {
            self.registry.miss(&"it may have a schema id, but the schema registry is empty");
            return Ok(());
        }
        for record in batch.records() {
            let Some((id, payload)) = record.value.and_then(split_schema_id) else {
                decoded.push(Decoded::Unchanged);
                continue;
            };
            let decoder = match self.decoders.entry(id).or_insert_with(|| schemas.decoder(id)) {
                Ok(decoder) => decoder,
                Err(reason) => {
                    self.registry.miss(reason);
                    decoded.push(Decoded::Unavailable(Arc::clone(reason)));
                    continue;
                }
            };
            let start = documents.len();
            let value_type = decoder.decode(payload, documents).unwrap_or_else(|reason| {
                let error = json!({ "_decode_error": format!("schema {id}: {reason}") });
                documents.extend_from_slice(error.to_string().as_bytes());
                None
            });
            decoded.push(Decoded::Document(start..documents.len(), value_type));
            if documents.len() as u64 > DOCUMENT_BYTES_MAX {
                let (offset, limit) = (record.offset, DOCUMENT_BYTES_MAX >> 20);
                return exec_err!("the batch at offset {offset} decodes to more than {limit} MiB");
            }
        }
        // Binary values that only resemble the wire format can have any number of ids.
        self.decoders.retain(|_, decoder| decoder.is_ok());
        Ok(())
    }
}

impl Schemas {
    fn decoder(&self, id: u32) -> Result<ValueDecoder, Arc<str>> {
        let decoder = match self {
            Self::Loaded(state) => ValueDecoder::new(state, id),
            _ => Err(format!("the account lacks the permission read:log:{SCHEMAS_LOG}")),
        };
        decoder.map_err(|reason| format!("it has the schema id {id}, but {reason}").into())
    }
}

async fn load(
    mut client: Client,
    server_account: Option<Arc<dyn ServerAccount>>,
) -> Result<Schemas, ClientError> {
    let may_read = |rights: &Rights| rights.allow(Permission::Read, Scope::Log, SCHEMAS_LOG);
    let own = client.rights().await?;
    if !may_read(&own) {
        let account = server_account.filter(|_| own.allow(Permission::Read, Scope::Schema, "*"));
        let Some(account) = account else { return Ok(Schemas::Denied) };
        match account.client().await {
            Ok((server, rights)) if may_read(&rights) => client = server,
            _ => return Ok(Schemas::Denied),
        }
    }
    let log = match StateLog::open(&client, SCHEMAS_LOG).await {
        Err(ClientError::UnknownLog { .. }) => return Ok(Schemas::Unused),
        log => log?,
    };
    let mut follower = Follower::<State>::default();
    follower.catch_up(&log).await?;
    Ok(Schemas::Loaded(Box::new(follower.state)))
}
