"""The queries of `find`, which look up saved actors by the fields of their states."""
