-- Statements whose results must equal those of PostgreSQL. Each ends with a semicolon at the end of a line.

-- Decimals
CREATE TABLE n (id int PRIMARY KEY, m numeric(20,2), w numeric(30,18), p numeric, r real, f float8, big bigint);
INSERT INTO n (id, m) SELECT 3, 123456789012345678.91;
INSERT INTO n (id, w, p) VALUES (1, '1.123456789012345678'::numeric, 1.123456789012345678);
INSERT INTO n VALUES (2, 0.10, 1e-18, 1.5, 0.1, 0.1, 9223372036854775807), (4, -2.50, 0, 12, -0.0, '-0', 9223372036854775807);
SELECT * FROM n;
SELECT p * p * p * p AS a, p::text AS b, m / 3 AS c, p / 7 AS d, m * m AS e, w % 0.7 AS f FROM n WHERE id <> 1;
SELECT sum(big) AS a, avg(big) AS b, avg(id) AS c, avg(m) AS d, sum(p) AS e, avg(DISTINCT p) AS f FROM n;
SELECT id, avg(m) OVER (ORDER BY id ROWS 1 PRECEDING) AS a, sum(id) OVER (ORDER BY m RANGE 2.6 PRECEDING) AS b FROM n;
SELECT id, round(m) AS a, round(m, 1) AS b, round(m, -1) AS c, ceil(m) AS d, floor(m) AS e, round(p, id) AS f FROM n;
SELECT id FROM n WHERE r = 0.1;
SELECT id FROM n WHERE f = 0.1 OR -f = 0;
SELECT count(DISTINCT f * (id - 3) * 0) AS a FROM n;
SELECT f FROM n UNION SELECT 1e-20 UNION SELECT 0.1;
SELECT m FROM n UNION ALL SELECT 0.12345;
SELECT x FROM (VALUES (1), (2.5), (123456789012345678.91)) v (x), n WHERE id = 1;
SELECT x FROM (VALUES (1e-20::float8), (0.1)) v (x), n WHERE id = 1;
WITH RECURSIVE c (x) AS (SELECT 1.5 FROM n WHERE id = 1 UNION ALL SELECT x * 1.5 FROM c WHERE x < 3) SELECT x FROM c;
SELECT id, lag(m, 1, 0.123) OVER (ORDER BY id) AS a, r = ANY (SELECT 0.1) AS b, pow(1.05, 30) AS c FROM n;
SELECT 0.1 + 0.2 AS a, 1 / 3.0 AS b, 1e3 AS c, -9223372036854775808 AS d, 2 ^ 10 AS e, 7 / 2 AS f, -7 % 2 AS g;
SELECT round(2.5::float8) AS a, round(2.5) AS b, 2.5::int AS c, 2.5::float8::int AS d, 0.1::real::numeric AS e;
SELECT 1e15::float8::text AS a, 1e14::float8::text AS b, 0.00001::float8::text AS c, 1e6::real::text AS d;
SELECT mod(m, 0.3) AS a, sign(m)::int AS s, power(m, 3) AS b, abs(p) AS c, -p AS d, sqrt(f) AS e, power(f, 2) AS g FROM n WHERE id = 2;
UPDATE n SET p = p / 7 WHERE id = 2 RETURNING p;
UPDATE n SET m = m * 10;
SELECT f / 0 FROM n;
SELECT m / 0 FROM n;
SELECT f * 1e308 * 1e308 FROM n;
SELECT id + 2147483647 FROM n;
SELECT 1e39::float8::real;
SELECT '1e400'::float8;
SELECT sqrt(-1::float8);
SELECT ln(0::float8);
SELECT '1.5'::int;
SELECT 'x'::numeric;

-- A string takes the type of the other operand.
CREATE TABLE s (id int PRIMARY KEY, u uuid UNIQUE, b boolean, y bytea CHECK (y <> '\x00'), v varchar(3));
INSERT INTO s VALUES (1, 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', 't', '\x00ff', 'abc  '), (2, NULL, 'no', 'a\\b\001', '');
INSERT INTO s (id, y) VALUES (3, '\x00');
INSERT INTO s (id, v) VALUES (3, 'abcd');
SELECT id FROM s WHERE u IN ('A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11');
SELECT id FROM s WHERE u = ANY (ARRAY['A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'::uuid]);
SELECT id FROM (SELECT id, coalesce(u, u) AS x FROM s) q WHERE x = 'A0EEBC999C0B4EF8BB6D6BB9BD380A11';
SELECT id FROM s WHERE u::text = 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11';
SELECT id FROM s WHERE u = 'x';
CREATE TEMP VIEW upper_case AS SELECT id FROM s WHERE u IN ('A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11', NULL) AND b = 'yes';
SELECT * FROM upper_case;
SELECT id FROM s WHERE b = 't';
SELECT u, y FROM s UNION SELECT 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11', '\x00ff' ORDER BY 1;
SELECT * FROM (VALUES ('A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'::uuid, 'abc'::varchar(2)), (NULL, 'x')) v (a, b), s;
SELECT v SIMILAR TO 'a%' AS a, v SIMILAR TO 'b' AS b, v NOT SIMILAR TO '(a|x)_[c-d]' AS c FROM s;
CREATE TABLE copied AS SELECT u FROM s;
SELECT count(*) AS rows FROM copied WHERE u = 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11';
SELECT id FROM s WHERE id = '1.5';
SELECT id FROM s WHERE b = 1;
SELECT length(y) AS a, octet_length(y) AS b, y::text AS c, encode(y, 'hex') AS d, y || '\x01' AS e, md5(y) AS f FROM s;
SELECT 'abcdef'::varchar(3) AS a, 12345::varchar(2) AS b, true::text AS c, ' 7 '::int AS d, 'é€x'::varchar(2) AS e;
SELECT concat(b, id, 1.50, NULL) AS a, v || id AS b, b || v AS c FROM s;
SELECT substring('abcdef' FROM 0 FOR 3) AS a, left('abc', -1) AS b, lpad('a', 3, 'xy') AS c, position('c' IN 'abc') AS d;
DELETE FROM s WHERE y <> '\x00ff' RETURNING id;

-- Dates and times
SET TIME ZONE 'America/New_York';
CREATE TABLE m (id int PRIMARY KEY, d date, ts timestamp, z timestamptz);
INSERT INTO m VALUES (1, '2020-01-02', '2024-06-01 12:00', '2024-06-01 02:00:00+00'),
    (2, '9999-12-31', '9999-12-31 23:59:59.999999', '9999-12-31 23:59:59.999999+00'),
    (3, '2024-03-10', '2024-03-10 02:30', '2024-03-10 02:30'), (4, '2024-11-03', '2024-11-03 01:30', '2024-11-03 01:30'),
    (5, '0001-01-01', '1883-01-01 1:02 pm', '2024-07-01 12:00 Europe/Berlin');
SELECT * FROM m;
SELECT z::timestamp AS a, z::date AS b, ts::timestamptz AS c, z::text AS d, ts::text AS e, z::time AS f FROM m WHERE id <> 2;
SELECT z AT TIME ZONE 'UTC' AS a, ts AT TIME ZONE 'Asia/Tokyo' AS b, z AT TIME ZONE '+02' AS c FROM m;
SELECT id FROM m WHERE d > now();
SELECT id FROM m WHERE z > now() + interval '1000 years' AND ts > current_date AND ts > localtimestamp;
SELECT id FROM m WHERE z = '9999-12-31 23:59:59.999999+00';
SELECT id FROM m WHERE d = '2020-01-02 10:00';
SELECT z + interval '1 day' AS a, z - '24 hours'::interval AS b, d + 1 AS c, d - '2020-01-01' AS d FROM m WHERE id <> 2;
SELECT extract(second FROM timestamp '2024-01-01 01:02:03.5') AS a, extract(year FROM d) / 8 AS b, date_part('dow', z) AS c,
    extract(epoch FROM ts) AS d, extract(week FROM d) AS e, extract(timezone FROM z) AS f FROM m;
SELECT date_trunc('month', z) AS a, date_trunc('hour', z) AS b, date_trunc('year', ts) AS c, date_trunc('day', d) AS d FROM m WHERE id < 5;
SELECT '2024-01-01 10:00:00.5678'::timestamp(2) AS a, '20240229'::date AS b, 'epoch'::timestamptz AS c;
SELECT to_char(d, 'YYYY-MM-DD') AS a, to_char(z, 'Dy, DD Mon YYYY HH12:MI:SS.MS am OF') AS b,
    to_char(ts, 'FMDay FMDDth "of" Month IYYY-IW Q D DDD') AS c, to_char(ts, 'yyyy-mm-dd"T"hh24') AS d FROM m;
SELECT count(*) AS a FROM generate_series('2024-01-01'::timestamp, '2024-01-03'::timestamp, interval '1 day'), m;
SELECT id, count(*) OVER (ORDER BY ts RANGE interval '100 days' PRECEDING) AS a FROM m;
SELECT z FROM m WHERE id = 3 UNION SELECT ts FROM m WHERE id IN (3, 4);
SELECT to_timestamp(1700000000) AS a, date(z) AS b, timezone('UTC', '3000-07-01 12:00'::timestamptz) AS c FROM m;
CREATE INDEX ON m ((ts::timestamptz > '2020-01-01Z'));
SELECT '2023-02-29'::date;
SELECT '2023-01-01 25:00'::timestamp;
SELECT 'x'::timestamptz;
SELECT id FROM m WHERE d = 1;
SET TIME ZONE 'UTC';

-- Intervals
CREATE TABLE i (id int PRIMARY KEY, x interval);
INSERT INTO i VALUES (1, '1 day'), (2, '24 hours'), (3, '1 month'), (4, '40 days'), (5, '-1 mon 35 days'), (6, NULL),
    (7, '1.5 years 2.5 weeks 1:02:03.5 ago'), (8, 'P1Y2M3DT4H5M6S'), (9, '1-2'), (10, '3 04:05');
SELECT id, x, x::text AS text, extract(epoch FROM x) AS seconds FROM i ORDER BY x, id;
SELECT id FROM i WHERE x = '1 day' OR x BETWEEN '31 days' AND '1000 hours';
SELECT min(x) AS a, max(x) AS b, count(DISTINCT x) AS c, sum(x) AS d, avg(x) AS e FROM i WHERE id BETWEEN 2 AND 5;
SELECT x, count(*) AS rows FROM i WHERE id > 2 GROUP BY x ORDER BY x DESC LIMIT 4;
SELECT count(*) AS rows FROM (SELECT x FROM i UNION SELECT interval '720 hours') q;
SELECT count(*) AS rows FROM (SELECT x FROM i INTERSECT SELECT interval '720 hours') q;
SELECT id, rank() OVER (ORDER BY x) AS a, count(*) OVER (PARTITION BY x) AS b, max(x) OVER () AS c FROM i;
SELECT DISTINCT ON (x) id FROM i ORDER BY x, id;
SELECT count(*) AS rows FROM i a JOIN i b USING (x);
CREATE UNIQUE INDEX ON i (x);
CREATE TABLE keyed (x interval PRIMARY KEY, n int);
CREATE TABLE child (x interval REFERENCES keyed);
INSERT INTO keyed VALUES ('24 hours', 1);
INSERT INTO keyed VALUES ('1 day', 2);
INSERT INTO keyed VALUES ('1 day', 3) ON CONFLICT (x) DO UPDATE SET n = excluded.n RETURNING *;
INSERT INTO child VALUES ('1440 minutes');
DELETE FROM keyed WHERE x = '1 day';
SELECT 'x'::interval;

-- Rows
CREATE TABLE r (id int PRIMARY KEY, a int, s text);
INSERT INTO r VALUES (1, NULL, 'x'), (2, 2, NULL), (3, 1, 'x'), (4, 3, NULL), (5, NULL, NULL);
SELECT id, (a, s) < (2, 'b') AS a, (a, s) IN ((1, 'x'), (2, 'y')) AS b, (a, s) IS NULL AS c, (a, s) IS NOT NULL AS d FROM r;
SELECT id FROM r WHERE ROW(a, s) BETWEEN (-1, 'a') AND (2, 'z');
SELECT count(*) AS rows FROM r x JOIN r y ON (x.a, x.s) = (y.a, y.s);
DELETE FROM r WHERE (a, s) < (2, 'b') RETURNING id;

-- The defaults of transactions
SET default_transaction_read_only = on;
INSERT INTO r VALUES (6);
BEGIN;
DELETE FROM r;
ROLLBACK;
BEGIN READ WRITE;
INSERT INTO r VALUES (6);
COMMIT;
SET default_transaction_read_only = off;
INSERT INTO r VALUES (7);
SET default_transaction_isolation = 'repeatable read';
BEGIN;
SHOW transaction_isolation;
COMMIT;
SET default_transaction_isolation = 'sometimes';
SET default_transaction_isolation = serializable;
-- Names, sets of rows, replacements and the time of a transaction.
CREATE TABLE cased (id int PRIMARY KEY, "A" int, a int, at timestamptz, word text);
INSERT INTO cased VALUES (1, 1, 2, '2024-03-09 12:00Z', 'price'), (2, 2, 1, NULL, 'a');
SELECT id FROM cased WHERE A = 1;
UPDATE cased SET "A" = 5 WHERE A + 0 = 1 RETURNING id;
CREATE TABLE "Cased" (id int);
SELECT count(*) FROM Cased;
SELECT -a AS a FROM cased ORDER BY -a;
SELECT word, sum(a) AS a FROM cased GROUP BY word ORDER BY sum(a);
SELECT DISTINCT a + 1 FROM cased ORDER BY a + 1;
SELECT id, generate_series(1, a) FROM cased;
SELECT count(*) FROM (SELECT generate_series(1, 3)) series;
SELECT regexp_replace(word, '(r)', 'US$10 \1\&\\1'), regexp_replace(word, '^(p).*$', '$1') FROM cased;
SET TIME ZONE 'America/New_York';
SELECT date_bin('1 day', at, '2024-01-01') FROM cased;
SET TIME ZONE 'UTC';
BEGIN;
INSERT INTO cased (id, at) VALUES (3, now());
SELECT at = now(), at = current_timestamp FROM cased WHERE id + 0 = 3;
COMMIT;
SELECT string_agg(id::text, '' ORDER BY id) || '1', length(string_agg(word, ',')), '1'::jsonb FROM cased;
SELECT string_agg(DISTINCT word, ',' ORDER BY word), '1'::jsonb FROM cased;
BEGIN;
CREATE TABLE clock (id int PRIMARY KEY, z timestamptz, ts timestamp, t time, d date, short timestamptz);
INSERT INTO clock VALUES (1, now(), localtimestamp, localtime, current_date, current_timestamp(2));
CREATE TEMP VIEW present AS SELECT id FROM clock WHERE z = now();
SELECT z = transaction_timestamp(), ts = localtimestamp, t = localtime, t = current_time::time, d = current_date,
    short = current_timestamp(2), age(d) FROM clock WHERE id + 0 = 1;
SELECT t = current_time::time AS a FROM clock;
SELECT * FROM present;
UPDATE clock SET id = 2 WHERE ts = localtimestamp AND t = localtime;
COMMIT;

-- The precision of times, and the text of times and floats
CREATE TABLE p (id int PRIMARY KEY, ts timestamp(0) UNIQUE, z timestamp(2) with time zone, t time(1), i interval(1));
INSERT INTO p VALUES (1, '2024-01-01 10:00:00.5', '2024-01-01 10:00:00.125', '10:00:00.25', '-1.25 s'),
    (2, '1999-01-01 10:00:00.5', '1969-01-01 10:00:00.125', '10:00:00.04', '1 day 0.06 s');
INSERT INTO p (id, ts) VALUES (3, timestamp '2024-01-01 10:00:01.2');
UPDATE p SET z = z + interval '0.006 s' WHERE id = 1 RETURNING *;
SELECT *, z::timestamp(1) AS a, t::time(0) AS b, i::interval(0) AS c FROM p;
SELECT id FROM p WHERE ts = '2024-01-01 10:00:01.2';
SELECT id FROM p WHERE ts > '2024-01-01 10:00:00.7';
ALTER TABLE p ALTER z TYPE timestamptz(0);
SELECT z FROM p;
SELECT data_type FROM information_schema.columns WHERE table_name = 'p';
SELECT 1e23::float8 AS a, -63050394783186944::float8 AS b, 1.7976931348623157e308::float8 AS c, 9e9::real AS d;
SELECT (g * 7919::bigint * 1000003 * 104729)::float8 AS a, (g * 1000003::bigint)::real AS b FROM generate_series(1, 2000) g;
SELECT 10::float8 AS a, 1e20::float8 AS b, 1e-5::float8 AS c, 1234567::real AS d, 0.1::float(10)::float8 AS e;

-- char(n)
CREATE TABLE c (id int PRIMARY KEY, c char(4) UNIQUE, w character(6), one char, v varchar(6), s text);
INSERT INTO c VALUES (1, 'a', 'a  ', 'x', 'a ', 'a '), (2, 'é b    ', 'b', '', 'b', 'é b'), (3, NULL, '', NULL, '', '');
INSERT INTO c (id, c) VALUES (4, 'a ');
INSERT INTO c (id, c) VALUES (4, 'abcde');
SELECT *, length(c), octet_length(c), c::text AS a, c || '|' AS b, lower(c), concat(c, '|'), c::char(2) AS d FROM c;
SELECT c = w AS a, c = v AS b, c = s AS d, c = 'a  ' AS e, c < 'a       b' AS f, c IN ('a ', 'b') AS g FROM c;
SELECT c LIKE 'a' AS a, c LIKE 'a %' AS b, c ~ ' $' AS d, to_json(c)::text AS e, substr(c, 1, 3) AS f, trim(c) AS g FROM c;
SELECT * FROM c WHERE c = 'a      ';
SELECT * FROM c WHERE c = 'a '::text;
SELECT v IN (SELECT c FROM c) AS a, c IN (SELECT v FROM c) AS b, s IN (SELECT c FROM c) AS d FROM c;
SELECT min(c), max(w), string_agg(c, '|' ORDER BY id), array_agg(c ORDER BY id)::text[] IS NULL FROM c;
SELECT coalesce(c, c) AS a, nullif(c, 'a ') AS b, CASE WHEN id = 1 THEN c END AS d, lag(c) OVER (ORDER BY id) AS e FROM c;
SELECT count(DISTINCT CASE WHEN id = 1 THEN c ELSE 'a ' END), count(*) FILTER (WHERE coalesce(c, 'a') = 'a  ') AS n FROM c;
SELECT c, count(*) FROM c GROUP BY c UNION SELECT c, 1 FROM c;
SELECT x.id, y.id FROM c x JOIN c y ON x.c = y.w WHERE 'a ' IN (SELECT c FROM c);
SELECT 'abcdef'::char(3) AS a, 'a'::char(3) AS b, 12::char AS d, ' 7'::char(4)::int AS e;
UPDATE c SET s = c, v = c WHERE c = 'a ' RETURNING *;
CREATE TABLE padded AS SELECT c FROM c;
SELECT * FROM padded;
SELECT data_type, character_maximum_length FROM information_schema.columns WHERE table_name = 'c';

-- An invalid constant is an error even if no row matches.
UPDATE c SET id = 'x' WHERE id = 99;
UPDATE c SET id = 'x' WHERE id + 0 = 99;
UPDATE c SET id = 3000000000 WHERE false;
UPDATE c SET v = 'abcdefg' WHERE id = 99;
UPDATE c SET id = id + 'x'::int WHERE id = 99;
UPDATE p SET ts = 'x' WHERE id = 99;
DELETE FROM p WHERE id = 99 AND t = 'x';
DELETE FROM p WHERE id = 99 AND i = 'x';
DELETE FROM p WHERE id = NULL AND t = 'x';
DELETE FROM p WHERE id = 99 AND ts > 'x'::timestamp;
INSERT INTO c (id) VALUES (99) ON CONFLICT (id) DO UPDATE SET id = 'x';

-- Subqueries with several columns, and arrays without a type
CREATE TABLE pairs (id int PRIMARY KEY, a int, b text);
INSERT INTO pairs VALUES (1, 1, 'x'), (2, 1, NULL), (3, NULL, 'x'), (4, 2, 'y'), (5, NULL, NULL), (6, 3, 'z');
SELECT id FROM pairs WHERE (a, b) IN (SELECT a, b FROM pairs WHERE id < 5);
SELECT id FROM pairs WHERE (a, b) NOT IN (SELECT a, b FROM pairs WHERE id < 3);
SELECT id FROM pairs WHERE NOT ((a, b) IN (SELECT a, b FROM pairs WHERE id = 1)) OR (id, a) = ANY (SELECT 2, 1);
SELECT id, (a, b) IN (SELECT a, b FROM pairs WHERE id IN (2, 4)) AS x, ROW(a, b) <> ALL (SELECT a, b FROM pairs WHERE false) AS y FROM pairs;
SELECT id FROM pairs x WHERE (a, id) IN (SELECT a, max(id) FROM pairs WHERE id <= x.id + 1 GROUP BY a);
SELECT id, (id, a) > (SELECT 2, 2) AS b FROM pairs;
SELECT id, a = ANY('{1,3}') AS b, a <> ALL('{1,NULL}') AS c, id < ANY('{2,10}') AS d, a > ALL('{}') AS e FROM pairs;
SELECT id FROM pairs WHERE id = ANY('{1,x}');
SELECT id, id BETWEEN SYMMETRIC 4 AND a AS b, id NOT BETWEEN SYMMETRIC 2 AND 3 AS c FROM pairs;
UPDATE pairs x SET (a, b) = (SELECT id, b || '!' FROM pairs WHERE id = x.id + 3) WHERE id = ANY('{1,4}') RETURNING *;
UPDATE pairs SET (a, b) = (SELECT a, b FROM pairs ORDER BY id DESC LIMIT 1) WHERE id = 2 RETURNING *;
UPDATE pairs SET (a, b) = (SELECT a, b FROM pairs);
UPDATE pairs SET (a, b) = ROW(7, DEFAULT), (id) = ROW(30) WHERE id = 3 AND b = ANY('{x}') RETURNING *;
DELETE FROM pairs WHERE (a, b) IN (SELECT 3, 'z') RETURNING id;

-- Functions
SELECT sign(m), sign(f), sign(id - 2), sign(w), div(m, 0.3), div(big, 7), div(-7, '2') FROM n;
SELECT div(m, 0) FROM n;
SELECT age(ts, timestamp '2024-01-31 13:00'), age(timestamp '2024-03-31', ts), age(z, d), age(d, '2020-02-29') FROM m WHERE id < 5;
SELECT substring(word FROM 'r.'), substring(word FROM '^(.)r'), substring(word FROM '2'), substring(word FROM 2) FROM cased;
SELECT substring(word FROM '(x)|(r)'), substring(word FROM '(r)|(a)'), substring(word FROM '(?:r)(?:i)'), substring('a' FROM word) FROM cased;
SELECT nth_value(id, 2) OVER (ORDER BY id) FROM cased;
SELECT nth_value(id, 0) OVER (ORDER BY id) FROM cased;
SELECT g, g / 2.0 AS half FROM generate_series(1, 2) g;
SELECT generate_series FROM generate_series(3, 1, -1);
SELECT g FROM generate_series(1, NULL) g;
SELECT id, g FROM cased, generate_series(1, a) g;
SELECT g FROM generate_series(1, (SELECT max(id) FROM cased)) g;
SET TIME ZONE 'America/New_York';
SELECT * FROM generate_series('2024-03-09'::timestamptz, '2024-03-12', '1 day');
SELECT day, day::date FROM generate_series(date '2024-01-31', date '2024-04-30', '1 month') day;
SELECT id, generate_series(at, at + '1 day', '12 hours') FROM cased WHERE id < 3;
SELECT count(*) FROM generate_series(localtimestamp - interval '1 hour', localtimestamp, '1 minute');
SET TIME ZONE 'UTC';
-- A qualifier that names a table of an enclosing query wins over a column of the subquery.
CREATE TABLE team (id int PRIMARY KEY, name text, code char(4), info json);
CREATE TABLE player (id int PRIMARY KEY, team text, t int, p jsonb);
CREATE TABLE blank (a int, b text);
INSERT INTO team VALUES (1, 'a', 'x', '{"b": 2}'), (2, 'b', NULL, NULL), (3, 'c', 'z', '[]');
INSERT INTO player VALUES (1, 'a', 1, '{"id": 7}'), (2, 'a', 1, NULL), (3, 'c', 3, NULL);
INSERT INTO blank VALUES (NULL, NULL);
SELECT id, (SELECT count(*) FROM player WHERE player.team = team.name) FROM team;
SELECT id FROM team t WHERE EXISTS (SELECT 1 FROM player WHERE player.t = t.id);
SELECT id FROM team p WHERE id IN (SELECT t FROM player WHERE t = p.id);
SELECT id FROM team ORDER BY (SELECT count(*) FROM player WHERE team = team.name), id;
SELECT id FROM team WHERE EXISTS (SELECT 1 FROM player WHERE EXISTS (SELECT 1 FROM blank WHERE team.id = t));
SELECT id, c FROM team, LATERAL (SELECT count(*) c FROM player WHERE player.team = team.name) x;
SELECT t.id, x.id FROM team t LEFT JOIN LATERAL (SELECT * FROM player WHERE player.t = t.id LIMIT 5) x ON true;
DELETE FROM team WHERE NOT EXISTS (SELECT 1 FROM player WHERE player.team = team.nme);
UPDATE team SET name = name || (SELECT count(*) FROM player WHERE t = team.id) WHERE id = 2 RETURNING *;
-- The whole row of a table is null where an outer join finds none.
SELECT team.id, count(o.*), count(o), count(DISTINCT o.*), count(team.*) FROM team LEFT JOIN player o ON o.t = team.id GROUP BY 1;
SELECT team.id, count(p.*) OVER (PARTITION BY team.id), count(p) OVER () FROM player p RIGHT JOIN team ON p.t = team.id;
SELECT team.id FROM team LEFT JOIN player ON t = team.id GROUP BY 1 ORDER BY count(player.*), 1;
SELECT team.id, to_jsonb(x), row_to_json(x.*) FROM team LEFT JOIN player x ON x.t = team.id;
SELECT team.id, jsonb_agg(x ORDER BY x.id), jsonb_agg(x.* ORDER BY x.id) FROM team LEFT JOIN player x ON x.t = team.id GROUP BY 1;
SELECT *, to_json(blank) FROM team LEFT JOIN blank ON id = 1;
SELECT to_json(team), to_json(blank), blank.* FROM team FULL JOIN blank ON id = a;
SELECT id, to_json(x) FROM team LEFT JOIN LATERAL (SELECT NULL::int AS n FROM player WHERE t = team.id) x ON true;
SELECT id, to_json(x) FROM team LEFT JOIN LATERAL (SELECT max(t) AS n FROM player WHERE t = team.id) x ON id < 3;
-- A correlated subquery keeps its type.
SELECT (SELECT code FROM team x WHERE x.id = team.id), json_build_array((SELECT info FROM team x WHERE x.id = team.id)) FROM team;
SELECT json_build_array((SELECT to_json(o) FROM (SELECT name FROM team x WHERE x.id = player.t) o)) FROM player;
SELECT json_build_array(x.ids) FROM team t LEFT JOIN LATERAL (SELECT json_agg(id ORDER BY id) ids FROM player WHERE t = t.id) x ON true;
UPDATE player SET p = jsonb_build_object('x', (SELECT row_to_json(o) FROM (SELECT name FROM team WHERE team.id = t) o)) RETURNING p;
-- The shared columns of a join come first.
SELECT * FROM (SELECT name, id FROM team) z JOIN player USING (id);
SELECT * FROM (SELECT name, id AS t FROM team) z LEFT JOIN player a USING (t) ORDER BY 1, 3;
SELECT * FROM (SELECT name, id AS t FROM team) a LEFT JOIN player z USING (t) WHERE t > 1;
SELECT * FROM team LEFT JOIN player USING (id) WHERE player.t IS NOT NULL AND id > 0 ORDER BY team.id;
SELECT * FROM (SELECT name, id AS t FROM team) z LEFT JOIN player a USING (t) WHERE a.t IS NULL ORDER BY t;
SELECT * FROM player NATURAL JOIN (SELECT name AS team, code FROM team) z;
SELECT * FROM blank, player a JOIN player b USING (t, id) JOIN (SELECT 1 AS one, 1 AS t) c USING (t);
SELECT * FROM team JOIN player USING (id) JOIN (SELECT 5 AS five, 1 AS t) c USING (t);
SELECT t, team, count(*) FROM player GROUP BY ROLLUP (1, 2);
SELECT t + 1, count(*) FROM player GROUP BY GROUPING SETS ((1), ());
DELETE FROM team WHERE NOT EXISTS (SELECT 1 FROM player WHERE player.team = team.name) RETURNING id;
DROP TABLE team, player, blank;
-- The actions of ALTER TABLE run in phases, and all new types in one rewrite.
CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree, a int, b int);
INSERT INTO tree VALUES (1, NULL, 1, 2), (2, 1, 3, 4);
ALTER TABLE tree ALTER a TYPE bigint USING b, ALTER b TYPE bigint USING a;
ALTER TABLE tree ALTER id TYPE bigint USING id + 10, ALTER up TYPE bigint USING up + 10;
ALTER TABLE tree ALTER id TYPE int USING id + 10, ALTER a TYPE int;
ALTER TABLE tree ALTER a TYPE int, ALTER a TYPE text;
SELECT * FROM tree;
ALTER TABLE tree DROP b, ALTER a TYPE int USING a * 10 + b;
ALTER TABLE tree ADD b int DEFAULT 0, DROP COLUMN IF EXISTS b, ADD CONSTRAINT x CHECK (id > 0), DROP CONSTRAINT IF EXISTS x;
ALTER TABLE tree ALTER a SET DEFAULT 'none', ALTER a TYPE text;
INSERT INTO tree (id) VALUES (0);
INSERT INTO tree (id) VALUES (1);
SELECT * FROM tree;
DROP TABLE tree;
-- A definition fixes its timestamptz literals in the time zone of its session.
SET TIME ZONE 'Asia/Tokyo';
CREATE TABLE fixed (id int, a timestamptz DEFAULT '2020-01-01 00:00' CHECK (a >= '2020-01-01'), b timestamp DEFAULT '2020-01-01',
    c text DEFAULT '2020-01-01', d timestamptz DEFAULT timestamptz '2020-06-01' + interval '1 hour', e timestamptz,
    g date DEFAULT '2020-01-01', CHECK (a IN ('2020-01-01', '2019-01-01')));
ALTER TABLE fixed ALTER e SET DEFAULT '2020-02-02'::timestamptz;
SET TIME ZONE 'America/New_York';
INSERT INTO fixed (id) VALUES (1) RETURNING *;
INSERT INTO fixed (a) VALUES ('2019-12-31 14:59+00');
SET TIME ZONE 'UTC';
DROP TABLE fixed;
-- A sequence keeps its name.
CREATE TABLE counted (id serial, n int);
ALTER TABLE counted RENAME TO former;
ALTER TABLE former RENAME id TO number;
CREATE TABLE counted (id serial, n int);
SELECT pg_get_serial_sequence('former', 'number') AS a, pg_get_serial_sequence('counted', 'id') AS b;
SELECT setval('counted_id_seq', 50);
INSERT INTO former (n) VALUES (1) RETURNING *;
INSERT INTO counted (n) VALUES (1) RETURNING *;
ALTER SEQUENCE counted_id_seq RENAME TO counted_id_seq1;
ALTER SEQUENCE counted_id_seq RENAME TO former_number_seq;
SELECT nextval('former_number_seq');
CREATE TABLE stepped (id int GENERATED ALWAYS AS IDENTITY (START WITH 10 INCREMENT BY 5), n int);
INSERT INTO stepped (n) VALUES (1), (2) RETURNING *;
DROP TABLE former, counted, stepped;
SELECT * FROM current_schema();
-- The scale of each numeric
CREATE TABLE price (id int PRIMARY KEY, p numeric, n numeric(8,2), g int);
CREATE INDEX ON price (p);
INSERT INTO price VALUES (1, 19.90, 1.5, 1), (2, '0.500', 0.5, 1), (3, 7, 7, 2), (4, -0.10, NULL, 2), (5, NULL, 19.9, 3),
    (6, 18446744073709551615, 0, 4), (7, 1e-22, -1, 4), (8, 0.00, 3, NULL);
SELECT *, p::text AS a, -p AS b, +p AS c, abs(p) AS d, p + n AS e, p * 1.0 AS f, p % 3 AS h, 'x' || p AS i FROM price;
SELECT id, p / 3 AS a, round(p, 3) AS b, round(p, g) AS c, trunc(p) AS d, ceil(p) AS e, concat(p, '|') AS f FROM price;
SELECT id, power(p, 2) AS a, p::float8 AS b, p::int AS c, p::numeric(6,1) AS d, n::numeric AS e FROM price WHERE id < 6;
SELECT id, coalesce(n, 0) AS a, coalesce(p, n) AS b, nullif(p, 0.5) AS c, nullif(n, 0.500) AS d, greatest(p, n) AS e,
    least(n, p) AS f, CASE WHEN g = 1 THEN n ELSE 1.125 END AS h FROM price;
SELECT g, sum(p), avg(p), min(p), max(p), count(p), sum(p) FILTER (WHERE id > 1) AS a FROM price WHERE g < 4 GROUP BY g;
SELECT sum(p), coalesce(sum(n), 0) AS a, max(p) FROM price WHERE id > 100;
SELECT g, sum(p) FROM price GROUP BY g HAVING sum(p) > 7 ORDER BY sum(p) DESC;
SELECT id, sum(p) OVER (ORDER BY id) AS a, lag(p, 1, 0) OVER (ORDER BY id) AS b, rank() OVER (ORDER BY p) AS c,
    max(p) OVER (ORDER BY id ROWS 1 PRECEDING) AS d, sum(p) OVER (ORDER BY id ROWS 1 PRECEDING) AS e,
    count(*) OVER (ORDER BY p RANGE 0.5 PRECEDING) AS f, first_value(p) OVER (PARTITION BY g ORDER BY id) AS h FROM price;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY p) AS a, sum(atan(p)) AS b FROM price WHERE id = 2;
SELECT p, g, count(*), grouping(p) AS a FROM price GROUP BY ROLLUP (g, p);
SELECT p FROM price ORDER BY p DESC LIMIT 3;
SELECT DISTINCT p FROM price ORDER BY p;
SELECT DISTINCT ON (g) g, p FROM price ORDER BY g, p;
SELECT id FROM price WHERE p = 19.9 OR p IN (0.5, 7.0) OR p BETWEEN -1 AND -0.1;
SELECT id, p FROM price WHERE p = 19.9000;
SELECT id FROM price WHERE p >= 0.5 AND p <= 7.00;
SELECT id, p = ANY ('{0.5,7}'::numeric[]) AS a, p > ALL (ARRAY[0.50, 1]) AS b FROM price WHERE id < 6;
SELECT a.id AS x, b.id AS y, a.p FROM price a JOIN price b ON a.p = b.n;
SELECT p, a.id FROM price a JOIN (SELECT n AS p FROM price) b USING (p);
SELECT id, (SELECT max(p) FROM price b WHERE b.p < a.p) AS x, p IN (SELECT n FROM price) AS y FROM price a;
SELECT p FROM price UNION ALL SELECT n FROM price UNION ALL SELECT 3;
SELECT p FROM price INTERSECT SELECT n FROM price;
SELECT p FROM price EXCEPT SELECT n FROM price;
SELECT * FROM (VALUES (1.5), (2.250), (3), (NULL)) v (x);
WITH RECURSIVE r (i, x) AS (SELECT 1, 1.0 UNION ALL SELECT i + 1, x * 1.10 FROM r WHERE i < 4) SELECT * FROM r;
WITH RECURSIVE r (i, x) AS (SELECT 1, 1.0 UNION ALL SELECT i + 1, n::numeric FROM r JOIN price ON id = i) SELECT * FROM r;
WITH RECURSIVE r (x) AS (SELECT 1.5 UNION SELECT x * 1.0 FROM r) SELECT * FROM r;
WITH RECURSIVE r (i, x) AS (SELECT 1, 0.50 UNION SELECT i + 1, x + n FROM r JOIN price ON id = i) SELECT * FROM r;
SELECT to_jsonb(p) AS a, jsonb_build_object('p', p) AS b, row_to_json(price) AS c, (to_jsonb(p))::numeric AS d FROM price;
SELECT json_agg(p ORDER BY id) AS a, array_agg(p ORDER BY id)::text[] AS b, array_to_string(array_agg(p ORDER BY id), ' ') AS c,
    string_agg(p::text, ' ' ORDER BY p) AS d, array_agg(p ORDER BY id) AS e FROM price;
SELECT ARRAY[p, n, 1] AS a, (ARRAY[p, n])[1] AS b, ARRAY[1.5, 2.25]::float8[] AS c FROM price;
SELECT x FROM unnest(ARRAY[1.50, 2]) u (x);
CREATE TABLE copied AS SELECT id, p, n / 2 AS half FROM price;
SELECT * FROM copied;
UPDATE price SET p = p + 0.000, n = p WHERE id < 3 RETURNING *;
INSERT INTO price (id, p) VALUES (10, 2.5), (11, 2.50), (12, 2.500);
SELECT count(DISTINCT p) AS a, sum(DISTINCT p) = 2.5 AS b, cardinality(array_agg(DISTINCT p)) AS c FROM price WHERE id > 9;
SELECT count(*) FROM price WHERE id > 9 GROUP BY p;
SELECT id, rank() OVER (ORDER BY p) AS a, count(*) OVER (PARTITION BY p) AS b FROM price WHERE id > 9 ORDER BY p, id DESC;
ALTER TABLE price ALTER n TYPE numeric;
SELECT id, n FROM price;
CREATE TABLE rate (r numeric PRIMARY KEY, note text);
CREATE TABLE charge (id int PRIMARY KEY, r numeric REFERENCES rate ON UPDATE RESTRICT CHECK (r >= 0), twice numeric GENERATED ALWAYS AS (r * 2) STORED);
INSERT INTO rate VALUES (1.50, 'a');
INSERT INTO rate VALUES (1.5, 'b');
INSERT INTO rate VALUES (1.500, 'c') ON CONFLICT (r) DO UPDATE SET note = excluded.note RETURNING *;
INSERT INTO charge (id, r) VALUES (1, 1.5000) RETURNING *;
UPDATE rate SET note = 'd' WHERE r = 1.5 RETURNING *;
DELETE FROM rate WHERE r = '1.500';
-- The length of each character value
CREATE TABLE code (id int PRIMARY KEY, a char(4), b char(2), v varchar(5), s text);
INSERT INTO code VALUES (1, 'x', 'x', 'x ', 'x '), (2, NULL, 'y', 'v', 's'), (3, 'abc', NULL, NULL, NULL), (4, NULL, NULL, 'x', '');
SELECT id, coalesce(a, b) AS c, coalesce(a, 'n/a ') AS d, coalesce(a, v) AS e, coalesce(a, s) AS f, coalesce(v, a) AS g,
    CASE WHEN id < 3 THEN b ELSE 'long' END AS h, greatest(a, b) AS i, nullif(coalesce(a, b), 'y') AS j FROM code;
SELECT c, c || '|' AS d, length(c), octet_length(c), upper(c), trim(c) AS e, c LIKE 'x_%' AS f, c = 'x' AS g, concat(c, '|'),
    substring(c FROM 1 FOR 3) AS h, position('x' IN c) AS i, c::text AS j, c IN (SELECT b FROM code) AS k, to_json(c) AS l
    FROM (SELECT coalesce(a, b) AS c FROM code) q;
SELECT id, a = coalesce(v, 'x  ') AS x, a = greatest(v, a) AS y FROM code;
SELECT (SELECT max(i) FROM generate_series(1, 3) s (i)) AS a, (SELECT max(i) FROM generate_series(1, 4) s (i)) AS b;
SELECT a FROM code UNION ALL SELECT b FROM code UNION ALL SELECT 'z ';
SELECT count(*) FROM (SELECT a FROM code UNION SELECT b FROM code) q;
SELECT max(coalesce(a, b)), string_agg(coalesce(a, b), '|' ORDER BY id), array_agg(a ORDER BY id) FROM code;
SELECT ARRAY[a] AS x, ARRAY[a, b] AS y, b = ANY (SELECT unnest(ARRAY[a]) FROM code) AS z FROM code;
UPDATE code SET v = coalesce(a, b), s = coalesce(a, b), b = coalesce(b, 'q') RETURNING *;
-- WITH queries, arrays and derived tables
CREATE TABLE job (id int PRIMARY KEY, d numeric(10,2), p numeric, c char(3), v varchar);
INSERT INTO job SELECT i, i * 0.5, i * 0.5, 'a', 'a ' FROM generate_series(1, 40) s (i);
CREATE TABLE done (id int PRIMARY KEY);
WITH pick AS (SELECT id FROM job WHERE id > 10 ORDER BY random() LIMIT 10), gone AS (DELETE FROM job WHERE id IN (SELECT id FROM pick))
    INSERT INTO done SELECT id FROM pick;
SELECT count(*) FROM (SELECT id FROM job UNION SELECT id FROM done) q;
DELETE FROM job WHERE id > 4;
WITH s AS MATERIALIZED (SELECT gen_random_uuid() AS u) SELECT count(DISTINCT (SELECT u FROM s WHERE job.id > 0)) FROM job;
WITH s AS (SELECT id, random() AS r FROM job) SELECT count(*) FROM s a JOIN s b ON a.r = b.r;
WITH RECURSIVE s AS (SELECT random() AS x), r (i, x) AS (SELECT 1, x FROM s UNION ALL SELECT i + 1, s.x FROM r, s WHERE i < 4)
    SELECT count(DISTINCT x) FROM r;
SELECT count(*) FILTER (WHERE r >= 0.5) FROM (SELECT random() AS r FROM generate_series(1, 200) s (i) WHERE i > 1) q WHERE r < 0.5;
WITH job AS NOT MATERIALIZED (SELECT 1 AS id) SELECT job.id, (SELECT count(*) FROM public.job) AS n FROM job;
WITH job AS (SELECT 1 AS id) DELETE FROM done WHERE NOT EXISTS (SELECT 1 FROM public.job WHERE id = 2);
WITH job AS (SELECT id FROM public.job WHERE id = 1) UPDATE job SET d = d WHERE id IN (SELECT id FROM job) RETURNING id;
WITH a AS (SELECT 1 AS n) SELECT * FROM a, (WITH a AS (SELECT n + 1 AS m FROM a) SELECT * FROM a) b;
SELECT id, (row_number() OVER (ORDER BY id) - 1) / 2 AS a, (cardinality(ARRAY[id, 1, 2]) - 0) / 2 AS b FROM job;
SELECT DISTINCT id, count(*) OVER (PARTITION BY id) FROM job LIMIT 30;
SELECT 'n' || id + 1000 AS a, 'x' || d * p AS b, id | 4 & 1 AS c, c = v AS d, c = 'a  '::varchar AS e, c = 'a '::text AS f FROM job;
SELECT u, v FROM job, unnest(ARRAY[id, id + 10]) x (u), unnest(ARRAY[d, p]) v;
SELECT ARRAY[0.123456789012345, 1.50]::numeric[] AS a, ARRAY[1.25]::numeric(3,1)[] AS b, ARRAY['abcd', 'a']::character(3)[] AS c,
    ('{a,' || 'b}')::text[] AS d, ARRAY[]::numeric[] AS e, ARRAY[1, 2]::text[] AS f, NULL::int[] AS g;
SELECT c = ANY ((SELECT array_agg(c) FROM job)::text[]) AS a, 1.5 = ANY ((SELECT array_agg(p) FROM job)::numeric[]) AS b,
    d <> ALL (ARRAY[0.500, 1]::numeric(5,3)[]) AS e, id = ANY (ARRAY[1.0, 2.5]::numeric[]) AS f FROM job;
SELECT count(DISTINCT (x, 1)) AS a, count(DISTINCT ARRAY[x]) AS b FROM (VALUES (1.5), (1.50)) v (x);
SELECT count(*) FROM (VALUES (1.5), (1.50)) v (x) GROUP BY ARRAY[x];
CREATE TABLE derived AS SELECT id, d, d + 1 AS e, 0::numeric AS f, p::numeric(5,1) AS g, round(p, 1) AS h, 0.5 AS i, max(d) OVER () AS j FROM job;
UPDATE derived SET d = 1.005, e = 1.005, f = 11.49, g = 1.25, h = 1.25, i = 12.345, j = 1.005 RETURNING *;
SELECT d FROM job UNION SELECT d FROM derived UNION ALL SELECT d + 1 FROM job;
SELECT id, d FROM job UNION ALL SELECT 0, 0;
CREATE TABLE tariff (r numeric REFERENCES rate ON UPDATE CASCADE);
INSERT INTO rate VALUES (2.5, 'e');
INSERT INTO tariff VALUES (2.5);
UPDATE rate SET r = 2.500 WHERE r = 2.5;
SELECT * FROM tariff;
SELECT id FROM job WHERE c <> ALL ($1::char(3)[]) -- with {a,b};
SELECT id FROM job WHERE c = ANY ($1::char(3)[]) AND d = ANY ($2) AND p = ANY ($3::numeric[]) -- with {a,b} and {0.5,1} and {0.50,1.0};
SELECT id FROM job WHERE d = ANY ($1) OR c = $2::text -- with {} and a  x;
INSERT INTO rate SELECT unnest($1::numeric[]), 'f' RETURNING r -- with {3.5,0.125,7};
SELECT * FROM unnest($1::numeric[], $2::char(2)[]) u (x, y) -- with {3.5,NULL,0.125} and {a,bcd};
SELECT c = ANY (ARRAY['a ']) AS a, c <> ALL (ARRAY['a ', 'b']) AS b, c = ANY ('{"a "}') AS c, c = ANY (ARRAY['a ']::text[]) AS d,
    c = ANY (ARRAY[c, 'a ']) AS e, v = ANY (ARRAY['a ', NULL]) AS f, c >= ALL (ARRAY['a ']) AS g, c IN ('a ', 'b') AS h FROM job;
DELETE FROM job WHERE c = ANY (ARRAY['a ', 'b']);
DELETE FROM job WHERE c = ANY ($1::text[]) -- with {"a ",NULL};
SELECT id FROM job WHERE c = ANY ($1) AND v = ANY ($2::text[]) -- with {"a ",b} and {"a ",b};
SELECT id FROM job WHERE c = ANY (ARRAY[$1, 'a  ']) OR c = $2::text -- with a  and a ;
SELECT gcd(d, 1.5) AS a, lcm(d, -0.750) AS b, gcd(p, id) AS c, lcm(p, 0) AS d, gcd(0.0, 0.00) AS e, gcd(id, 6) AS f FROM job;
SELECT c::bytea AS a, v::bytea AS b FROM job;
CREATE TABLE due (id int, at timestamp DEFAULT '2026-01-01 00:00+05', day date DEFAULT '2026-01-01 12:00');
ALTER TABLE due ALTER at TYPE timestamptz, ALTER day TYPE timestamp;
INSERT INTO due (id) VALUES (1) RETURNING *;

-- Offsets of frames, and jsonb beside other types
CREATE TABLE e (id int, ts timestamp, sm smallint, j jsonb, s text, x json);
INSERT INTO e VALUES (1, '2024-01-01', 1, '{"a":1}', '9', '1'), (2, '2024-01-02', 2, '{"a":1.0}', 'a', '2'), (3, '2024-06-01', NULL, '9', '1', '3');
SELECT id, count(*) OVER (ORDER BY ts RANGE INTERVAL '3600' PRECEDING) AS a, count(*) OVER (ORDER BY ts RANGE 'P1D' PRECEDING) AS b,
    count(*) OVER (ORDER BY ts::date RANGE '23:00:00'::interval PRECEDING) AS c, count(*) OVER (ORDER BY ts RANGE INTERVAL '1' DAY PRECEDING) AS d,
    count(*) OVER (ORDER BY sm RANGE BETWEEN CURRENT ROW AND 32767 FOLLOWING) AS e, count(*) OVER (ORDER BY sm RANGE '1' PRECEDING) AS f FROM e;
SELECT id, nullif(ts::date, TIMESTAMP '2024-01-02') AS a, concat('a', j) AS b, lag(j, 1, '{"b":1,"a":2}') OVER (ORDER BY id) AS c FROM e;
SELECT lag(j, 1, 'none') OVER (ORDER BY id) AS a FROM e;
SELECT '9.0' INTERSECT SELECT j FROM e WHERE id = 1;
SELECT to_jsonb(row(id, s)) AS a, row_to_json(row(1, row(j, id))) AS b, id ISNULL AS c, sm NOTNULL AS d FROM e;
SELECT count(*) OVER (ORDER BY x RANGE 1.4 PRECEDING) AS a, count(*) OVER (ORDER BY x RANGE 'infinity' PRECEDING) AS b
    FROM (VALUES (0.1::real), (1.5::real)) v (x), e WHERE id = 1;
SELECT j FROM e WHERE id = 3 UNION SELECT '9.0' UNION SELECT NULL EXCEPT SELECT '9';
SELECT id FROM e WHERE j IN ('9', '"a"') AND j IS DISTINCT FROM '1' AND j = (SELECT to_jsonb(9));
SELECT j FROM e UNION SELECT s FROM e;
SELECT id AS a, id AS b, count(*) AS n FROM e GROUP BY GROUPING SETS ((1), (2), ());
SELECT count(*) OVER (ORDER BY (id / 2.0)::numeric(8,2) RANGE 0.495 PRECEDING) AS a FROM e;
SELECT nullif(x, '1') AS a FROM e;
SELECT nullif('2024-01-02 10:30', ts) + interval '1 day' AS a FROM e;
SELECT 1__000;
SELECT -id AS ID FROM e GROUP BY ID HAVING ID > 1;
SELECT abs(x) AS X FROM (VALUES (1), (-1)) v (x) GROUP BY X;
SELECT string_agg(s, ',' ORDER BY s) AS a, string_agg(id::text, ',' ORDER BY id DESC) AS b FROM e;
SELECT interval '1.5' hour AS a, interval '0.25' month AS b, interval '1.5' year AS c, interval '1 day 2:30' hour AS d, interval '1.5' second AS e FROM m WHERE id = 1;
SELECT id, count(*) OVER (ORDER BY ts RANGE interval '100.5' day PRECEDING) AS a, rank() OVER (ORDER BY ts) AS b FROM m;
SELECT row_to_json(r)::text AS a FROM (SELECT ROW(id, 'x', ROW(2)) AS r FROM m) q;
SELECT to_json(CASE WHEN id = 1 THEN ROW(id, 2) END)::text AS a, to_json(ARRAY[ROW(id, 2)])::text AS b FROM m;
SELECT to_json(r)::text AS a FROM (SELECT ROW(id, '{"a": 1}'::jsonb) AS r FROM m) q;
