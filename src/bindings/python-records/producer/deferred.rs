//! Encodes a record in the background if its schema requires a registry request, which would block an event loop.
//!
//! The record takes its place in its topic's queue immediately, so ordering, `flush` and transactions include it.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pyo3::prelude::*;
use strandline_client::ClientError;
use strandline_client::producer::ProducerRecord;
use strandline_client::producer::record_queue::SerializedKeyValue;
use strandline_python_runtime::convert::untracked;
use strandline_python_runtime::{errors, foreign};

use super::Shared;
use crate::async_delivery::AsyncDelivery;
use crate::declared::{Encoding, Schemas};
use crate::producer_state::ProducerState;

/// A record's key or value.
pub(super) enum RecordPart<'a> {
    Encoded(Option<Cow<'a, [u8]>>),
    Deferred(DeferredObject),
}

/// A copy of an object, with the arguments for encoding it.
pub(super) struct DeferredObject {
    object: Py<PyAny>,
    is_key: bool,
    format: Option<String>,
    schema: Option<Py<PyAny>>,
}

impl RecordPart<'_> {
    fn into_owned(self) -> RecordPart<'static> {
        match self {
            RecordPart::Encoded(bytes) => RecordPart::Encoded(bytes.map(|bytes| Cow::Owned(bytes.into_owned()))),
            RecordPart::Deferred(object) => RecordPart::Deferred(object),
        }
    }

    /// Returns the encoded bytes. Blocks during registry requests.
    fn finish(
        self,
        py: Python<'_>,
        schemas: &Schemas,
        inner: &ProducerState,
        topic: &str,
    ) -> PyResult<Option<Vec<u8>>> {
        match self {
            RecordPart::Encoded(bytes) => Ok(bytes.map(Cow::into_owned)),
            RecordPart::Deferred(DeferredObject { object, is_key, format, schema }) => {
                let schema = schema.as_ref().map(|schema| schema.bind(py));
                let encoding = Encoding { is_key, format: format.as_deref(), schema };
                let bytes = schemas.encode_payload(inner, topic, Some(object.bind(py)), encoding)?;
                Ok(bytes.map(Cow::into_owned))
            }
        }
    }
}

impl Shared {
    /// Encodes a key or value, or copies it if that requires a registry request.
    #[inline]
    pub(super) fn encode_or_defer<'a>(
        &self,
        inner: &ProducerState,
        topic: &str,
        object: Option<&'a Bound<'_, PyAny>>,
        encoding: Encoding<'_, '_>,
    ) -> PyResult<RecordPart<'a>> {
        if let Some(object) = object
            && !encoding.is_plain()
            && inner.source.registry().is_some()
        {
            if let Some(bytes) = self.schemas.encode_offline(&inner.source, topic, encoding, object)? {
                return Ok(RecordPart::Encoded(Some(Cow::Owned(bytes))));
            }
            // Copy the object, because the caller may modify it after `send` returns. If it cannot be copied, encode it
            // now.
            if let Ok(copy) = object.py().import("copy")?.call_method1("deepcopy", (object,)) {
                return Ok(RecordPart::Deferred(DeferredObject {
                    object: copy.unbind(),
                    is_key: encoding.is_key,
                    format: encoding.format.map(str::to_owned),
                    schema: encoding.schema.map(|schema| schema.clone().unbind()),
                }));
            }
        }
        self.schemas.encode_payload(inner, topic, object, encoding).map(RecordPart::Encoded)
    }

    /// Queues `record`, whose key and value are encoded once it reaches the front of its topic's queue.
    #[cold]
    pub(super) fn send_deferred(
        &self,
        py: Python<'_>,
        event_loop: Py<PyAny>,
        record: &ProducerRecord<'_>,
        key: RecordPart<'_>,
        value: RecordPart<'_>,
    ) -> PyResult<Py<AsyncDelivery>> {
        let inner = self.inner()?;
        if inner.is_closed.load(Ordering::Acquire) {
            return Err(inner.source.failure().closed_error("producer"));
        }
        inner.log_if_old(record.topic, record.timestamp)?;
        let delivery = untracked(py, AsyncDelivery::new(event_loop, None))?;

        let encoder = BackgroundEncoder {
            inner: inner.clone(),
            schemas: self.schemas.clone(),
            topic: record.topic.to_owned(),
            key: key.into_owned(),
            value: value.into_owned(),
            delivery: delivery.clone_ref(py),
        };
        let payload = Box::pin(async move {
            let encode = move || foreign::unless_exiting(|| Python::attach(|py| encoder.run(py)));
            let result = tokio::task::spawn_blocking(encode).await;
            let result = result.map_err(|error| ClientError::invalid(error.to_string()))?;
            result.ok_or_else(|| ClientError::invalid("the interpreter exited before the record was encoded"))?
        });
        let accepted = || AsyncDelivery::on_accepted_callback(delivery.clone_ref(py));
        inner.backlog.send_deferred(record, payload, accepted).map_err(errors::client)?;
        Ok(delivery)
    }
}

struct BackgroundEncoder {
    inner: Arc<ProducerState>,
    schemas: Arc<Schemas>,
    topic: String,
    key: RecordPart<'static>,
    value: RecordPart<'static>,
    delivery: Py<AsyncDelivery>,
}

impl BackgroundEncoder {
    fn run(self, py: Python<'_>) -> Result<SerializedKeyValue, ClientError> {
        let finish = |part: RecordPart<'_>| {
            part.finish(py, &self.schemas, &self.inner, &self.topic).map_err(|error| {
                let failure = ClientError::invalid(error.to_string());
                self.delivery.get().set_encoding_error(error.into_value(py).into_any());
                failure
            })
        };
        Ok(SerializedKeyValue { value: finish(self.value)?, key: finish(self.key)? })
    }
}
