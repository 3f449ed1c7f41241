-- one-row
SELECT price, weight FROM shipments WHERE shipment_id = 4711;
-- small-table
SELECT speed, count(*) FROM services GROUP BY 1 ORDER BY 1;
-- totals
SELECT count(*), sum(price * (1 - discount)), avg(weight), max(cost) FROM shipments;
-- selective-scan
SELECT sum(price * discount) FROM shipments WHERE sent_day BETWEEN 365 AND 729 AND discount BETWEEN 0.05 AND 0.07 AND pieces < 10;
-- per-year
SELECT year, sum(price) FROM shipments JOIN days ON day_id = sent_day GROUP BY 1 ORDER BY 1;
-- one-month
SELECT maker, sum(price) FROM days, shipments, goods
WHERE day_id = sent_day AND content = goods_id AND year = 2023 AND month = 11 AND category = 'toys' GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20;
-- date-range
SELECT class, sum(price), avg(pieces) FROM shipments, goods, days
WHERE content = goods_id AND sent_day = day_id AND category IN ('wine', 'food')
    AND date BETWEEN DATE '2024-02-01' AND DATE '2024-02-01' + interval '30 days' GROUP BY 1 ORDER BY 1;
-- dimensions-first
SELECT depot, speed, sum(price) FROM depots, services, days, goods, shipments
WHERE origin = depot_id AND service = service_id AND sent_day = day_id AND content = goods_id AND year = 2024 AND is_fragile
GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT 20;
-- snowflake
SELECT country, year, sum(price - cost) FROM shipments JOIN places ON destination = place_id JOIN regions ON place_region = region_id
JOIN days ON sent_day = day_id GROUP BY 1, 2 ORDER BY 1, 2;
-- snowflake-filter
SELECT town, count(*) FROM shipments, places, regions WHERE destination = place_id AND place_region = region_id AND region = 'region 7'
GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- profiles
SELECT category, avg(pieces), avg(price), avg(discount) FROM shipments, profiles, days, goods
WHERE profile = profile_id AND sent_day = day_id AND content = goods_id AND sector = 'shop' AND rating = 'B' AND payment = 'card' AND year = 2022
GROUP BY 1 ORDER BY 1;
-- lanes
SELECT a.country, b.country, count(*), sum(weight) FROM shipments, senders, places AS p, places AS q, regions AS a, regions AS b
WHERE sent_by = sender_id AND sender_place = p.place_id AND destination = q.place_id AND p.place_region = a.region_id
    AND q.place_region = b.region_id AND a.country = 'DE' AND b.country IN ('FR', 'PL') GROUP BY 1, 2 ORDER BY 1, 2;
-- ten-tables
SELECT category, vehicle, speed, count(*), sum(price)
FROM senders, profiles, shipments, couriers, depots, places, regions, services, goods, days
WHERE sender_profile = profile_id AND sent_by = sender_id AND driver = courier_id AND origin = depot_id AND depot_place = place_id
    AND place_region = region_id AND service = service_id AND content = goods_id AND sent_day = day_id AND year = 2025 AND quarter = 2
    AND country = 'FR' AND sector = 'industry' GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;
-- fourteen-tables
SELECT reason, a.country, b.country, count(*), sum(refund)
FROM shipments, claims, days AS sent, days AS claimed, senders, profiles, places AS p, places AS q, regions AS a, regions AS b,
    depots, services, goods, couriers
WHERE claimed_shipment = shipment_id AND sent_day = sent.day_id AND claim_day = claimed.day_id AND sent_by = sender_id
    AND sender_profile = profile_id AND sender_place = p.place_id AND destination = q.place_id AND p.place_region = a.region_id
    AND q.place_region = b.region_id AND origin = depot_id AND service = service_id AND content = goods_id AND driver = courier_id
    AND sent.year = 2023 AND claimed.weekday = 'Monday' AND worth BETWEEN 100 AND 120 AND docks > 20 GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;
-- same-region
SELECT p.place_region, count(*) FROM places AS p, places AS q, senders, shipments
WHERE p.place_region = q.place_region AND sender_place = p.place_id AND destination = q.place_id AND sent_by = sender_id
GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- two-facts
SELECT category, reason, sum(refund), sum(price) FROM shipments JOIN claims ON claimed_shipment = shipment_id
JOIN goods ON goods_id = content GROUP BY 1, 2 ORDER BY 1, 2;
-- low-stock
SELECT depot, count(*) FROM shipments JOIN stock ON stored_goods = content JOIN depots ON depot_id = stored_at
JOIN days AS sent ON sent.day_id = sent_day JOIN days AS counted ON counted.day_id = stock_day JOIN profiles ON profile_id = profile
WHERE sent.week = counted.week AND units < 10 * pieces AND sent.year = 2024 AND rating = 'E' GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;
-- outer-join
SELECT speed, count(*), count(claim_id), sum(price - coalesce(refund, 0)) FROM shipments LEFT JOIN claims ON claimed_shipment = shipment_id
JOIN services ON service_id = service JOIN days ON day_id = sent_day WHERE year = 2023 AND month = 3 GROUP BY 1 ORDER BY 1;
-- outer-dimensions
SELECT vehicle, weekday, count(*) FROM shipments LEFT JOIN couriers ON courier_id = driver LEFT JOIN days ON day_id = delivered_day
GROUP BY 1, 2 ORDER BY 1, 2;
-- full-join
WITH sent AS (SELECT sent_by, count(*) AS n FROM shipments WHERE sent_day < 90 GROUP BY 1),
    claimed AS (SELECT claimant, count(*) AS n FROM claims WHERE claim_day < 120 GROUP BY 1)
SELECT count(*), count(sent.n), count(claimed.n) FROM sent FULL JOIN claimed ON sent_by = claimant;
-- alternatives
SELECT sum(pieces) FROM shipments, profiles, places, days WHERE profile = profile_id AND destination = place_id AND sent_day = day_id AND year = 2024
    AND (sector = 'shop' AND rating = 'A' AND price BETWEEN 10 AND 50 OR sector = 'public' AND rating = 'C' AND price > 100)
    AND (density = 'rural' AND cost < 20 OR density = 'urban' AND cost > 60);
-- lateness
SELECT depot, mode, sum(CASE WHEN delivered_day - sent_day <= promised_days THEN 1 ELSE 0 END),
    sum(CASE WHEN delivered_day - sent_day BETWEEN promised_days + 1 AND promised_days + 3 THEN 1 ELSE 0 END),
    sum(CASE WHEN delivered_day - sent_day > promised_days + 3 THEN 1 ELSE 0 END)
FROM shipments, depots, services WHERE origin = depot_id AND service = service_id GROUP BY 1, 2 ORDER BY 1, 2;
-- weekdays
SELECT week, sum(CASE WHEN weekday = 'Monday' THEN price END), sum(CASE WHEN weekday = 'Wednesday' THEN price END),
    sum(CASE WHEN weekday = 'Saturday' THEN price END) FROM shipments, days WHERE sent_day = day_id GROUP BY 1 ORDER BY 1;
-- postcodes
SELECT substr(postcode, 1, 2), sum(price) FROM shipments, senders, places, days
WHERE sent_by = sender_id AND sender_place = place_id AND sent_day = day_id AND year = 2025 AND quarter = 1
    AND (substr(postcode, 1, 1) IN ('1', '8') OR price > 150) GROUP BY 1 ORDER BY 1;
-- top-senders
SELECT sender, since, town, sum(price) FROM shipments, senders, places WHERE sent_by = sender_id AND sender_place = place_id
GROUP BY 1, 2, 3 ORDER BY 4 DESC, 1 LIMIT 20;
-- growth
WITH yearly AS (
    SELECT sender_id, sender, year, sum(price * (1 - discount)) AS total FROM senders, shipments, days
    WHERE sender_id = sent_by AND sent_day = day_id GROUP BY 1, 2, 3
)
SELECT a.sender, b.total / a.total FROM yearly AS a, yearly AS b
WHERE a.sender_id = b.sender_id AND a.year = 2023 AND b.year = 2024 AND a.total > 500 ORDER BY 2 DESC, 1 LIMIT 20;
-- union
SELECT kind, category, sum(amount) FROM (
    SELECT 'sale' AS kind, content AS item, sent_day AS day, price AS amount FROM shipments
    UNION ALL SELECT 'refund', claimed_goods, claim_day, -refund FROM claims
) AS entries, goods, days WHERE item = goods_id AND day = day_id AND year = 2024 AND month = 6 GROUP BY 1, 2 ORDER BY 1, 2;
-- intersect
SELECT count(*) FROM (
    SELECT sender FROM shipments, senders, days WHERE sent_by = sender_id AND sent_day = day_id AND year = 2022 AND month = 12
    INTERSECT SELECT sender FROM shipments, senders, days WHERE sent_by = sender_id AND sent_day = day_id AND year = 2023
    EXCEPT SELECT sender FROM claims, senders WHERE claimant = sender_id AND reason = 'lost'
) AS loyal;
-- rollup
SELECT category, class, sum(price - cost) / sum(price) FROM shipments, goods, days WHERE content = goods_id AND sent_day = day_id AND year = 2024
GROUP BY ROLLUP (category, class) ORDER BY 1, 2;
-- stock-rollup
SELECT category, maker, article, avg(units) FROM stock, goods, days WHERE stored_goods = goods_id AND stock_day = day_id AND year = 2023
GROUP BY ROLLUP (category, maker, article) ORDER BY 4 DESC, 1, 2, 3 LIMIT 50;
-- cube
SELECT speed, mode, year, count(*), sum(weight) FROM shipments, services, days WHERE service = service_id AND sent_day = day_id
GROUP BY CUBE (speed, mode, year) ORDER BY 1, 2, 3;
-- distinct
SELECT year, count(DISTINCT sent_by), count(DISTINCT content), sum(pieces) FROM shipments, days WHERE sent_day = day_id GROUP BY 1 ORDER BY 1;
-- variation
SELECT stored_at, month, stddev_samp(units) / avg(units) FROM stock, days WHERE stock_day = day_id AND year = 2024 GROUP BY 1, 2 ORDER BY 1, 2;
-- share
SELECT category, class, sum(price) * 100 / sum(sum(price)) OVER (PARTITION BY category) FROM shipments, goods
WHERE content = goods_id GROUP BY 1, 2 ORDER BY 1, 2;
-- rank
SELECT * FROM (
    SELECT depot, maker, rank() OVER (PARTITION BY depot ORDER BY sum(price) DESC) AS place FROM shipments, depots, goods
    WHERE origin = depot_id AND content = goods_id GROUP BY 1, 2
) AS ranked WHERE place <= 2 ORDER BY 1, 3, 2;
-- running-total
SELECT count(*), max(total) FROM (
    SELECT sum(sum(price)) OVER (PARTITION BY content ORDER BY date ROWS UNBOUNDED PRECEDING) AS total FROM shipments, days
    WHERE sent_day = day_id AND year = 2025 GROUP BY content, date
) AS totals;
-- months
WITH monthly AS (SELECT maker, year, month, sum(price) AS total FROM goods, shipments, days WHERE goods_id = content AND sent_day = day_id GROUP BY 1, 2, 3)
SELECT maker, year, month, total - before FROM (
    SELECT *, lag(total) OVER (PARTITION BY maker ORDER BY year, month) AS before, avg(total) OVER (PARTITION BY maker, year) AS mean FROM monthly
) AS compared WHERE abs(total - mean) / mean > 0.2 AND before IS NOT NULL ORDER BY 4, 1, 2, 3 LIMIT 20;
-- latest
SELECT sum(price) FROM (SELECT price, row_number() OVER (PARTITION BY sent_by ORDER BY shipment_id DESC) AS age FROM shipments) AS numbered
WHERE age = 1;
-- heaviest
SELECT shipment_id, sender, article, weight FROM shipments, senders, goods WHERE sent_by = sender_id AND content = goods_id
ORDER BY weight DESC, shipment_id LIMIT 10;
-- exists
SELECT sector, rating, count(*) FROM senders, profiles WHERE sender_profile = profile_id
    AND EXISTS (SELECT 1 FROM shipments, days WHERE sent_by = sender_id AND sent_day = day_id AND year = 2024 AND quarter = 4)
    AND NOT EXISTS (SELECT 1 FROM claims WHERE claimant = sender_id AND reason = 'damaged') GROUP BY 1, 2 ORDER BY 1, 2;
-- exists-or
SELECT since, count(*) FROM senders WHERE since > 2020 AND (
    EXISTS (SELECT 1 FROM claims WHERE claimant = sender_id AND refund > 450)
    OR EXISTS (SELECT 1 FROM shipments WHERE sent_by = sender_id AND weight > 29.5)) GROUP BY 1 ORDER BY 1;
-- other-depot
SELECT count(DISTINCT a.sent_by), sum(a.price) FROM shipments AS a, days, places
WHERE a.sent_day = day_id AND a.destination = place_id AND year = 2023 AND month = 5 AND town = 'town 12'
    AND EXISTS (SELECT 1 FROM shipments AS b WHERE b.sent_by = a.sent_by AND b.origin <> a.origin)
    AND NOT EXISTS (SELECT 1 FROM claims WHERE claimed_shipment = a.shipment_id);
-- in-subquery
SELECT origin, sum(price) FROM shipments WHERE content IN (SELECT goods_id FROM goods WHERE maker = 'maker 17')
    AND sent_day IN (SELECT day_id FROM days WHERE is_holiday) GROUP BY 1 ORDER BY 1;
-- not-in
SELECT count(*) FROM senders WHERE sender_id NOT IN (SELECT claimant FROM claims);
-- correlated
SELECT sum(price) FROM shipments AS s, goods WHERE content = goods_id AND maker = 'maker 99'
    AND weight > (SELECT 1.5 * avg(weight) FROM shipments WHERE content = goods_id);
-- correlated-with
WITH refunds AS (SELECT claimant, place_region, sum(refund) AS total FROM claims, senders, places, days
    WHERE claimant = sender_id AND sender_place = place_id AND claim_day = day_id AND year = 2024 GROUP BY 1, 2)
SELECT sender, total FROM refunds AS r, senders WHERE claimant = sender_id
    AND total > (SELECT 5 * avg(total) FROM refunds WHERE place_region = r.place_region) ORDER BY 2 DESC, 1 LIMIT 20;
-- scalar-subqueries
SELECT (SELECT avg(price) FROM shipments WHERE pieces BETWEEN 1 AND 5), (SELECT avg(price) FROM shipments WHERE pieces BETWEEN 6 AND 15),
    (SELECT avg(cost) FROM shipments WHERE pieces BETWEEN 16 AND 30), (SELECT count(*) FROM shipments WHERE pieces > 30);
-- scalar-filter
SELECT country, count(*) FROM regions, places, senders, shipments, days, goods
WHERE region_id = place_region AND place_id = sender_place AND sender_id = sent_by AND sent_day = day_id AND content = goods_id
    AND week = (SELECT week FROM days WHERE date = DATE '2024-07-04')
    AND worth > (SELECT 1.2 * avg(worth) FROM goods AS alike WHERE alike.category = goods.category) GROUP BY 1 ORDER BY 1;
-- having
SELECT count(*) FROM (SELECT sent_by, sent_day FROM shipments GROUP BY 1, 2 HAVING sum(pieces) > 100) AS busy;
-- counts-side-by-side
SELECT * FROM
    (SELECT count(*) AS a FROM shipments, services, depots WHERE service = service_id AND origin = depot_id AND speed = 'express' AND docks < 15) AS a,
    (SELECT count(*) AS b FROM shipments, services, depots WHERE service = service_id AND origin = depot_id AND speed = 'economy' AND docks > 50) AS b,
    (SELECT count(*) AS c FROM shipments, couriers, depots WHERE driver = courier_id AND home_depot = depot_id AND origin = depot_id) AS c;
