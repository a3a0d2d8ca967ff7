"""SQL over topics: name resolution, the tables that jobs maintain, and hints for common mistakes."""
