"""Writes a partitioned Parquet table and reads it back.

spark-submit parquet.py hdfs://boomfs/tables/sales [ROWS]
"""

import sys

from pyspark.sql import SparkSession
from pyspark.sql import functions as sql


def write_and_sum(spark: SparkSession, table: str, rows: int) -> dict[int, int]:
    """Returns the total amount of each of eight regions, as read from the table."""
    sales = spark.range(rows, numPartitions=4).select(
        "id",
        (sql.col("id") % 8).alias("region"),
        (sql.col("id") % 1000).alias("amount"),
        sql.md5(sql.col("id").cast("string")).alias("reference"),
    )
    sales.write.mode("overwrite").partitionBy("region").parquet(table)
    valid = spark.read.parquet(table).where(sql.length("reference") == 32)
    totals = valid.groupBy("region").sum("amount").collect()
    return {region: amount for region, amount in totals}


if __name__ == "__main__":
    session = SparkSession.builder.appName("parquet").getOrCreate()
    count = int(sys.argv[2]) if len(sys.argv) > 2 else 1_000_000
    for key, total in sorted(write_and_sum(session, sys.argv[1], count).items()):
        print(f"region {key}: {total}")
