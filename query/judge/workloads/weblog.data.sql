-- The access log of a web shop over 14 days, in time order. DuckDB runs this with the macros of workloads.py.

CREATE TABLE requests AS
SELECT
    TIMESTAMPTZ '2026-03-01 00:00:00Z' + to_milliseconds(n * 1209600000 // scaled(2000000) + draw(n, 1, 500)) AS ts,
    'web-' || draw(n, 2, 12) AS host,
    pick(n, 3, ['GET', 'GET', 'GET', 'GET', 'GET', 'GET', 'POST', 'POST', 'PUT', 'DELETE']) AS method,
    CASE draw(n, 4, 10)
        WHEN 0 THEN '/'
        WHEN 1 THEN '/search?q=' || pick(n, 5, ['boots', 'tent', 'kettle', 'lamp']) || '&page=' || skewed(n, 6, 40)
        WHEN 2 THEN '/static/app-' || skewed(n, 5, 30) || '.js'
        WHEN 3 THEN '/api/v2/cart/' || skewed(n, 5, 50000)
        WHEN 4 THEN '/checkout/' || pick(n, 5, ['address', 'address', 'payment', 'done'])
        ELSE '/products/' || skewed(n, 5, 20000)
    END AS path,
    CASE WHEN draw(n, 7, 100) < 88 THEN 200 ELSE pick(n, 8, [301, 304, 304, 400, 403, 404, 404, 500, 503]) END AS status,
    200 + skewed(n, 9, 400000) AS bytes,
    round(0.5 + skewed(n, 10, 2000000) / 997, 3) AS latency_ms,
    '10.' || visitor % 200 || '.' || visitor // 200 % 250 || '.' || visitor % 241 AS ip,
    CASE WHEN visitor % 3 > 0 THEN visitor END AS user_id,
    md5(visitor || '-' || n // 20000)[:16] AS session,
    md5(n::TEXT) AS trace_id,
    pick(visitor, 12, [
        'Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/',
        'Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/',
        'Mozilla/5.0 (iPhone; CPU iPhone OS 19_1 like Mac OS X) AppleWebKit/605.1.15 Mobile Safari/',
        'Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/',
        'Mozilla/5.0 (compatible; ExampleBot; +https://bot.example/about) Version/',
        'curl/'
    ]) || 130 + visitor % 8 AS agent,
    CASE WHEN draw(n, 13, 3) = 0 THEN 'https://site-' || skewed(n, 14, 3000) || '.example/page/' || draw(n, 15, 20) END AS referrer,
    {
        country: pick(visitor, 16, ['US', 'US', 'US', 'DE', 'DE', 'GB', 'FR', 'IN', 'BR', 'JP']),
        city: 'city ' || skewed(visitor, 17, 900)
    } AS geo,
    draw(n, 18, 4) = 0 AS is_cached,
    CASE WHEN status >= 500
        THEN pick(n, 19, ['upstream timeout after ', 'connection reset by peer ', 'Database deadlock on shard ']) || draw(n, 20, 5000)
    END AS error
FROM (SELECT n, skewed(n, 11, 150000) AS visitor FROM range(scaled(2000000)) AS numbers (n));

CREATE TABLE users AS
SELECT n AS id, pick(n, 1, ['free', 'free', 'free', 'plus', 'business']) AS plan, 2015 + draw(n, 2, 11) AS joined
FROM range(scaled(150000)) AS numbers (n);
