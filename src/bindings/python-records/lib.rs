//! The Python classes on the per-record hot path: producers, consumers and queues, with their messages and deliveries.
//!
//! This crate is optimized in every build profile, so it contains only hot-path code.

pub mod advice;
pub mod async_delivery;
mod callbacks;
pub mod consumer;
mod declared;
pub mod delivery;
mod handler_meter;
mod identity;
pub mod message;
mod message_lists;
mod metrics;
mod objects;
mod plain_schemas;
pub mod producer;
mod producer_state;
pub mod queue;
mod retention;
mod send_failures;
mod send_progress;
mod send_table;
mod slow_close;
pub mod transaction;

use pyo3::prelude::*;

/// Adds the classes to the extension module. This must happen here, because a class's deallocation code is compiled in
/// the crate that registers the class, at that crate's optimization level.
pub fn add_classes(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(message_lists::_key_hashes, module)?)?;
    module.add_function(wrap_pyfunction!(message_lists::_offset_ranges, module)?)?;
    module.add_function(wrap_pyfunction!(message_lists::_partition_hashes, module)?)?;
    module.add_function(wrap_pyfunction!(message_lists::_total_size, module)?)?;
    module.add_function(wrap_pyfunction!(metrics::_client_metric_table, module)?)?;
    module.add_function(wrap_pyfunction!(send_table::_first_misfit, module)?)?;
    module.add_class::<async_delivery::AsyncDelivery>()?;
    module.add_class::<callbacks::DeliveryCompletions>()?;
    module.add_class::<consumer::AsyncConsumer>()?;
    module.add_class::<consumer::Consumer>()?;
    module.add_class::<delivery::Delivery>()?;
    module.add_class::<delivery::RecordMetadata>()?;
    module.add_class::<handler_meter::HandlerMeter>()?;
    module.add_class::<message::Message>()?;
    module.add_class::<producer::AsyncProducer>()?;
    module.add_class::<producer::Producer>()?;
    module.add_class::<queue::NativeAsyncQueueMessages>()?;
    module.add_class::<queue::NativeQueue>()?;
    module.add_class::<queue::NativeQueueMessages>()?;
    module.add_class::<queue::QueueMessage>()?;
    module.add_class::<transaction::AsyncTransaction>()?;
    module.add_class::<transaction::Transaction>()
}
