"""Scans as sources of Dask, Ray and Spark. Each module is imported only when its engine is used."""
