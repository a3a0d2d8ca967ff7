"""Reading a scan, and handing it to pyarrow, pandas, polars and Parquet."""
