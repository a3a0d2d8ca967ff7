"""A pandas DataFrame's `dtypes` as a declared schema."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from strandline._base.optional import imported

if TYPE_CHECKING:
    import pyarrow


def is_dtypes(schema: object) -> bool:
    """Return whether a schema is a pandas `DataFrame.dtypes`, or an equivalent dict."""
    pandas = imported("pandas")
    if pandas is None or not isinstance(schema, pandas.Series | dict) or not len(schema):
        return False
    dtype_classes = (imported("numpy").dtype, pandas.api.extensions.ExtensionDtype)
    return all(isinstance(dtype, dtype_classes) for dtype in dict(schema).values())


def to_arrow(dtypes: Any) -> pyarrow.Schema:
    """Return the Arrow schema, with the metadata from which `Scan.to_pandas` restores the dtypes."""
    import pandas as pd
    import pyarrow as pa

    empty = pd.DataFrame({str(name): pd.Series(dtype=dtype) for name, dtype in dtypes.items()})
    schema = pa.Table.from_pandas(empty, preserve_index=False).schema
    metadata = schema.pandas_metadata

    fields = []
    for field, column, dtype in zip(schema, metadata["columns"], empty.dtypes, strict=True):
        data_type = field.type
        if isinstance(dtype, pd.CategoricalDtype):
            # The topic may contain more categories than this DataFrame.
            data_type = pa.dictionary(pa.int64(), data_type.value_type)
            categories = dtype.categories.tolist()
            if all(isinstance(category, str | int | float) for category in categories):
                column["metadata"]["categories"] = categories
        # The object dtype has no element type, so default to string.
        fields.append(field.with_type(pa.string() if pa.types.is_null(data_type) else data_type))
    return pa.schema(fields, metadata={"pandas": json.dumps(metadata)})
