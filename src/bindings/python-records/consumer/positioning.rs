//! The consumer methods that control the read position: seek, pause and resume.

use pyo3::prelude::*;
use pyo3::types::PyList;
use strandline_common::ids::Offset;
use strandline_python_runtime::call::faces;
use strandline_python_runtime::types::{PartitionArgument, PartitionsArgument};
use strandline_python_runtime::{convert, errors, types};

use crate::consumer::seeks::Target;
use crate::consumer::shared::Shared;
use crate::consumer::{AsyncConsumer, Consumer};

faces! {
    Shared
    waits {}
    plain {
        /// Seek to an offset in a partition.
        ///
        /// Parameters
        /// ----------
        /// partition : TopicPartition
        ///     An assigned partition.
        /// offset : int
        ///     Offset of the next message to read.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     with cluster.producer() as producer:
        /// ...         _ = producer.send("orders", "tea")
        /// ...         _ = producer.send("orders", "jam")
        /// ...     with cluster.consumer("orders") as consumer:
        /// ...         consumer.seek(("orders", 0), 1)
        /// ...         next(consumer).value
        /// b'jam'
        fn seek(&self, py, partition: PartitionArgument, offset: Offset) -> () {
            self.inner()?.seek(py, vec![partition.0], Target::Offset(offset))
        }

        /// Seek to the first available record.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition, optional
        ///     Partitions to rewind. Defaults to all assigned partitions.
        #[pyo3(signature = (partitions=None))]
        fn seek_to_beginning(&self, py, partitions: Option<PartitionsArgument>) -> () {
            self.inner()?.seek(py, types::names(partitions.unwrap_or_default()), Target::Beginning)
        }

        /// Seek to the end, so that only new records are returned.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition, optional
        ///     Partitions to seek in. Defaults to all assigned partitions.
        #[pyo3(signature = (partitions=None))]
        fn seek_to_end(&self, py, partitions: Option<PartitionsArgument>) -> () {
            let inner = self.inner()?;
            inner.seek(py, types::names(partitions.unwrap_or_default()), Target::End)?;
            inner.wait_for_latest(py)
        }

        /// Seek to the first record at or after a given time, or to the end if there is none.
        ///
        /// Parameters
        /// ----------
        /// timestamp : int, datetime, date or str
        ///     Time to seek to. Integers are milliseconds since the Unix epoch, and strings are ISO 8601. Times
        ///     need a zone if they are datetimes, and are otherwise UTC.
        /// partitions : list of TopicPartition, optional
        ///     Partitions to seek in. Defaults to all assigned partitions.
        #[pyo3(signature = (timestamp, partitions=None))]
        fn seek_to_timestamp(&self, py, timestamp: &Bound<'_, PyAny>, partitions: Option<PartitionsArgument>) -> () {
            let timestamp = convert::timestamp(timestamp)?;
            self.inner()?.seek(py, types::names(partitions.unwrap_or_default()), Target::Time(timestamp))
        }

        /// Stop returning messages from the given partitions until they are resumed.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to pause.
        fn pause(&self, py, partitions: PartitionsArgument) -> () {
            let inner = self.inner()?;
            let mut reader = inner.lock_reader(py)?;
            let names = types::names(partitions);
            reader.pause(&names).map_err(errors::client)?;
            inner.rewind_buffered(&mut reader, Some(&names));
            Ok(())
        }

        /// Resume reading from paused partitions.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to resume.
        fn resume(&self, py, partitions: PartitionsArgument) -> () {
            self.inner()?.lock_reader(py)?.resume(&types::names(partitions)).map_err(errors::client)
        }

        /// Return the paused partitions.
        fn paused(&self, py) -> Py<PyList> {
            Ok(types::partitions(py, &self.inner()?.lock_reader(py)?.paused())?.unbind())
        }

        /// Return the consumer's lag in a partition, without making a request.
        ///
        /// Parameters
        /// ----------
        /// partition : TopicPartition
        ///     An assigned partition.
        ///
        /// Returns
        /// -------
        /// int or None
        ///     The end offset minus the consumer's position, or `None` until both are known.
        fn lag(&self, py, partition: PartitionArgument) -> Option<Offset> {
            let inner = self.inner()?;
            let reader = inner.lock_reader(py)?;
            let ranges = inner.buffer.lock().buffered_positions();
            let buffered = ranges.get(&partition.0).map_or(0, |range| range.end - range.first.offset);
            Ok(reader.lag(&partition.0).map(|lag| lag + buffered))
        }
    }
    Consumer {}
    AsyncConsumer {}
}
