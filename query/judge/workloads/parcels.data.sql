-- The warehouse of a parcel carrier: three fact tables over four years, and their dimensions. DuckDB runs this with the macros of
-- workloads.py. The first column of each table is its primary key.

CREATE TABLE days AS
SELECT n::INT AS day_id, DATE '2022-01-01' + n::INT AS date, year(date)::INT AS year, quarter(date)::INT AS quarter,
    month(date)::INT AS month, (n // 7)::INT AS week, dayname(date) AS weekday, draw(n, 1, 30) = 0 AS is_holiday
FROM range(7305) AS numbers (n);

CREATE TABLE regions AS
SELECT n::INT AS region_id, 'region ' || n AS region, pick(n, 1, ['DE', 'FR', 'PL', 'ES', 'IT', 'NL']) AS country
FROM range(60) AS numbers (n);

CREATE TABLE places AS
SELECT n::INT AS place_id, draw(n, 1, 60)::INT AS place_region, 'town ' || draw(n, 2, 700) AS town,
    lpad(draw(n, 3, 99999)::TEXT, 5, '0') AS postcode, pick(n, 4, ['urban', 'urban', 'suburban', 'rural']) AS density
FROM range(40000) AS numbers (n);

CREATE TABLE depots AS
SELECT n::INT AS depot_id, 'depot ' || n AS depot, draw(n, 1, 40000)::INT AS depot_place, (5 + draw(n, 2, 60))::INT AS docks
FROM range(80) AS numbers (n);

CREATE TABLE services AS
SELECT n::INT AS service_id, pick(n, 1, ['economy', 'standard', 'express', 'overnight']) AS speed,
    pick(n, 2, ['road', 'road', 'rail', 'air']) AS mode, (1 + draw(n, 3, 6))::INT AS promised_days
FROM range(24) AS numbers (n);

CREATE TABLE goods AS
SELECT n::INT AS goods_id, 'article ' || md5(n::TEXT)[:10] AS article, 'maker ' || draw(n, 1, 400) AS maker,
    pick(n, 2, ['books', 'clothes', 'food', 'garden', 'medicine', 'parts', 'sports', 'tools', 'toys', 'wine']) AS category,
    category || ' ' || draw(n, 3, 12) AS class, (skewed(n, 4, 90000) / 100 + 1)::DECIMAL(9, 2) AS worth, draw(n, 5, 9) = 0 AS is_fragile
FROM range(20000) AS numbers (n);

CREATE TABLE profiles AS
SELECT n::INT AS profile_id, ['private', 'shop', 'industry', 'public'][1 + n % 4] AS sector,
    ['A', 'B', 'C', 'D', 'E'][1 + n // 4 % 5] AS rating, ['card', 'invoice', 'prepaid'][1 + n // 20 % 3] AS payment,
    (n // 60 % 50)::INT AS staff, (n // 3000)::INT AS sites
FROM range(300000) AS numbers (n);

CREATE TABLE senders AS
SELECT n::INT AS sender_id, 'sender ' || md5(n::TEXT)[:12] AS sender, draw(n, 1, 40000)::INT AS sender_place,
    draw(n, 2, 300000)::INT AS sender_profile, (1990 + draw(n, 3, 35))::INT AS since
FROM range(scaled(100000)) AS numbers (n);

CREATE TABLE couriers AS
SELECT n::INT AS courier_id, 'courier ' || n AS courier, draw(n, 1, 80)::INT AS home_depot,
    pick(n, 2, ['van', 'van', 'bike', 'truck']) AS vehicle
FROM range(3000) AS numbers (n);

CREATE TABLE shipments AS
SELECT n AS shipment_id, (n * 1461 // scaled(2500000))::INT AS sent_day,
    CASE WHEN draw(n, 1, 40) > 0 THEN (sent_day + 1 + skewed(n, 2, 12))::INT END AS delivered_day,
    draw(n // 4, 3, scaled(100000))::INT AS sent_by, draw(n // 4, 4, 300000)::INT AS profile,
    draw(n, 5, 40000)::INT AS destination, draw(n // 4, 6, 80)::INT AS origin, draw(n, 7, 24)::INT AS service,
    draw(n, 8, 20000)::INT AS content, CASE WHEN draw(n, 9, 25) > 0 THEN draw(n, 10, 3000)::INT END AS driver,
    (1 + skewed(n, 11, 40))::INT AS pieces, (skewed(n, 12, 30000) / 1000 + 0.1)::DECIMAL(7, 3) AS weight,
    (3 + skewed(n, 13, 20000) / 100)::DECIMAL(9, 2) AS price, (draw(n, 14, 30) / 100)::DECIMAL(3, 2) AS discount,
    (2 + skewed(n, 15, 15000) / 100)::DECIMAL(9, 2) AS cost
FROM range(scaled(2500000)) AS numbers (n);

CREATE TABLE claims AS
SELECT shipment_id AS claim_id, shipment_id AS claimed_shipment, (sent_day + 3 + draw(shipment_id, 21, 60))::INT AS claim_day,
    sent_by AS claimant, content AS claimed_goods, pick(shipment_id, 22, ['late', 'late', 'damaged', 'lost', 'wrong address']) AS reason,
    (skewed(shipment_id, 23, 50000) / 100)::DECIMAL(9, 2) AS refund
FROM shipments WHERE draw(shipment_id, 20, 10) = 0;

CREATE TABLE stock AS
SELECT n AS stock_id, (n * 208 // scaled(3000000) * 7)::INT AS stock_day, (n % 20000)::INT AS stored_goods,
    draw(n, 1, 80)::INT AS stored_at, draw(n, 2, 900)::INT AS units
FROM range(scaled(3000000)) AS numbers (n);
