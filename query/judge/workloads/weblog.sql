-- count
SELECT count(*) FROM requests;
-- count-errors
SELECT count(*) FROM requests WHERE status >= 500;
-- totals
SELECT sum(bytes), avg(latency_ms), max(latency_ms), min(bytes) FROM requests;
-- first-last
SELECT min(ts)::timestamptz, max(ts)::timestamptz FROM requests;
-- by-status
SELECT status, count(*) FROM requests GROUP BY 1 ORDER BY 1;
-- by-host-method
SELECT host, method, count(*), avg(bytes) FROM requests GROUP BY 1, 2 ORDER BY 1, 2;
-- by-country
SELECT geo.country, count(*), sum(bytes) FROM requests GROUP BY 1 ORDER BY 1;
-- by-agent
SELECT agent, count(*) FROM requests GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- top-paths
SELECT path, count(*) FROM requests GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- top-addresses
SELECT ip, count(*), sum(bytes) FROM requests GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- top-missing
SELECT path, count(*) FROM requests WHERE status = 404 GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- top-pairs
SELECT user_id, path, count(*) FROM requests WHERE user_id IS NOT NULL GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT 10;
-- distinct-users
SELECT count(DISTINCT user_id) FROM requests;
-- distinct-addresses
SELECT geo.country, count(DISTINCT ip), count(*) FROM requests GROUP BY 1 ORDER BY 1;
-- distinct-hosts
SELECT DISTINCT host FROM requests ORDER BY 1;
-- per-hour
SELECT date_trunc('hour', ts), count(*) FROM requests GROUP BY 1 ORDER BY 1;
-- per-day-class
SELECT ts::date, status - status % 100, count(*) FROM requests GROUP BY 1, 2 ORDER BY 1, 2;
-- hour-of-day
SELECT extract(hour FROM ts), avg(latency_ms) FROM requests GROUP BY 1 ORDER BY 1;
-- daily-users
SELECT date_trunc('day', ts), count(DISTINCT user_id) FROM requests GROUP BY 1 ORDER BY 1;
-- error-rate
SELECT host, 100.0 * count(*) FILTER (WHERE status >= 500) / count(*), sum(CASE WHEN is_cached THEN 1 ELSE 0 END)
FROM requests GROUP BY 1 ORDER BY 1;
-- quarter-hour
SELECT status, count(*) FROM requests WHERE ts >= '2026-03-09 12:00:00Z' AND ts < '2026-03-09 12:15:00Z' GROUP BY 1 ORDER BY 1;
-- day-per-minute
SELECT date_trunc('minute', ts), count(*), max(latency_ms) FROM requests
WHERE ts BETWEEN '2026-03-05 00:00:00Z' AND '2026-03-06 00:00:00Z' GROUP BY 1 ORDER BY 1;
-- last-days
SELECT path, avg(latency_ms) FROM requests WHERE ts > '2026-03-12 00:00:00Z' AND method = 'POST'
GROUP BY 1 HAVING count(*) > 50 ORDER BY 2 DESC LIMIT 10;
-- like-agent
SELECT count(*) FROM requests WHERE agent LIKE '%Bot%';
-- ilike-agent
SELECT host, count(*) FROM requests WHERE agent ILIKE '%firefox%' GROUP BY 1 ORDER BY 1;
-- like-prefix
SELECT status, count(*) FROM requests WHERE path LIKE '/api/%' GROUP BY 1 ORDER BY 1;
-- like-error
SELECT host, count(*) FROM requests WHERE lower(error) LIKE '%deadlock%' GROUP BY 1 ORDER BY 1;
-- browsers
SELECT CASE WHEN agent LIKE '%Chrome%' THEN 'Chrome' WHEN agent LIKE '%Safari%' THEN 'Safari'
    WHEN agent LIKE '%Firefox%' THEN 'Firefox' ELSE 'other' END, count(*)
FROM requests GROUP BY 1 ORDER BY 1;
-- regex-filter
SELECT count(*) FROM requests WHERE path ~ '^/products/[0-9]*77$';
-- regex-replace
SELECT regexp_replace(referrer, '^https://([^/]+)/.*$', '\1'), count(*) FROM requests WHERE referrer IS NOT NULL
GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- sections
SELECT split_part(path, '/', 2), count(*), avg(length(path)) FROM requests GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- find-trace
SELECT host, path, status FROM requests WHERE trace_id = md5('123456');
-- find-user
SELECT path, status, bytes FROM requests WHERE user_id = 77777 ORDER BY ts, trace_id;
-- in-list
SELECT method, count(*) FROM requests WHERE status IN (400, 403, 404) AND host IN ('web-1', 'web-7') GROUP BY 1 ORDER BY 1;
-- slowest
SELECT path, ip, agent, latency_ms, trace_id FROM requests ORDER BY latency_ms DESC, trace_id LIMIT 10;
-- largest
SELECT host, method, path, status, bytes, ip, session, referrer FROM requests ORDER BY bytes DESC, trace_id LIMIT 20;
-- newest
SELECT path, status, trace_id FROM requests ORDER BY ts DESC, trace_id LIMIT 100;
-- newest-errors
SELECT host, error, trace_id FROM requests WHERE status >= 500 ORDER BY ts DESC, trace_id LIMIT 50;
-- percentiles
SELECT host, percentile_cont(0.5) WITHIN GROUP (ORDER BY latency_ms), percentile_cont(0.99) WITHIN GROUP (ORDER BY latency_ms)
FROM requests GROUP BY 1 ORDER BY 1;
-- histogram
SELECT floor(latency_ms / 100), count(*) FROM requests GROUP BY 1 ORDER BY 1;
-- deviation
SELECT method, stddev(latency_ms), corr(latency_ms, bytes) FROM requests GROUP BY 1 ORDER BY 1;
-- sessions
SELECT avg(hits), max(hits), count(*) FROM (SELECT session, count(*) AS hits FROM requests GROUP BY 1) AS sessions;
-- gaps
SELECT count(*) FROM (SELECT ts - lag(ts) OVER (PARTITION BY user_id ORDER BY ts) AS gap FROM requests WHERE user_id IS NOT NULL) AS gaps
WHERE gap > interval '30 minutes';
-- top-per-host
SELECT host, latency_ms FROM (
    SELECT host, latency_ms, row_number() OVER (PARTITION BY host ORDER BY latency_ms DESC) AS place FROM requests
) AS ranked WHERE place <= 3 ORDER BY 1, 2;
-- moving-average
SELECT hour, avg(hits) OVER (ORDER BY hour ROWS BETWEEN 5 PRECEDING AND CURRENT ROW)
FROM (SELECT date_trunc('hour', ts) AS hour, count(*) AS hits FROM requests WHERE status = 404 GROUP BY 1) AS hours ORDER BY 1;
-- funnel
SELECT count(*), count(*) FILTER (WHERE has_paid) FROM (
    SELECT user_id, bool_or(path = '/checkout/done') AS has_paid FROM requests WHERE path LIKE '/checkout/%' GROUP BY 1
) AS buyers;
-- by-plan
SELECT plan, count(*), avg(latency_ms) FROM requests JOIN users ON users.id = user_id GROUP BY 1 ORDER BY 1;
-- above-average
SELECT host, count(*) FROM requests WHERE latency_ms > 3 * (SELECT avg(latency_ms) FROM requests) GROUP BY 1 ORDER BY 1;
-- affected-users
SELECT count(*) FROM requests WHERE user_id IN (SELECT user_id FROM requests WHERE status = 503 AND host = 'web-3');
-- rollup
SELECT geo.country, method, count(*) FROM requests GROUP BY ROLLUP (geo.country, method) ORDER BY 1, 2;
