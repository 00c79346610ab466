"""Counts the words of files as they appear in a directory.

    spark-submit streaming_word_count.py hdfs://boomfs/inbox hdfs://boomfs/checkpoint

Add files through a mount. Write each under a name that starts with a dot and then
rename it, so that Spark never reads half a file. After a restart, the counts continue
from the checkpoint.
"""

import sys
from collections.abc import Callable

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as sql
from pyspark.sql.streaming.query import StreamingQuery


def start(
    spark: SparkSession,
    inbox: str,
    checkpoint: str,
    report: Callable[[dict[str, int]], object],
) -> StreamingQuery:
    """Calls `report` with all counts after each batch of new files."""

    def on_batch(counts: DataFrame, _batch: int) -> None:
        report({word: count for word, count in counts.collect()})

    spark.conf.set("spark.sql.shuffle.partitions", "2")
    lines = spark.readStream.text(inbox)
    words = lines.select(sql.explode(sql.split("value", r"\s+")).alias("word"))
    return (
        words.where("word != ''")
        .groupBy("word")
        .count()
        .writeStream.outputMode("complete")
        .option("checkpointLocation", checkpoint)
        .foreachBatch(on_batch)
        .start()
    )


if __name__ == "__main__":
    session = SparkSession.builder.appName("word count").getOrCreate()
    start(session, sys.argv[1], sys.argv[2], print).awaitTermination()
