"""Creates the catalog, and the empty table shop.orders."""

from pathlib import Path

import pyarrow as pa
from pyiceberg.catalog import load_catalog

# The sink looks for its tables under the catalog name "iceberg".
warehouse = f"file://{Path.cwd()}/warehouse"
catalog = load_catalog("iceberg", type="sql", uri="sqlite:///catalog.db", warehouse=warehouse)
catalog.create_namespace("shop")
columns = pa.schema([("id", pa.int64()), ("item", pa.string()), ("cents", pa.int64())])
print(catalog.create_table("shop.orders", columns).schema())
