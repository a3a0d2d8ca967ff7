//! The admin client's methods for looking up offsets, and for counting and deleting records.

use std::collections::HashMap;

use pyo3::prelude::*;
use strandline_admin::record_counts::OffsetRange;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_network::offsets::{EARLIEST, LATEST, ListedOffset};
use strandline_network::{BrokerConnectionPurpose, preconnect};
use strandline_python_records::consumer::{found_offset, found_time, timestamp_queries};
use strandline_python_runtime::call::{Call, faces};
use strandline_python_runtime::types;
use strandline_python_runtime::types::{PartitionArgument, PartitionsArgument};

use crate::clients::admin::{Admin, AdminState, AsyncAdmin};
use crate::clients::described::all;
use crate::clients::topic::LOOKUP_TIMEOUT;

impl AdminState {
    fn listed(
        &self,
        wanted: HashMap<TopicPartition, Timestamp>,
        value: impl Fn(Python<'_>, &ListedOffset) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Call> {
        let admin = self.source()?.owned_admin()?;
        Ok(Call::new(async move { admin.list_offsets(&wanted).await }, move |py, found| {
            let result = types::by_partition(py, &found, |listed| Ok(value(py, listed)?.into_bound(py)))?;
            Ok(result.into_any().unbind())
        }))
    }
}

faces! {
    AdminState
    waits {
        /// Return the offset of the first available record in each partition.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to look up.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to int
        ///     The start offset of each partition.
        fn earliest_offsets(&self, py, partitions: PartitionsArgument) -> Call {
            self.listed(types::names(partitions).into_iter().map(|name| (name, EARLIEST)).collect(), found_offset)
        }

        /// Return the end offset of each partition.
        ///
        /// Parameters
        /// ----------
        /// partitions : list of TopicPartition
        ///     Partitions to look up.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to int
        ///     The offset that follows the last record in each partition.
        fn latest_offsets(&self, py, partitions: PartitionsArgument) -> Call {
            self.listed(types::names(partitions).into_iter().map(|name| (name, LATEST)).collect(), found_offset)
        }

        /// Count the records in an offset range of each partition.
        ///
        /// The count excludes transaction markers, aborted records and records removed by compaction. If a
        /// range spans more than 100,000 offsets, or its leader does not respond within two seconds, the result
        /// is an estimate that counts every offset as a record.
        ///
        /// Parameters
        /// ----------
        /// ranges : dict of TopicPartition to (int, int)
        ///     The `(start, end)` offsets for each partition. The end is exclusive.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to int
        ///     The number of records in each range.
        fn count_records(&self, py, ranges: HashMap<PartitionArgument, (Offset, Offset)>) -> Call {
            let range = |(named, (start, end)): (PartitionArgument, _)| OffsetRange { partition: named.0, start, end };
            let ranges: Vec<_> = ranges.into_iter().map(range).collect();
            let admin = self.source()?.owned_admin()?;
            let counting = async move {
                let counts = admin.count_records_without_deadline(&ranges, LOOKUP_TIMEOUT).await;
                Ok(ranges.into_iter().map(|range| range.partition).zip(counts).collect::<HashMap<_, _>>())
            };
            Ok(Call::new(counting, |py, counts| {
                let result = types::by_partition(py, &counts, |count| Ok(count.into_pyobject(py)?.into_any()))?;
                Ok(result.into_any().unbind())
            }))
        }

        /// Find the first record at or after a given time in each partition.
        ///
        /// Parameters
        /// ----------
        /// timestamps : dict of TopicPartition to int, datetime, date or str
        ///     Time to look up in each partition. Integers are milliseconds since the Unix epoch, and strings
        ///     are ISO 8601. A datetime needs a zone; other times are UTC.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to OffsetAndTimestamp
        ///     The record's offset and timestamp, or `None` if the partition has no such record.
        fn offsets_for_times(&self, py, timestamps: HashMap<PartitionArgument, Bound<'_, PyAny>>) -> Call {
            self.listed(timestamp_queries(timestamps)?, found_time)
        }

        /// Delete all records before a given offset in each partition.
        ///
        /// Parameters
        /// ----------
        /// before : dict of TopicPartition to int
        ///     First offset to keep in each partition, or -1 to delete all records.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to int
        ///     The new start offset of each partition.
        fn delete_records(&self, py, before: HashMap<PartitionArgument, Offset>) -> Call {
            let before: Vec<_> = before.into_iter().map(|(named, offset)| (named.0, offset)).collect();
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { all(admin.delete_records(&before).await) }, |py, done| {
                let done: HashMap<_, _> = done.into_iter().collect();
                let result = types::by_partition(py, &done, |offset| Ok(offset.into_pyobject(py)?.into_any()))?;
                Ok(result.into_any().unbind())
            }))
        }
    }
    plain {}
    Admin {
        /// Like `count_records`, for a display: offsets that are not counted within two seconds count as records.
        /// Each count is paired with whether it is exact.
        fn _estimate_records<'py>(
            &self,
            py: Python<'py>,
            ranges: HashMap<PartitionArgument, (Offset, Offset)>,
        ) -> PyResult<Bound<'py, PyAny>> {
            let range = |(named, (start, end)): (PartitionArgument, _)| OffsetRange { partition: named.0, start, end };
            let ranges: Vec<_> = ranges.into_iter().map(range).collect();
            let admin = self.0.source()?.admin()?;
            let counts = strandline_python_runtime::wait(py, admin.estimate_records(&ranges, LOOKUP_TIMEOUT))?;
            let counts: HashMap<_, _> = ranges.into_iter().map(|range| range.partition).zip(counts).collect();
            let pairs = types::by_partition(py, &counts, |count| {
                Ok((count.records, count.is_exact).into_pyobject(py)?.into_any())
            })?;
            Ok(pairs.into_any())
        }

        /// Start to log in for counting records in partitions that are not known yet.
        fn _preconnect_all(&self) -> PyResult<()> {
            let purposes = [BrokerConnectionPurpose::Main, BrokerConnectionPurpose::Fetch];
            preconnect::to_small_cluster(self.0.source()?.admin()?.network(), &purposes);
            Ok(())
        }

        /// Start to log in for fetching from these partitions, while their offsets are looked up.
        fn _preconnect(&self, partitions: PartitionsArgument) -> PyResult<()> {
            preconnect::to_leaders(self.0.source()?.admin()?.network(), &types::names(partitions));
            Ok(())
        }
    }
    AsyncAdmin {}
}
