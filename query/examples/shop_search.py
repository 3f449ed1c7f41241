"""Embeds the products of the example shop, and recommends some with one query over text, vectors, tables and a graph.

pip install 'psycopg[binary]' pgvector onnxruntime 'tokenizers>=1' huggingface_hub
pyralog example shop
pyralog sql --serve --postgres 127.0.0.1:5433 &
python shop_search.py postgresql://127.0.0.1:5433/shop "green, to sleep outdoors"
"""

import sys

import numpy as np
import onnxruntime  # type: ignore[import-untyped]
import psycopg
from huggingface_hub import hf_hub_download
from numpy.typing import NDArray
from pgvector.psycopg import register_vector
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"

SCHEMA = """
CREATE TABLE IF NOT EXISTS texts (product TEXT PRIMARY KEY REFERENCES products, body TEXT, embedding VECTOR(384));
CREATE INDEX IF NOT EXISTS texts_words ON texts USING inverted (body);
CREATE INDEX IF NOT EXISTS texts_meaning ON texts USING hnsw (embedding vector_cosine_ops)
"""

# Reciprocal rank fusion merges both rankings. The graph then keeps what was bought by the users whom user 1 follows.
SEARCH = """
WITH words AS (
    SELECT product, rank() OVER (ORDER BY bm25(body, %(words)s) DESC) AS rank FROM texts WHERE match(body, %(words)s)
), meaning AS (
    SELECT product, rank() OVER (ORDER BY embedding <=> %(vector)s) AS rank
    FROM texts ORDER BY embedding <=> %(vector)s LIMIT 30
), fused AS (
    SELECT product, sum(1.0 / (60 + rank)::float8) AS score
    FROM (SELECT * FROM words UNION ALL SELECT * FROM meaning) AS ranks GROUP BY product
)
SELECT t.product, t.body, count(DISTINCT friend.id) AS friends
FROM GRAPH (me:User {id: 1})-[:FOLLOWS]->(friend)
JOIN orders o ON o.user_id = friend.id JOIN order_items i ON i.order_id = o.id
JOIN fused f ON f.product = i.product_id JOIN texts t ON t.product = f.product
GROUP BY t.product, t.body, f.score ORDER BY f.score DESC, t.product LIMIT 3
"""


def embed(texts: list[str]) -> NDArray[np.float32]:
    """Return the mean of the model's outputs for the tokens of each text."""
    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.padding = None
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
    rows = []
    for ids in (np.array([it.ids]) for it in tokenizer.compile().encode_batch(texts)):
        inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
        rows.append(model.run(None, inputs)[0][0].mean(axis=0))
    return np.array(rows)


def main(url: str, question: str) -> None:
    with psycopg.connect(url, autocommit=True) as connection:
        register_vector(connection)
        connection.execute(SCHEMA)
        described = "SELECT id, concat(doc ->> 'name', ', category ', doc ->> 'category') FROM products"
        products = connection.execute(described).fetchall()
        *vectors, vector = embed([body for _, body in products] + [question])
        rows = [(*product, it) for product, it in zip(products, vectors, strict=True)]
        connection.cursor().executemany("INSERT INTO texts VALUES (%s, %s, %s) ON CONFLICT DO NOTHING", rows)
        for row in connection.execute(SEARCH, {"words": " OR ".join(question.split()), "vector": vector}):
            print(*row, sep="\t")


if __name__ == "__main__":
    main(*sys.argv[1:])
