"""Prints the rows of the table shop.orders."""

from pyiceberg.catalog import load_catalog

catalog = load_catalog("iceberg", type="sql", uri="sqlite:///catalog.db")
table = catalog.load_table("shop.orders")
for row in table.scan().to_arrow().sort_by("id").to_pylist():
    print(row)
