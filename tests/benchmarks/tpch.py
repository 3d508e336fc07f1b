"""Four queries of TPC-H in pandas, over Parquet files from `tpchgen-cli`, and their answers from DuckDB.

Each query is a job as in `data_jobs`: one task reads a partition, later ones filter, join and aggregate.
"""

from __future__ import annotations

import subprocess
import sys
from datetime import date
from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from data_jobs import Add

PARTS = 16


def generate(folder: Path, scale: float) -> None:
    """Write the tables; at scale 1, `lineitem` has six million rows."""
    program = Path(sys.executable).with_name("tpchgen-cli")
    for tables, parts in (("lineitem,orders", PARTS), ("customer,part", 1)):
        options = [
            f"--scale-factor={scale}",
            f"--tables={tables}",
            f"--parts={parts}",
            f"--output-dir={folder}",
        ]
        subprocess.run([program, "parquet", *options], check=True, capture_output=True)


def files(folder: str, table: str) -> list[str]:
    return sorted(map(str, Path(folder, table).glob("*.parquet")))


def read(path: str, columns: list[str]) -> pd.DataFrame:
    """Read columns, with decimals as floats and dates as timestamps."""
    table = pq.read_table(path, columns=columns, use_threads=False)
    fields = [
        each.with_type(pa.float64()) if pa.types.is_decimal(each.type) else each for each in table.schema
    ]
    return table.cast(pa.schema(fields)).to_pandas(date_as_object=False, use_threads=False)


def read_all(add: Add, folder: str, table: str, *columns: str) -> list[Any]:
    return [add(read, path, [f"{table[0]}_{name}" for name in columns]) for path in files(folder, table)]


def between(column: pd.Series, start: date, end: date) -> pd.Series:
    return (column >= pd.Timestamp(start)) & (column < pd.Timestamp(end))


def revenue(lines: pd.DataFrame) -> pd.Series:
    return lines.l_extendedprice * (1 - lines.l_discount)


def concat(*parts: pd.DataFrame) -> pd.DataFrame:
    return pd.concat(parts, ignore_index=True)


# --- query 1: pricing summary -----------------------------------------------------------------------------


def shipped(lines: pd.DataFrame) -> pd.DataFrame:
    lines = lines[lines.l_shipdate <= pd.Timestamp(1998, 9, 2)]
    return lines.assign(price=revenue(lines), charge=revenue(lines) * (1 + lines.l_tax), count=1)


def sums_by_flag(lines: pd.DataFrame) -> pd.DataFrame:
    summed = ["l_quantity", "l_extendedprice", "price", "charge", "l_discount", "count"]
    return lines.groupby(["l_returnflag", "l_linestatus"])[summed].sum()


def pricing_summary(*parts: pd.DataFrame) -> pd.DataFrame:
    sums = pd.concat(parts).groupby(level=[0, 1]).sum()
    means = (
        sums[["l_quantity", "l_extendedprice", "l_discount"]].div(sums["count"], axis=0).add_prefix("avg_")
    )
    return pd.concat([sums.iloc[:, :4], means, sums["count"]], axis=1).reset_index()


def query_1(add: Add, folder: str) -> Any:
    columns = ("returnflag", "linestatus", "quantity", "extendedprice", "discount", "tax", "shipdate")
    lines = read_all(add, folder, "lineitem", *columns)
    return add(pricing_summary, *[add(sums_by_flag, add(shipped, part)) for part in lines])


# --- query 3: shipping priority ---------------------------------------------------------------------------


def builders(customers: pd.DataFrame) -> pd.Series:
    return customers.c_custkey[customers.c_mktsegment == "BUILDING"]


def early_orders(orders: pd.DataFrame, customers: pd.Series) -> pd.DataFrame:
    return orders[(orders.o_orderdate < pd.Timestamp(1995, 3, 15)) & orders.o_custkey.isin(customers)]


def unshipped(lines: pd.DataFrame, orders: pd.DataFrame) -> pd.DataFrame:
    joined = lines[lines.l_shipdate > pd.Timestamp(1995, 3, 15)].merge(
        orders, left_on="l_orderkey", right_on="o_orderkey"
    )
    return joined.assign(revenue=revenue(joined))[["l_orderkey", "revenue", "o_orderdate", "o_shippriority"]]


def top_orders(*parts: pd.DataFrame) -> pd.DataFrame:
    sums = (
        concat(*parts).groupby(["l_orderkey", "o_orderdate", "o_shippriority"], as_index=False).revenue.sum()
    )
    top = sums.sort_values(["revenue", "o_orderdate"], ascending=[False, True]).head(10)
    return top[["l_orderkey", "revenue", "o_orderdate", "o_shippriority"]]


def query_3(add: Add, folder: str) -> Any:
    customers = add(builders, *read_all(add, folder, "customer", "custkey", "mktsegment"))
    orders = read_all(add, folder, "orders", "orderkey", "custkey", "orderdate", "shippriority")
    chosen = add(concat, *[add(early_orders, part, customers) for part in orders])
    lines = read_all(add, folder, "lineitem", "orderkey", "extendedprice", "discount", "shipdate")
    return add(top_orders, *[add(unshipped, part, chosen) for part in lines])


# --- query 6: forecast of revenue -------------------------------------------------------------------------


def discounts(lines: pd.DataFrame) -> float:
    is_1994 = between(lines.l_shipdate, date(1994, 1, 1), date(1995, 1, 1))
    chosen = lines[is_1994 & lines.l_discount.between(0.0499, 0.0701) & (lines.l_quantity < 24)]
    return float((chosen.l_extendedprice * chosen.l_discount).sum())


def forecast(*parts: float) -> pd.DataFrame:
    return pd.DataFrame({"revenue": [sum(parts)]})


def query_6(add: Add, folder: str) -> Any:
    lines = read_all(add, folder, "lineitem", "shipdate", "discount", "quantity", "extendedprice")
    return add(forecast, *[add(discounts, part) for part in lines])


# --- query 14: effect of promotions -----------------------------------------------------------------------


def promotions(lines: pd.DataFrame, parts: pd.DataFrame) -> tuple[float, float]:
    september = lines[between(lines.l_shipdate, date(1995, 9, 1), date(1995, 10, 1))]
    joined = september.merge(parts, left_on="l_partkey", right_on="p_partkey")
    return float(revenue(joined[joined.p_type.str.startswith("PROMO")]).sum()), float(revenue(joined).sum())


def promotion_share(*parts: tuple[float, float]) -> pd.DataFrame:
    promoted, whole = map(sum, zip(*parts, strict=True))
    return pd.DataFrame({"promo_revenue": [100 * promoted / whole]})


def query_14(add: Add, folder: str) -> Any:
    (parts,) = read_all(add, folder, "part", "partkey", "type")
    lines = read_all(add, folder, "lineitem", "partkey", "shipdate", "extendedprice", "discount")
    return add(promotion_share, *[add(promotions, part, parts) for part in lines])


# --- the answers ------------------------------------------------------------------------------------------

QUERIES = {1: query_1, 3: query_3, 6: query_6, 14: query_14}

PRICE = "l_extendedprice * (1 - l_discount)"

SQL = {
    1: f"""select l_returnflag, l_linestatus, sum(l_quantity), sum(l_extendedprice), sum({PRICE}),
        sum({PRICE} * (1 + l_tax)), avg(l_quantity), avg(l_extendedprice), avg(l_discount), count(*)
        from lineitem where l_shipdate <= date '1998-09-02' group by all order by 1, 2""",
    3: f"""select l_orderkey, sum({PRICE}) as revenue, o_orderdate, o_shippriority from customer, orders, lineitem
        where c_mktsegment = 'BUILDING' and c_custkey = o_custkey and l_orderkey = o_orderkey
        and o_orderdate < date '1995-03-15' and l_shipdate > date '1995-03-15'
        group by all order by revenue desc, o_orderdate limit 10""",
    6: """select sum(l_extendedprice * l_discount) from lineitem where l_shipdate >= date '1994-01-01'
        and l_shipdate < date '1995-01-01' and l_discount between 0.05 and 0.07 and l_quantity < 24""",
    14: f"""select 100 * sum(case when p_type like 'PROMO%' then {PRICE} else 0 end) / sum({PRICE}) from lineitem, part
        where l_partkey = p_partkey and l_shipdate >= date '1995-09-01' and l_shipdate < date '1995-10-01'""",
}


def answer(number: int, folder: str) -> pd.DataFrame:
    """Return what DuckDB finds in the same files."""
    import duckdb

    with duckdb.connect() as database:
        for table in ("lineitem", "orders", "customer", "part"):
            database.read_parquet(files(folder, table)).create_view(table)
        return database.sql(SQL[number]).df()


def check(found: pd.DataFrame, expected: pd.DataFrame) -> None:
    """Raise `AssertionError` unless two answers have the same rows; names and types of columns may differ."""
    found = found.reset_index(drop=True).set_axis(expected.columns, axis=1)
    pd.testing.assert_frame_equal(found, expected, check_dtype=False, rtol=1e-9)
