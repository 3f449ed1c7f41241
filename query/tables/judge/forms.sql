-- Each line runs on both systems. The rows, the column names, the JSON types and the error fields must be equal.
CREATE TABLE j (id int PRIMARY KEY, d jsonb, t json, s text DEFAULT 'x')
INSERT INTO j (id, d, t) VALUES (1, '{"bb":1, "a":[1,2.50,{"x":null}], "n":10, "a b":"é\n"}', '{"b": 1,  "a": [1, 2], "b": 2}'), (2, '{"n":9.0}', '[1]'), (3, '{ "n" : 9 }', '"s"'), (4, '[]', 'null'), (5, 'null', NULL), (6, '"9"', '1e2'), (7, '-1.5e1', '{}'), (8, NULL, '{}'), (9, '[1,"a",[2]]', '{}'), (10, 'true', '{}'), (11, '{"n":1,"n":0.001}', '{}'), (12, '-0', '{}') RETURNING *
INSERT INTO j (id, d) VALUES (20, '{"a":')
SELECT id, d FROM j ORDER BY d, id
SELECT id FROM j WHERE d = '{"n":9}' ORDER BY id
SELECT id FROM j WHERE d <> '{"n":9}' AND d->'n' > '9' ORDER BY id
SELECT id FROM j WHERE id = 2 AND d = '{"n":9.00}'
SELECT id FROM j WHERE d IN ('{"n":9.000}', '[ ]') OR d BETWEEN '-20' AND '-3' ORDER BY id
SELECT id FROM j WHERE d IN (SELECT d FROM j WHERE id = 2) ORDER BY id
SELECT id FROM j WHERE d NOT IN (SELECT d FROM j WHERE id < 3) ORDER BY id
SELECT id FROM j a WHERE EXISTS (SELECT 1 FROM j b WHERE b.d = a.d AND b.id <> a.id) ORDER BY id
SELECT a.id, b.id FROM j a JOIN j b USING (d) WHERE a.id < b.id
SELECT count(*), count(DISTINCT d), count(d) FROM j
SELECT d->'n' = '9' AS nine, count(*) FROM j GROUP BY d->'n' ORDER BY d->'n'
SELECT d, count(*) FROM j WHERE id <> 3 GROUP BY d ORDER BY 1
SELECT count(*) FROM (SELECT DISTINCT d FROM j) x
SELECT count(*) FROM (SELECT d FROM j UNION SELECT '{"n": 9.000}'::jsonb) x
SELECT d FROM j WHERE id = 2 INTERSECT SELECT d FROM j WHERE id = 3
SELECT DISTINCT ON (d) id FROM j ORDER BY d, id
SELECT id, rank() OVER (ORDER BY d), count(*) OVER (PARTITION BY d) FROM j ORDER BY id
SELECT id FROM (SELECT id, CASE WHEN id > 0 THEN coalesce(d, '{ "n":9.0 }') END AS e FROM j) x WHERE e = '{"n":9}' ORDER BY id
SELECT id, nullif(d, '{"n":9}'), CASE d WHEN '{"n":9}' THEN 'y' END, d IS DISTINCT FROM '{"n":9}' FROM j ORDER BY id
SELECT id, d || '{"z":1,"n":2}', '[0]' || d, d::text || 'x' FROM j ORDER BY id
SELECT d - 'a' || '{"k":1}', d || '{"k":1}'::jsonb - 'n', d - 'n' -> 'bb', d - 'n' ->> 'bb', d - '{a,bb}'::text[], d #- '{a,-1,x}' FROM j WHERE id = 1
SELECT d - 0, d - -1, d - 'a', d - 7 FROM j WHERE id = 9
SELECT d - 'a' FROM j WHERE id = 7
SELECT id, d->'a', d->>'a b', d->0, d->>-2, d #> '{a,2}', d #>> '{a,1}', d #>> '{}', d #> ARRAY['a', '0'], jsonb_typeof(d) FROM j ORDER BY id
SELECT id, t, t->'a', t->>'b', t #> '{a,1}', t #>> '{a}', t::jsonb, t::text, json_typeof(t), coalesce(t, '[ ]') FROM j ORDER BY id
SELECT id FROM j WHERE t = '{}'
SELECT id, d @> '{"n":9}', d @> '{"a":[{}]}', d @> '1', d @> '[[2]]', d @> '[2]', d <@ '{"n":9,"m":1}', d ? 'n', d ? 'a', d ? '9', d ?| ARRAY['a', 'q'], d ?& '{a,n}' FROM j ORDER BY id
SELECT id FROM j WHERE d #>> '{a,0}' = '1' AND (d->>'bb')::int = 1 AND (d->'bb')::int = 1 AND d ? 'n' = true
SELECT jsonb_set(d, '{a,1}', '"x"'), jsonb_set(d, '{q}', '1', false), jsonb_set(d, '{a,9}', to_jsonb(id)), jsonb_set(d, '{q,r}', '1'), jsonb_set(d, '{q}', NULL), jsonb_array_length(d->'a'), jsonb_strip_nulls(d), jsonb_extract_path_text(d, 'a', '1') FROM j WHERE id = 1
SELECT (d->'n')::numeric, (d->'n')::float8, d::varchar(3), to_jsonb(id::numeric / 4) = '0.25' FROM j WHERE id = 1
SELECT jsonb_array_length(d) FROM j WHERE id = 1
SELECT jsonb_build_object('id', id, 's', s, 'd', d, 't', t, 'n', NULL), json_build_object('id', id, 't', t, 'u', t::text), json_build_array(1, s, true), jsonb_build_array(), to_json(s), to_jsonb(ARRAY[1, 2]), to_jsonb(DATE '2024-02-29') FROM j WHERE id = 1
SELECT json_agg(id ORDER BY id DESC), jsonb_agg(d ORDER BY d, id), json_agg(t ORDER BY id), jsonb_agg(DISTINCT s), json_agg(s) FILTER (WHERE id < 0) FROM j
SELECT json_build_object('all', coalesce(json_agg(id ORDER BY id), '[]')), coalesce(json_agg(s) FILTER (WHERE false), '[]') AS none FROM j
SELECT row_to_json(x), to_jsonb(x) FROM j x WHERE id = 1
SELECT jsonb_agg(x ORDER BY id) FROM (SELECT id, t FROM j WHERE id < 3) x
SELECT '{"b":1,"a":1e3}'::jsonb AS b, '{"b":1, "a":2}'::json AS j, '1.0'::jsonb = '1' AS e, '[1]'::jsonb || '2' AS c
SELECT 'x'::json AS j
SELECT json_build_array(1e20::float8, 10::real, 'NaN'::float8, 1.50, id::numeric / 4 > 0, interval '1 day', time '1:02:03.50', '\x01'::bytea, timestamp '2024-01-01 10:00:00.5', timestamptz '2024-01-01 10:00+02', 'a'::char(2)) FROM j WHERE id = 1
SELECT '{1,2}'::int[] AS a, '{"a b",NULL}'::text[] AS b, 2 = ANY('{1,2}'::int[]) AS c, 10::float8 AS d, 1e20::float8 AS e
SELECT id, d->-1, d->>0, d->>1, t->0, t->>0 FROM j ORDER BY id
SELECT d#>>'{a,0}', d#>'{a}', d#-'{a,0}', j.d#>>ARRAY['n'], '[1]'::jsonb#>>'{0}', d['a'][1], d['a'][-1]['x'], d['q'] FROM j WHERE id = 1
SELECT (d->'n')::int, (d->'n')::real, '2.5'::jsonb::smallint, 'true'::jsonb::boolean FROM j WHERE id = 2
SELECT d::int FROM j WHERE id = 6
SELECT d::date FROM j WHERE id = 6
UPDATE j SET d = '{' WHERE id = 99
DELETE FROM j WHERE id = 99 AND d = '{'
UPDATE j SET d = jsonb_set(d || '{"z":[]}', '{z,0}', '1') - 'n' WHERE id = 2 RETURNING d
UPDATE j SET d = d || '{"y":1}' WHERE d @> '{"n":9}' RETURNING id, d
DELETE FROM j WHERE d < '0' RETURNING id
CREATE TEMP VIEW jv AS SELECT id, d->'n' AS n FROM j WHERE d ? 'n'
SELECT * FROM jv ORDER BY n
CREATE TABLE k AS SELECT id, d, t FROM j WHERE id = 1
SELECT * FROM k
ALTER TABLE k ALTER t TYPE jsonb USING t::jsonb
SELECT t FROM k
CREATE TABLE u (id int, d jsonb UNIQUE CHECK (d ? 'a') DEFAULT '{"a":0}'::jsonb)
INSERT INTO u VALUES (1, '{"a":1,"b":2}'), (2, DEFAULT)
INSERT INTO u VALUES (3, '{"b":2.0, "a":1}')
INSERT INTO u VALUES (3, '{}')
INSERT INTO u VALUES (3, '{"b":2.0, "a":1}') ON CONFLICT (d) DO UPDATE SET id = 4, d = u.d || excluded.d RETURNING *
SELECT id FROM u WHERE d = '{"a":1.0,"b":2}'
CREATE TABLE m (id serial PRIMARY KEY, key text, index int NOT NULL DEFAULT 0, e text)
CREATE UNIQUE INDEX m_e ON m (lower(e))
CREATE UNIQUE INDEX m_key ON m (key) WHERE index > 0 AND e <> 'it''s'
INSERT INTO m AS x (key, index, e) VALUES ('a', 1, 'A'), ('a', 0, 'B') RETURNING x.id, key
INSERT INTO m AS x (e) VALUES ('a') ON CONFLICT (lower(e)) DO UPDATE SET index = x.index + 1 RETURNING *
INSERT INTO m (key, index, e) VALUES ('a', 5, 'c') ON CONFLICT (key) WHERE index > 0 AND e <> 'it''s' DO UPDATE SET index = excluded.index RETURNING *
INSERT INTO m (key) VALUES ('a') ON CONFLICT (key) DO NOTHING
INSERT INTO m (e) VALUES ('a') ON CONFLICT (upper(e)) DO NOTHING
INSERT INTO m (id, e) VALUES (1, 'z') ON CONFLICT (id) WHERE index > 9 DO NOTHING
INSERT INTO m (index) VALUES (NULL)
INSERT INTO m (e) SELECT 'b'
SELECT setval(pg_get_serial_sequence('m', 'id'), coalesce(max(id), 1) + 10, max(id) IS NOT NULL) FROM m
SELECT currval('m_id_seq'), pg_get_serial_sequence('"m"', 'id')
SELECT nextval('m_id_seq'::regclass)
INSERT INTO m (id, e) VALUES (nextval('m_id_seq'), 'n') RETURNING id
INSERT INTO m (e) VALUES ('o')
SELECT lastval(), currval('m_id_seq')
SELECT nextval('none')
ALTER SEQUENCE m_id_seq RESTART WITH 100
INSERT INTO m (key, e) SELECT * FROM UNNEST(('{p,NULL,"q,r"}')::varchar[], ('{p,q}'::text[])::text[]) RETURNING *
SELECT x.* FROM UNNEST('{1,2}'::int2[]::integer[], '{a}'::text[]) AS x (n, s) JOIN m ON id = n WHERE n = ANY('{2,3}'::int[])
WITH s AS (SELECT 'w' AS e) INSERT INTO m (e) SELECT e FROM s RETURNING id
WITH s AS (SELECT 100 AS id) UPDATE m SET index = -1 FROM s WHERE m.id = s.id RETURNING m.e
WITH s AS (SELECT 101 AS id) DELETE FROM m WHERE id IN (SELECT id FROM s)
WITH d AS (DELETE FROM m WHERE id > 101 RETURNING id) SELECT (SELECT count(*) FROM d) AS deleted, count(*) FROM m
CREATE TABLE c (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, m int CONSTRAINT c_m REFERENCES m DEFERRABLE INITIALLY DEFERRED, n int REFERENCES m)
WITH new AS (INSERT INTO m (e) VALUES ('cte') RETURNING id) INSERT INTO c (m, n) SELECT id, id FROM new RETURNING *
INSERT INTO c (id, m) VALUES (7, 1)
INSERT INTO c (id, m) OVERRIDING SYSTEM VALUE VALUES (7, 1)
INSERT INTO c OVERRIDING SYSTEM VALUE SELECT 8, 1
ALTER TABLE c ALTER COLUMN id RESTART WITH 20
INSERT INTO c (m) VALUES (1) RETURNING id
SELECT m.*, count(c.id) FROM m LEFT JOIN c ON c.m = m.id GROUP BY m.id ORDER BY m.e
SELECT id, id, upper(e), upper(key), 1 + 1 FROM m GROUP BY 1 ORDER BY index, 1
SELECT id, e FROM m GROUP BY e
WITH p AS (DELETE FROM m WHERE e = 'cte' RETURNING id) DELETE FROM c WHERE n IN (SELECT id FROM p)
BEGIN
INSERT INTO c (m) VALUES (-1)
SAVEPOINT a
SET CONSTRAINTS ALL IMMEDIATE
SELECT 1 AS one
ROLLBACK TO a
DELETE FROM c WHERE m < 0
SET CONSTRAINTS c_m IMMEDIATE
INSERT INTO c (m) VALUES (-1)
COMMIT
ALTER INDEX m_e RENAME TO m_lower
ALTER TABLE c RENAME CONSTRAINT c_m TO c_parent
INSERT INTO m (e) VALUES ('b')
INSERT INTO c (m) VALUES (-1)
SELECT * FROM none
DROP VIEW jv
DROP TABLE j, k, u, c, m
