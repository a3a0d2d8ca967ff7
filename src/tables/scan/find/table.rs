//! The hits of a search as an Arrow table.

use std::sync::Arc;

use arrow_array::builder::{ListBuilder, StringBuilder};
use arrow_array::{
    Array, ArrayRef, Int32Array, Int64Array, LargeStringArray, ListArray, RecordBatch, StringArray, StructArray,
    TimestampMillisecondArray,
};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{ArrowError, Field};

use super::{GroupOffsetsByTopic, SearchResult};

impl SearchResult {
    /// Returns a table with one row per hit. The `committed_by` and `waiting_for` columns are null if `groups` is
    /// `None`.
    ///
    /// # Errors
    /// Propagates Arrow errors, which are not expected for these columns.
    pub fn table(&self, groups: Option<&GroupOffsetsByTopic>) -> Result<RecordBatch, ArrowError> {
        let hits = || self.hits.iter();
        // Kafka uses -1 for a record without a timestamp.
        let times: TimestampMillisecondArray =
            hits().map(|hit| Some(hit.timestamp).filter(|timestamp| *timestamp != -1)).collect();

        let headers = || hits().flat_map(|hit| &hit.headers);
        let pairs = StructArray::try_from(vec![
            ("key", column(headers().map(|(key, _)| Some(key)).collect::<LargeStringArray>())),
            ("value", column(headers().map(|(_, value)| value.as_ref()).collect::<LargeStringArray>())),
        ])?;
        let item = Arc::new(Field::new_list_field(pairs.data_type().clone(), true));
        let ends = OffsetBuffer::from_lengths(hits().map(|hit| hit.headers.len()));

        // `progress_index` is 0 for the groups that have committed past the hit, and 1 for those that have not.
        let group_ids = |progress_index: usize| {
            let mut lists = ListBuilder::new(StringBuilder::new());
            for hit in hits() {
                let ids = groups.map(|groups| groups.split_by_progress(hit)[progress_index].clone());
                lists.append_option(ids.map(|ids| ids.into_iter().map(Some)));
            }
            column(lists.finish())
        };

        let columns = [
            ("topic", column(hits().map(|hit| Some(hit.partition.topic.as_str())).collect::<StringArray>())),
            ("partition", column(hits().map(|hit| hit.partition.partition).collect::<Int32Array>())),
            ("offset", column(hits().map(|hit| hit.offset).collect::<Int64Array>())),
            ("timestamp", column(times.with_timezone("UTC"))),
            ("key", column(hits().map(|hit| hit.key.as_ref()).collect::<LargeStringArray>())),
            ("value", column(hits().map(|hit| hit.value.as_ref()).collect::<LargeStringArray>())),
            ("headers", column(ListArray::try_new(item, ends, Arc::new(pairs), None)?)),
            ("transaction", column(hits().map(|hit| hit.transaction).collect::<StringArray>())),
            ("committed_by", group_ids(0)),
            ("waiting_for", group_ids(1)),
        ];
        RecordBatch::try_from_iter_with_nullable(columns.map(|(name, column)| (name, column, true)))
    }
}

fn column(array: impl Array + 'static) -> ArrayRef {
    Arc::new(array)
}
